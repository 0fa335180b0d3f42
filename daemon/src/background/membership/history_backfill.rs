//! Fetches the records that this node's history lacks, newest first, while the node serves.
//!
//! The history itself determines the next missing range to fetch, so the loop needs no special
//! handling for a restart, a new snapshot or a new retention floor. If a member fails, lacks the
//! records or sends invalid records, the failure is logged once and the next member is tried, with
//! exponential backoff.
//!
//! The loop works at most half of the time and at a bounded rate, so that both nodes can keep
//! serving their clients. It does not decide which nodes may vote or lead.

use crate::cluster::ClusterHandle;
use crate::cluster::peer_rpc::{self, PeerRpcError};
use crate::engine::Engine;
use crate::local::poll_timer::next_poll;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeam_proto::report::chain;
use tiebeamd_store::history::{
    DecodeError, HistoryBackfillBatch, HistoryBackfillStoreOutcome, HistoryError,
    HistoryWriterHandle,
};
use tokio_util::sync::CancellationToken;

/// Maximum fetch rate in compressed bytes. At this rate, 20 GiB of history take 20 minutes.
const BYTES_PER_SECOND: u64 = 16 << 20;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Delay after the first failure. It doubles with each further failure.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Longest pause after failures.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);

/// Pause after a failure of this node's own disk.
const DISK_ERROR_DELAY: Duration = Duration::from_secs(5);

/// A request for one batch of missing history records. The batch ends at index `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryBackfillRequest {
    /// Index of the oldest wanted record.
    pub from: u64,
    /// Index of the newest wanted record.
    pub to: u64,
    /// A counter that selects the member to ask. The counter increases with every failure, so that
    /// the next request goes to another member.
    pub turn: usize,
}

#[derive(Clone, Debug)]
pub struct HistoryBackfillResponse {
    /// The member's raft id.
    pub member: u64,
    /// The encoded batch. Empty if the member does not have the records.
    pub bytes: Bytes,
}

/// The request to a member failed, or there is no other member.
#[derive(Debug, thiserror::Error)]
#[error("it did not answer")]
pub struct HistoryBackfillFetchError {
    pub member: Option<u64>,
    #[source]
    pub source: PeerRpcError,
}

