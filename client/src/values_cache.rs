//! A file with the last values that were read, for a start while the cluster is off.

use crate::values::{ByPath, Reading};
use crate::{Client, ErrorCode, private_file};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{Error, ErrorKind};
use std::path::Path;
use std::time::Duration;
use tiebeam_proto::record::has_hidden_secret;
use tiebeam_proto::report::chain;
use tiebeam_proto::rollout::Origin;

/// The first line. A file without it is somebody else's, and is never replaced.
const HEADER: &str = "tiebeam values cache 1\n";
const CLUSTER_WAIT: Duration = Duration::from_secs(3);
const HEAD_START: Duration = Duration::from_millis(200);

#[derive(Serialize, Deserialize)]
struct Stored {
    origin: Origin,
    /// The Unix time of the read.
    time_s: i64,
    /// Each value with hashes of its secrets, and in clear. `None` for an absent path.
    paths: BTreeMap<String, Option<[Value; 2]>>,
}

fn open(file: &Path) -> std::io::Result<(String, bool)> {
    private_file::read(file, HEADER)
}

/// Also describes how old the values are.
fn load(file: &Path, paths: &[String], reveals: bool) -> std::io::Result<(Reading, String)> {
    let (text, is_private) = open(file)?;
    if !is_private {
        return Err(Error::other("another user can write it"));
    }
    // A cache that a refusal cannot empty would outlive its token.
    rustix::fs::access(file, rustix::fs::Access::WRITE_OK)?;
    let stored: Stored = serde_json::from_str(&text).map_err(|_| Error::other("it is damaged"))?;
    if let Some(path) = paths.iter().find(|path| !stored.paths.contains_key(*path)) {
        return Err(Error::other(format!("it lacks {path}")));
    }
    let [masked, plain] = [0, usize::from(reveals)].map(|side| {
        let value = |path| stored.paths[path].as_ref().map(|both| both[side].clone());
        ByPath::from_iter(paths.iter().map(|path| (path.clone(), value(path))))
    });
    let mut revealable = plain.iter().filter(|(path, _)| reveals && path.starts_with("app"));
    if revealable.any(|(_, value)| value.as_ref().is_some_and(has_hidden_secret)) {
        return Err(Error::other("it lacks the secrets"));
    }
    let age_s = jiff::Timestamp::now().as_second().saturating_sub(stored.time_s).max(0);
    let age = jiff::SignedDuration::from_secs(age_s);
    let age = format!("revision {}, read {age:#} ago", stored.origin.revision);
    Ok((Reading { masked, plain, origin: Some(stored.origin), is_cached: true }, age))
}

fn write(file: &Path, reading: &Reading) -> std::io::Result<()> {
    if let Some(error) = open(file).err().filter(|error| error.kind() != ErrorKind::NotFound) {
        return Err(error);
    }
    let origin = reading.origin.ok_or_else(|| Error::other("it needs 1 to 256 paths"))?;
    let paths = reading.masked.iter().map(|(path, masked)| {
        (path.clone(), masked.clone().zip(reading.plain[path].clone()).map(Into::into))
    });
    let stored =
        Stored { origin, time_s: jiff::Timestamp::now().as_second(), paths: paths.collect() };
    private_file::write(file, &format!("{HEADER}{}\n", serde_json::to_string(&stored)?))
}

/// One frozen node would use up all of the wait, although the others could answer.
async fn begin_with_ready_node(client: &Client) {
    let nodes = client.caller.roster.reader_order();
    if nodes.len() < 2 {
        return;
    }
    let probes = (0..).zip(nodes).map(|(at, node)| {
        Box::pin(async move {
            tokio::time::sleep(HEAD_START * at).await;
            let request =
                http::Request::get("/health/ready").body(Default::default()).map_err(drop)?;
            let answer = client.caller.transport.transfer(&node, request).await.map_err(drop)?;
            answer.status().is_success().then_some(node).ok_or(())
        })
    });
    let first = tokio::time::timeout(CLUSTER_WAIT / 2, futures_util::future::select_ok(probes));
    if let Ok(Ok((node, _))) = first.await {
        client.caller.roster.begin_with(node);
    }
}

pub(crate) fn is_refusal(error: &crate::Error) -> bool {
    matches!(error.code(), Some(ErrorCode::Forbidden | ErrorCode::LoginRequired))
}

pub(crate) fn is_outage(error: &crate::Error) -> bool {
    use crate::Error::{Answer, Redirect, Status, Unreachable};
    use ErrorCode::{NoMaster, OutcomeUnknown, TooBusy};
    matches!(error, Unreachable { .. } | Redirect { .. } | Status { .. } | Answer { .. })
        || matches!(error.code(), Some(NoMaster | TooBusy | OutcomeUnknown))
}

/// Without a file it does nothing.
pub(crate) struct Cache<'a> {
    pub file: Option<&'a Path>,
    pub warn: fn(&str),
    /// Whether the reader wants the secrets. A cache that has only their hashes is then of no use.
    pub needs_secrets: bool,
}

impl Cache<'_> {
    /// `cause` says why the cache is needed.
    pub fn load(&self, paths: &[String], cause: &str) -> Option<Reading> {
        let file = self.file?;
        let loaded = load(file, paths, self.needs_secrets);
        (self.warn)(&match &loaded {
            Ok((_, age)) => format!("{cause}, so the cache {} is used: {age}", file.display()),
            Err(error) => format!("cannot use the cache {}: {error}", file.display()),
        });
        loaded.ok().map(|(reading, _)| reading)
    }

    /// A full disk must not stop a program that has its values, so a failure is only a warning.
    pub fn store(&self, reading: &Reading) {
        if let Some(file) = self.file
            && !reading.is_cached
            && let Err(error) = write(file, reading)
        {
            (self.warn)(&format!("cannot write the cache {}: {error}", file.display()));
        }
    }

    pub fn discard(&self) {
        self.file.into_iter().for_each(private_file::remove_staged);
        if let Some(file) = self.file
            && open(file).is_ok()
            && let Err(error) = std::fs::remove_file(file).or_else(|_| std::fs::write(file, ""))
        {
            (self.warn)(&format!("cannot delete the cache {}: {error}", file.display()));
        }
    }

    /// Returns what `read` gets from the cluster, or else the cached values. Without a usable
    /// cache, the cluster gets all of its usual time. `of_call` finds the cluster's part of an
    /// error.
    pub async fn or_cached<E>(
        &self,
        client: &Client,
        paths: &[String],
        read: impl Future<Output = Result<Reading, E>>,
        of_call: fn(&E) -> Option<&crate::Error>,
    ) -> Result<Reading, E> {
        if self.file.is_none() {
            return read.await;
        }
        let mut read = std::pin::pin!(async {
            begin_with_ready_node(client).await;
            read.await
        });
        let early = tokio::time::timeout(CLUSTER_WAIT, &mut read).await.ok();
        let cause = match &early {
            None => Some("the cluster does not answer (`tiebeam status` shows why)".to_owned()),
            // The error may be one that no wait cures, such as a certificate of another CA.
            Some(Err(error)) => of_call(error)
                .filter(|error| is_outage(error))
                .map(|error| format!("the cluster gives no values ({})", chain(error))),
            Some(Ok(_)) => None,
        };
        if let Some(reading) = cause.and_then(|cause| self.load(paths, &cause)) {
            return Ok(reading);
        }
        let ended = if let Some(ended) = early { ended } else { read.await };
        if ended.as_ref().err().and_then(of_call).is_some_and(is_refusal) {
            self.discard();
        }
        ended
    }
}
