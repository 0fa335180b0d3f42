//! Takes a call to a node that answers, or else to the cache.

use super::cache::{Cache, index_of};
use super::routes::Call;
use super::{Answer, refusal, warn};
use crate::http_transport::HttpSendFailure::{self, NotSent, Unanswered};
use crate::node_address::NodeAddress;
use crate::{Client, StartOptions};
use futures_util::stream::{FuturesUnordered, StreamExt};
use http::StatusCode;
use hyper::body::Bytes;
use parking_lot::Mutex;
use serde_json::json;
use std::time::Duration;
use tiebeam_proto::go_duration::blocking_time;
use tiebeam_proto::report::chain;
use tokio::time::{Instant, sleep, timeout};

/// All nodes must fail for this long before the cache answers. That outlasts an election.
const PATIENCE: Duration = Duration::from_secs(3);
/// The same, while they have failed since.
const OUTAGE_PATIENCE: Duration = Duration::from_millis(500);
/// Then the nodes get their whole time again, because they may only be slow.
const OUTAGE_MEMORY: Duration = Duration::from_secs(30);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(60);
/// A silent node keeps a read from the next one for this long.
const HEAD_START: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const OUTAGE_POLL: Duration = Duration::from_secs(1);
/// For an answer, beyond the time for which the call may block.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Nodes {
    client: Client,
    cache: Cache,
    /// When all nodes have last failed, unless one has answered since.
    failed: Mutex<Option<Instant>>,
}

fn has_failed(answer: &Answer) -> bool {
    [StatusCode::INTERNAL_SERVER_ERROR, StatusCode::SERVICE_UNAVAILABLE].contains(&answer.status())
}

fn describe(node: &NodeAddress, (NotSent(cause) | Unanswered(cause)): &HttpSendFailure) -> String {
    format!("{node}: {}", chain(&**cause))
}

fn outage(cause: &str) -> Answer {
    refusal(StatusCode::INTERNAL_SERVER_ERROR, format!("no node of Tiebeam answers ({cause})"))
}

impl Nodes {
    pub fn new(client: Client, cache: Cache) -> Nodes {
        Nodes { client, cache, failed: Mutex::default() }
    }

    fn is_down(&self) -> bool {
        self.failed.lock().is_some_and(|at| at.elapsed() < OUTAGE_MEMORY)
    }

    /// Any call teaches the client the other nodes' addresses, and shows a revoked login.
    pub async fn keep_in_touch(&self) -> ! {
        loop {
            if let Err(error) =
                self.client.exec("node_list", json!({}), &StartOptions::volatile()).await
            {
                warn(chain(&error));
                if let crate::Error::Login { .. } = error {
                    self.cache.clear();
                }
            }
            sleep(DISCOVERY_INTERVAL).await;
        }
    }

    async fn send(
        &self,
        node: &NodeAddress,
        (call, body): (&Call, &Bytes),
        timing: &[(&str, &str)],
        wait: Duration,
    ) -> Result<Answer, HttpSendFailure> {
        let caller = &self.client.caller;
        let attempt = async || {
            let login = match &call.own_login {
                None => caller.authorization_header().map_err(|error| NotSent(error.into()))?,
                own => own.clone(),
            };
            let request = call.for_node(timing, login.clone(), body.clone());
            let request = request.ok_or_else(|| NotSent("the request is malformed".into()))?;
            let answer =
                timeout(wait + ANSWER_TIMEOUT, caller.transport.forward(node, request)).await;
            Ok((login, answer.map_err(|late| Unanswered(late.into()))??))
        };
        let mut sent = attempt().await;
        if let Ok((login, answer)) = &sent
            && answer.status() == StatusCode::FORBIDDEN
            && call.own_login.is_none()
            && caller.has_new_login(login.as_ref())
        {
            sent = attempt().await;
        }
        if !sent.as_ref().is_ok_and(|(_, answer)| !has_failed(answer)) {
            caller.roster.leave_reader(node);
        }
        sent.map(|(_, answer)| answer)
    }

    /// A write goes to the next node only if it was never sent.
    pub async fn write(&self, call: &Call, body: &Bytes) -> Answer {
        let (until, mut cause) = (Instant::now() + PATIENCE, String::new());
        while Instant::now() < until {
            for node in self.client.caller.roster.reader_order() {
                match self.send(&node, (call, body), &[], Duration::ZERO).await {
                    Ok(answer) => return answer,
                    Err(failure @ NotSent(_)) => cause = describe(&node, &failure),
                    Err(failure) => {
                        let text = format!(
                            "the outcome of this write is unknown ({})",
                            describe(&node, &failure)
                        );
                        return refusal(StatusCode::INTERNAL_SERVER_ERROR, text);
                    }
                }
            }
            sleep(RETRY_DELAY).await;
        }
        outage(&cause)
    }