#[derive(Debug, thiserror::Error)]
enum HistoryBatchRejection {
    #[error("it sent no parcel")]
    Malformed(#[source] DecodeError),
    #[error("it sent records {0} to {1}")]
    WrongRange(u64, u64),
    #[error("what it sent does not belong there")]
    Mismatch(#[source] HistoryError),
}

enum HistoryBackfillBatchOutcome {
    Stored,
    /// The range of records that the local history lacks changed while the batch was being fetched,
    /// so the batch was not stored.
    Stale,
    Refused(HistoryBatchRejection),
    /// The batch could not be stored locally.
    Failed(HistoryError),
}

/// Selects the member to ask next, and the delay before the request.
#[derive(Debug, Default)]
struct HistoryBackfillPacer {
    turn: usize,
    /// Number of failures since the last stored batch.
    failures: u32,
    /// The members whose failure has already been logged.
    logged: BTreeSet<u64>,
}

impl HistoryBackfillPacer {
    /// Records a stored batch and returns the delay before the next request.
    fn record_success_and_get_delay(&mut self, bytes: usize, work: Duration) -> Duration {
        self.failures = 0;
        let rate = Duration::from_micros(bytes as u64 * 1_000_000 / BYTES_PER_SECOND);
        rate.max(work)
    }

    /// Records a failure. Returns the delay before the next request, and whether to log the
    /// failure.
    fn record_failure(&mut self, member: Option<u64>) -> (Duration, bool) {
        self.turn = self.turn.wrapping_add(1);
        let pause = RETRY_DELAY.saturating_mul(1 << self.failures.min(16)).min(RETRY_DELAY_MAX);
        self.failures = self.failures.saturating_add(1);
        // A failure that involves no member is remembered under the raft id 0, which no real member
        // has.
        (pause, self.logged.insert(member.unwrap_or(0)))
    }

    /// Resets the backoff when the history has no gap, so that failures for the next gap are logged
    /// again. Returns the poll interval.
    fn reset_backoff(&mut self) -> Duration {
        *self = HistoryBackfillPacer { turn: self.turn, ..HistoryBackfillPacer::default() };
        POLL_INTERVAL
    }
}

/// Fills gaps of this node's history from the other members until the node stops.
pub async fn run_backfill(engine: Arc<Engine>) {
    let cluster = engine.cluster.clone();
    let fetch = move |request: HistoryBackfillRequest| -> BoxFuture<'static, _> {
        let cluster = cluster.clone();
        Box::pin(async move {
            let others = cluster.other_members();
            let nth = request.turn.checked_rem(others.len());
            let Some(member) = nth.and_then(|nth| others.get(nth).copied()) else {
                return Err(HistoryBackfillFetchError {
                    member: None,
                    source: PeerRpcError::NoPeers,
                });
            };
            match request_batch(&cluster, member, request.from, request.to).await {
                Ok(bytes) => Ok(HistoryBackfillResponse { member, bytes }),
                Err(source) => Err(HistoryBackfillFetchError { member: Some(member), source }),
            }
        })
    };
    fill_gaps(engine.history_thread.clone(), fetch, engine.stop.clone()).await;
}

/// Fills gaps in the history until the node stops. `fetch` requests a batch from one member, in the
/// format of [`tiebeamd_store::history::History::encode_backfill_batch`], and must apply its own
/// timeout.
pub async fn fill_gaps<F>(handle: HistoryWriterHandle, fetch: F, stop: CancellationToken)
where
    F: Fn(
            HistoryBackfillRequest,
        )
            -> BoxFuture<'static, Result<HistoryBackfillResponse, HistoryBackfillFetchError>>
        + Send
        + Sync,
{
    let mut pacer = HistoryBackfillPacer::default();
    let work = async {
        loop {
            let pause = backfill_batch(&handle, &fetch, &mut pacer).await;
            if pause == POLL_INTERVAL { next_poll(pause) } else { tokio::time::sleep(pause) }.await;
        }
    };
    tokio::select! {
        () = work => {}
        () = stop.cancelled() => {}
    }
}

/// Fetches and stores one batch, and returns the delay before the next one.
async fn backfill_batch<F>(
    handle: &HistoryWriterHandle,
    fetch: &F,
    pacer: &mut HistoryBackfillPacer,
) -> Duration
where
    F: Fn(
        HistoryBackfillRequest,
    ) -> BoxFuture<'static, Result<HistoryBackfillResponse, HistoryBackfillFetchError>>,
{
    let wanted = match run_blocking(handle, HistoryWriterHandle::next_missing_range).await {
        Some(Ok(Some(wanted))) => wanted,
        Some(Ok(None)) => return pacer.reset_backoff(),
        Some(Err(error)) => return log_store_error_and_get_delay(&error),
        None => return DISK_ERROR_DELAY,
    };
    let request = HistoryBackfillRequest { from: wanted.0, to: wanted.1, turn: pacer.turn };
    let response = match fetch(request).await {
        Ok(sent) => sent,
        Err(error) => return back_off_after_failure(pacer, request, error.member, &error),
    };
    let begun = Instant::now();
    let member = response.member;
    let size = response.bytes.len();
    match run_blocking(handle, move |handle| store_batch(handle, request, &response.bytes)).await {
        Some(HistoryBackfillBatchOutcome::Stored) => {
            pacer.record_success_and_get_delay(size, begun.elapsed())
        }
        Some(HistoryBackfillBatchOutcome::Stale) => Duration::ZERO,
        Some(HistoryBackfillBatchOutcome::Refused(why)) => {
            back_off_after_failure(pacer, request, Some(member), &why)
        }
        Some(HistoryBackfillBatchOutcome::Failed(error)) => log_store_error_and_get_delay(&error),
        None => DISK_ERROR_DELAY,
    }
}

/// Runs file I/O on a blocking thread. Returns `None` if the runtime is shutting down.
async fn run_blocking<T: Send + 'static>(
    handle: &HistoryWriterHandle,
    work: impl FnOnce(&HistoryWriterHandle) -> T + Send + 'static,
) -> Option<T> {
    let handle = handle.clone();
    tokio::task::spawn_blocking(move || work(&handle)).await.ok()
}

