//! Leaves a silent node once another node names another master.
//!
//! The kernel of a frozen daemon keeps its connections, and a slow job is just as silent. The other
//! nodes can tell the two apart, because they replace a frozen master in about a second.

use crate::http_transport::{ClientHttpRequest, HttpSendFailure};
use crate::node_address::NodeAddress;
use crate::rpc_caller::RetryingRpcSender;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The time without an answer after which a call asks for the master.
const SILENCE: Duration = Duration::from_millis(1500);
/// The least time between two questions of a client, and the timeout of each.
const INTERVAL: Duration = Duration::from_secs(1);
/// How often a call looks at what another call has found.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How much longer than the other node the silent one may take for the same question.
const GRACE: Duration = Duration::from_millis(500);
const PATH: &str = "/master?info_type=endpoint";

#[derive(Debug, thiserror::Error)]
#[error("it does not answer, and another node is the master")]
pub(crate) struct NodeReplaced;

/// What all calls of a client share.
#[derive(Debug, Default)]
pub(crate) struct MasterProbe(Mutex<Questions>);

#[derive(Debug, Default)]
struct Questions {
    count: usize,
    last_at: Option<Instant>,
    replaced: Option<(NodeAddress, Instant)>,
}

impl MasterProbe {
    /// The number of the next question, if that is due.
    fn claim(&self) -> Option<usize> {
        let mut questions = self.0.lock();
        if questions.last_at.is_some_and(|at| at.elapsed() < INTERVAL) {
            return None;
        }
        questions.last_at = Some(Instant::now());
        questions.count += 1;
        Some(questions.count - 1)
    }

    fn was_replaced_since(&self, node: &NodeAddress, time: Instant) -> bool {
        self.0.lock().replaced.as_ref().is_some_and(|(which, at)| which == node && *at >= time)
    }
}

impl RetryingRpcSender {
    /// Resolves only if the request that is now sent to `node` should go elsewhere.
    pub(crate) async fn wait_until_replaced(&self, node: &NodeAddress) -> HttpSendFailure {
        let sent_at = Instant::now();
        sleep(SILENCE).await;
        while !self.probe.was_replaced_since(node, sent_at) {
            if let Some(number) = self.probe.claim()
                && let Some(master) = self.find_successor(node, number).await
            {
                self.probe.0.lock().replaced = Some((node.clone(), Instant::now()));
                self.roster.set_master(Some(master));
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        HttpSendFailure::Unanswered(NodeReplaced.into())
    }

    /// Asks one other node, and returns that node if it knows another master than `silent`.
    async fn find_successor(&self, silent: &NodeAddress, number: usize) -> Option<NodeAddress> {
        let mut others = self.roster.failover_order();
        others.retain(|node| node != silent);
        let other = others.get(number.checked_rem(others.len())?)?;
        let asked_at = Instant::now();
        let answer = self.transport.send(other, question(INTERVAL)).await.ok()?;
        let named = str::from_utf8(&answer.body).ok().filter(|_| answer.status == 200)?;
        if NodeAddress::parse(named).ok()? == *silent {
            return None;
        }
        // The silent address may be another name of that master, or a node or proxy that forwards
        // to it. Each of those answers this question at once.
        let alive = self.transport.send(silent, question(GRACE + asked_at.elapsed())).await;
        alive.is_err().then(|| other.clone())
    }
}

fn question(timeout: Duration) -> ClientHttpRequest<'static> {
    ClientHttpRequest { path: PATH, body: None, authorization: None, timeout, may_leave: true }
}