    /// One node's answer to a read. It is in the cache before the caller has it.
    async fn ask(
        &self,
        node: NodeAddress,
        call: &Call,
        timing: &[(&str, &str)],
        wait: Duration,
    ) -> Result<Answer, String> {
        let sent = Instant::now();
        let answer = self.send(&node, (call, &Bytes::new()), timing, wait).await;
        let answer = answer.map_err(|failure| describe(&node, &failure))?;
        if has_failed(&answer) {
            return Err(format!("{node}: {}", String::from_utf8_lossy(answer.body())));
        }
        if let Some(key) = call.cache_key() {
            self.cache.keep(&key, &answer, sent).await;
        }
        Ok(answer)
    }

    /// The first answer of any node, or the last failure.
    async fn ask_all(
        &self,
        call: &Call,
        timing: &[(&str, &str)],
        head_start: Duration,
    ) -> Result<Answer, String> {
        let roster = &self.client.caller.roster;
        let (mut nodes, mut open) = (roster.reader_order().into_iter(), FuturesUnordered::new());
        let (mut newest, mut cause) = (None, String::new());
        loop {
            if let Some(node) = nodes.next() {
                newest.replace(node.clone()).inspect(|passed| roster.leave_reader(passed));
                open.push(self.ask(node, call, timing, Duration::ZERO));
            }
            let limit = if nodes.len() > 0 { head_start } else { ANSWER_TIMEOUT };
            match timeout(limit, open.next()).await {
                Ok(Some(Ok(answer))) => return Ok(answer),
                Ok(Some(Err(why))) => cause = why,
                Ok(None) => return Err(cause),
                Err(_) => {}
            }
        }
    }

    /// What a majority confirms now. With `is_hurried`, a slow node counts as failed.
    async fn present(&self, call: &Call, is_hurried: bool) -> Result<Answer, String> {
        let was_down = self.is_down();
        let (patience, head_start) =
            if was_down { (OUTAGE_PATIENCE, RETRY_DELAY) } else { (PATIENCE, HEAD_START) };
        let (until, mut cause) = (Instant::now() + patience, "they are silent".to_owned());
        let asking = async {
            loop {
                match self.ask_all(call, &[], head_start).await {
                    Ok(answer) => return Some(answer),
                    Err(why) => cause = why,
                }
                if was_down || Instant::now() >= until {
                    return None;
                }
                sleep(RETRY_DELAY).await;
            }
        };
        let ended = timeout(if is_hurried { patience } else { ANSWER_TIMEOUT }, asking).await;
        match &ended {
            // A node refuses a wrong call without asking a majority.
            Ok(Some(answer)) => {
                if index_of(answer.headers()).is_some() && self.failed.lock().take().is_some() {
                    warn("a node answers again".to_owned());
                }
            }
            Err(_) if was_down => {}
            // The caller's own token may be the cause.
            _ if call.own_login.is_some() => {}
            _ => {
                if self.failed.lock().replace(Instant::now()).is_none() {
                    warn(format!("no node answers, so the cache is used ({cause})"));
                }
            }
        }
        let answer = ended.ok().flatten();
        answer.ok_or(cause)
    }

    pub async fn read(&self, call: &Call) -> Answer {
        let index = call.text("index").map(str::parse::<u64>).transpose();
        let (Ok(index), Some(wait)) = (index, blocking_time(call.text("wait"))) else {
            return refusal(
                StatusCode::BAD_REQUEST,
                "`index` must be a whole number, and `wait` a duration such as 5m",
            );
        };
        let index = index.filter(|it| *it > 0);
        let until = Instant::now() + index.map_or(Duration::ZERO, |_| wait);
        let left = || until.saturating_duration_since(Instant::now());
        let key = call.cache_key().filter(|_| !call.has("consistent"));
        let mut delay = RETRY_DELAY;
        let cached = || key.as_ref().and_then(|key| self.cache.answer(key));
        loop {
            if let Some(index) = index.filter(|_| !self.is_down())
                && let Some(node) = self.client.caller.roster.reader_order().into_iter().next()
            {
                let (index, wait) = (index.to_string(), format!("{}ms", left().as_millis().max(1)));
                if let Ok(answer) =
                    self.ask(node, call, &[("index", &index), ("wait", &wait)], left()).await
                {
                    return answer;
                }
            }
            let is_news = |answer: &Answer| left().is_zero() || index_of(answer.headers()) != index;
            let cause = match self.present(call, cached().is_some()).await {
                Ok(answer) if is_news(&answer) => return answer,
                // A node that refuses a wait may have too many.
                Ok(_) => {
                    sleep(delay.min(left())).await;
                    delay = PATIENCE.min(2 * delay);
                    continue;
                }
                Err(cause) => cause,
            };
            match cached() {
                // The caller knows a newer answer.
                Some(entry) if index_of(entry.headers()) < index => return outage(&cause),
                Some(entry) if is_news(&entry) => return entry,
                Some(_) => sleep(OUTAGE_POLL.min(left())).await,
                None if call.has("stale") && index.is_none() => {
                    let stale = self.ask_all(call, &[("stale", "")], RETRY_DELAY).await;
                    return stale.unwrap_or_else(|cause| outage(&cause));
                }
                None => return outage(&cause),
            }
        }
    }
}