/// Decodes, verifies and stores a fetched batch.
fn store_batch(
    handle: &HistoryWriterHandle,
    request: HistoryBackfillRequest,
    bytes: &[u8],
) -> HistoryBackfillBatchOutcome {
    let batch = match HistoryBackfillBatch::decode(bytes) {
        Ok(batch) => batch,
        Err(error) => {
            return HistoryBackfillBatchOutcome::Refused(HistoryBatchRejection::Malformed(error));
        }
    };
    let first = batch.first_index();
    let last = batch.last_index();
    if last != request.to || first < request.from {
        return HistoryBackfillBatchOutcome::Refused(HistoryBatchRejection::WrongRange(
            first, last,
        ));
    }
    match handle.backfill(&batch) {
        Ok(HistoryBackfillStoreOutcome::Stored { .. }) => HistoryBackfillBatchOutcome::Stored,
        Ok(HistoryBackfillStoreOutcome::NotWanted) => HistoryBackfillBatchOutcome::Stale,
        Err(error @ HistoryError::Mismatch(_)) => {
            HistoryBackfillBatchOutcome::Refused(HistoryBatchRejection::Mismatch(error))
        }
        Err(error) => HistoryBackfillBatchOutcome::Failed(error),
    }
}

fn log_store_error_and_get_delay(error: &HistoryError) -> Duration {
    tracing::warn!(error = %chain(error), "missing history cannot be stored");
    DISK_ERROR_DELAY
}

fn back_off_after_failure(
    pacer: &mut HistoryBackfillPacer,
    request: HistoryBackfillRequest,
    member: Option<u64>,
    error: &dyn Error,
) -> Duration {
    let (pause, should_log) = pacer.record_failure(member);
    if should_log {
        let from = request.from;
        let to = request.to;
        let why = chain(error);
        tracing::warn!(
            member,
            from,
            to,
            why,
            "missing history could not be fetched from this node"
        );
    }
    pause
}

/// Requests from `member` a batch of history records that ends at `to`. The result is empty if the
/// member lacks them.
async fn request_batch(
    cluster: &ClusterHandle,
    member: u64,
    from: u64,
    to: u64,
) -> Result<Bytes, PeerRpcError> {
    cluster
        .get_from_peer(member, format!("/history/{from}/{to}"), peer_rpc::RESPONSE_BYTES_MAX)
        .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use tiebeam_proto::chain::{Head, from_text};
    use tiebeam_proto::record::Archived;
    use tiebeam_testkit::eventually_async;
    use tiebeamd_store::history::fixture::{RecordGenerator, ScratchFolder};
    use tiebeamd_store::history::{History, HistoryStoreOpenOptions, RunningHistoryStore};

    fn spawn(folder: &ScratchFolder, head: Head) -> RunningHistoryStore {
        RunningHistoryStore::spawn(&HistoryStoreOpenOptions::for_recovery(folder.path(), head))
            .unwrap()
    }

    fn filled(folder: &ScratchFolder, records: &[Archived]) -> RunningHistoryStore {
        let thread = spawn(folder, Head::EMPTY);
        records.iter().for_each(|record| thread.handle.archive(record.clone()).unwrap());
        thread.handle.wait_until_durable(records.len() as u64).unwrap();
        thread
    }

    /// Simulates four members: one is down, one has no records, one sends forged records, and one
    /// is healthy.
    fn mock_response(
        nth: usize,
        sound: &History,
        liar: &History,
        request: HistoryBackfillRequest,
    ) -> Result<HistoryBackfillResponse, HistoryBackfillFetchError> {
        let member = nth as u64 + 1;
        let batch = |history: &History| -> Bytes {
            history.encode_backfill_batch(request.from, request.to).unwrap().into()
        };
        let bytes = match nth {
            0 => {
                return Err(HistoryBackfillFetchError {
                    member: Some(member),
                    source: PeerRpcError::Timeout,
                });
            }
            1 => Bytes::new(),
            2 => batch(liar),
            _ => batch(sound),
        };
        Ok(HistoryBackfillResponse { member, bytes })
    }

    #[tokio::test]
    async fn missing_records_are_fetched_from_a_healthy_member() {
        let folders = [ScratchFolder::new(), ScratchFolder::new(), ScratchFolder::new()];
        let records = RecordGenerator::new().next_jobs(1_500);
        let hash = from_text(&records[1_499].link.this).unwrap();
        let sound = filled(&folders[0], &records);
        let mut forger = RecordGenerator::new();
        let mut forged = vec![forger.next_failed_login()];
        forged.extend(forger.next_jobs(1_499));
        let liar = filled(&folders[1], &forged);
        let thread = spawn(&folders[2], Head { index: 1_500, hash });
        let asked = Arc::new(Mutex::new(Vec::new()));
        let stop = CancellationToken::new();
        let fetch = {
            let asked = asked.clone();
            let sound = sound.history.clone();
            let liar = liar.history.clone();
            move |ask: HistoryBackfillRequest| -> BoxFuture<'static, _> {
                asked.lock().push(ask);
                let sent = mock_response(ask.turn % 4, &sound, &liar, ask);
                Box::pin(async move { sent })
            }
        };
        let filling = tokio::spawn(fill_gaps(thread.handle.clone(), fetch, stop.clone()));
        eventually_async("the gaps are filled", async || {
            thread.history.missing_record_count() == 0 && thread.history.gaps(1).is_empty()
        })
        .await;
        stop.cancel();
        filling.await.unwrap();
        assert_eq!(thread.history.record(1).unwrap().as_ref(), records.first());
        assert_eq!(thread.history.verify(Default::default()).unwrap().records, 1_500);
        let asked = asked.lock();
        // After three failures, all requests go to the healthy member. A batch holds about 700
        // records.
        let turns: Vec<_> = asked.iter().map(|ask| ask.turn).collect();
        assert_eq!(turns[..4], [0, 1, 2, 3], "{asked:?}");
        assert!(turns[4..].iter().all(|turn| *turn == 3) && (5..9).contains(&turns.len()));
        assert!(asked.windows(2).all(|two| two[1].to <= two[0].to));
        [sound, liar, thread].into_iter().for_each(|thread| thread.stop().unwrap());
    }

    #[test]
    fn a_failing_member_is_logged_once_and_retried_with_backoff() {
        let mut plan = HistoryBackfillPacer::default();
        let first = plan.record_failure(Some(7));
        assert_eq!(
            (first, plan.record_failure(Some(7))),
            ((RETRY_DELAY, true), (RETRY_DELAY * 2, false))
        );
        assert_eq!(plan.record_failure(None), (RETRY_DELAY * 4, true));
        for _ in 0..100 {
            plan.record_failure(Some(7));
        }
        assert_eq!((plan.record_failure(None), plan.turn), ((RETRY_DELAY_MAX, false), 104));
        // The delay enforces both the rate limit and the 50 % duty cycle.
        let second = Duration::from_secs(1);
        assert_eq!(
            plan.record_success_and_get_delay(BYTES_PER_SECOND as usize, Duration::ZERO),
            second
        );
        assert_eq!(plan.record_success_and_get_delay(10, second), second);
        assert_eq!(plan.record_failure(Some(7)), (RETRY_DELAY, false));
        plan.reset_backoff();
        assert_eq!((plan.record_failure(Some(7)), plan.turn), ((RETRY_DELAY, true), 106));
    }
}
