//! Replaces lost copies of the command outputs (blobs) on this node, and deletes blobs that no
//! history record references.
//!
//! All blobs are reviewed periodically, when members join or leave, and when a command ends with
//! too few copies. A blob that no member accepts is retried with exponential backoff. The holder
//! with the lowest raft id does the repair. Deletion never depends on a clock.

use super::replicate::{
    BlobReplicationDeadlines, HOLDERS, delete_blob_if_corrupt, online_peers, place_replicas,
    rank_replica_candidates, request_replica,
};
use crate::cluster::ClusterHandle;
use crate::cluster::peer_rpc::{self, PeerRpcError};
use crate::engine::Engine;
use crate::engine::record_lookup::is_job_archived;
use crate::local::poll_timer::next_poll;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tiebeam_core::membership::RaftId;
use tiebeam_proto::report;
use tiebeamd_store::blobs::is_digest;
use tiebeamd_store::blobs::job_references::JobsReferencingBlob;
use tokio::time::Instant;

/// The poll interval, and the first backoff for a blob that no member accepts.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The interval for reviewing all blobs, and the longest backoff.
const REVIEW_EVERY: Duration = Duration::from_secs(600);
/// Longest wait for members to fetch one blob.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);

/// The retry schedule of under-replicated blobs, by digest. Normally the holder with the lowest
/// raft id repairs a blob, but a node that detected a missing copy retries the repair itself.
#[derive(Debug, Default)]
struct BlobRepairSchedule(BTreeMap<String, BlobRepairBackoff>);

#[derive(Debug)]
struct BlobRepairBackoff {
    pause: Duration,
    next: Instant,
}

impl BlobRepairSchedule {
    fn is_due(&self, digest: &str, now: Instant) -> bool {
        self.0.get(digest).is_none_or(|one| one.next <= now)
    }

    fn schedule_repair(&mut self, digest: String, now: Instant) {
        self.0.entry(digest).or_insert(BlobRepairBackoff { pause: POLL_INTERVAL, next: now });
    }

    fn has_due_repair(&self, now: Instant) -> bool {
        self.0.values().any(|one| one.next <= now)
    }

    fn record_failure(&mut self, digest: &str, now: Instant) {
        let pause = match self.0.get(digest) {
            Some(one) => (one.pause * 2).min(REVIEW_EVERY),
            None => POLL_INTERVAL,
        };
        self.0.insert(digest.to_owned(), BlobRepairBackoff { pause, next: now + pause });
    }

    /// Makes all retries due. Called when the members have changed, since other members may accept
    /// the blobs.
    fn make_all_due(&mut self, now: Instant) {
        self.0.values_mut().for_each(|one| one.next = now);
    }
}

/// Repairs and garbage-collects this node's blobs until the node stops.
pub async fn run_blob_repair(engine: Arc<Engine>) {
    let mut last_members = None;
    let mut reviewed = Instant::now();
    let mut retries = BlobRepairSchedule::default();
    loop {
        tokio::select! {
            () = next_poll(POLL_INTERVAL) => {}
            () = engine.stop.cancelled() => return,
        }
        if !engine.cluster.is_caught_up() {
            continue;
        }
        let now = Instant::now();
        let members: Vec<u64> =
            engine.applied.state().members.values().map(|m| m.raft_id).collect();
        let current_members = Some((members, online_peers(&engine)));
        let has_changed = last_members != current_members;
        if has_changed {
            retries.make_all_due(now);
        }
        for digest in engine.host.blobs().take_under_replicated() {
            retries.schedule_repair(digest, now);
        }
        if has_changed || now - reviewed >= REVIEW_EVERY || retries.has_due_repair(now) {
            prune_and_repair_blobs(&engine, &mut retries).await;
            (last_members, reviewed) = (current_members, now);
        }
    }
}

/// Deletes unreferenced blobs and replaces missing copies of the others, in one pass.
async fn prune_and_repair_blobs(engine: &Arc<Engine>, retries: &mut BlobRepairSchedule) {
    let sorter = engine.clone();
    let sorted = tokio::task::spawn_blocking(move || delete_unreferenced_blobs(&sorter)).await;
    let own = sorted.unwrap_or_default();
    let requests = online_peers(engine).into_iter().map(|member| async move {
        // Leave a member that does not respond out of the result. Treating its list of blobs as
        // empty would make all its copies count as lost.
        Some((member, request_blob_list(&engine.cluster, member).await.ok()?))
    });
    let lists: BTreeMap<u64, BTreeSet<String>> =
        futures_util::future::join_all(requests).await.into_iter().flatten().collect();
    retries.0.retain(|digest, _| own.contains_key(digest));
    let slow_members = Mutex::default();
    for (digest, refs) in own {
        let members = engine.applied.state().members.values().map(|m| m.raft_id).collect();
        let mine = (engine.identity.raft_id(), retries.0.contains_key(&digest));
        let missing = plan_missing_copies(mine, &digest, members, &lists);
        if missing.wanted == 0 {
            retries.0.remove(&digest);
        } else if retries.is_due(&digest, Instant::now()) {
            match create_missing_copies(engine, &digest, &refs, &missing, &slow_members).await {
                true => drop(retries.0.remove(&digest)),
                false => {
                    retries.record_failure(&digest, Instant::now());
                    delete_blob_if_corrupt(engine, &digest).await;
                }
            }
        }
        if engine.stop.is_cancelled() {
            return;
        }
    }
    engine.metrics.under_replicated.store(retries.0.len() as u64, Ordering::Relaxed);
}

/// Deletes the blobs that no record references. Returns the remaining ones with their references.
fn delete_unreferenced_blobs(engine: &Engine) -> BTreeMap<String, JobsReferencingBlob> {
    let blobs = engine.host.blobs();
    let failed = |error: &tiebeamd_store::blobs::BlobError| {
        tracing::warn!(why = report::chain(error), "maintenance of a stored command output failed");
    };
    let listed = |list: Result<Vec<String>, tiebeamd_store::blobs::BlobError>| {
        list.inspect_err(failed).unwrap_or_default().into_iter()
    };
    let mut live = BTreeMap::new();
    let here = listed(blobs.list_digests()).map(|digest| (digest, true));
    for (digest, is_here) in here.chain(listed(blobs.list_orphaned_refs()).map(|one| (one, false)))
    {
        let Ok(refs) = blobs.read_refs(&digest).inspect_err(failed) else { continue };
        if is_unreferenced(engine, &refs) {
            match blobs.remove_if_refs_unchanged(&digest, &refs) {
                Ok(true) => tracing::info!(digest, ?refs, "an output went with its records"),
                // Another job has referenced the blob in the meantime.
                Ok(false) => {}
                Err(error) => failed(&error),
            }
        } else if is_here {
            live.insert(digest, refs);
        }
    }
    live
}

/// Requests the missing copies of a blob, and returns whether all were made. A member that times
/// out is skipped for the rest of this review.
async fn create_missing_copies(
    engine: &Engine,
    digest: &str,
    refs: &JobsReferencingBlob,
    missing: &BlobRepairPlan,
    slow_members: &Mutex<BTreeSet<u64>>,
) -> bool {
    let slow = || slow_members.lock();
    let mut members = missing.candidates.clone();
    members.retain(|member| !slow().contains(member));
    let until = Instant::now() + COPY_TIMEOUT;
    let request = |member| async move {
        let stored = request_replica(engine, member, digest, refs, until).await;
        if !stored && Instant::now() >= until {
            slow().insert(member);
        }
        stored
    };
    // Do not replace a slow member with another member, because the slow member may still finish
    // its copy.
    let timeouts = BlobReplicationDeadlines { slow: until, until: until + POLL_INTERVAL };
    let copies = place_replicas(&members, missing.wanted, timeouts, request).await;
    if !copies.is_empty() {
        let nodes: Vec<u32> = copies.iter().map(|member| RaftId(*member).node()).collect();
        tracing::info!(digest, ?nodes, "copies of an output were made");
    }
    copies.len() >= missing.wanted
}

/// The number of copies that this node must create, and the members that could hold them.
#[derive(Debug, PartialEq, Eq)]
struct BlobRepairPlan {
    wanted: usize,
    candidates: Vec<u64>,
}

/// Determines how many copies of a blob this node must create, and on which members. An
/// unresponsive member is assumed to have a copy, and a removed member is not. Copies are created
/// only by the holder with the lowest raft id, or by a node that detected a missing copy.
fn plan_missing_copies(
    (own, found): (u64, bool),
    digest: &str,
    members: BTreeSet<u64>,
    lists: &BTreeMap<u64, BTreeSet<String>>,
) -> BlobRepairPlan {
    let has_copy = |member: &u64| lists.get(member).map(|list| list.contains(digest));
    let others = members.iter().copied().filter(|member| *member != own);
    let may_have = others.clone().filter(|member| has_copy(member) != Some(false)).count();
    let first = others.clone().filter(|member| has_copy(member) == Some(true)).all(|one| one > own);
    let wanted = HOLDERS.min(members.len()).saturating_sub(may_have + 1);
    let without = others.filter(|member| has_copy(member) == Some(false)).collect();
    match first || found {
        true => BlobRepairPlan { wanted, candidates: rank_replica_candidates(digest, without) },
        false => BlobRepairPlan { wanted: 0, candidates: Vec::new() },
    }
}

/// Whether all records that reference a blob have been pruned. The result does not depend on a
/// clock.
fn is_unreferenced(engine: &Engine, refs: &JobsReferencingBlob) -> bool {
    let state = engine.applied.state();
    let gone = |job: &String| {
        is_job_archived(&state, job) && matches!(engine.archived_job_record(job), Ok(None))
    };
    // A blob with many references lists only some jobs by id. For the others it stores an upper
    // bound on their history record indexes, and their records are gone once the oldest retained
    // record is above that bound. Of the listed jobs, check the newest first, because its record is
    // the most likely to still exist.
    let folded_are_gone = refs.collapsed_up_to_record() < state.chain.floor_index.max(1);
    !refs.is_empty() && folded_are_gone && refs.job_ids().iter().rev().all(gone)
}

/// The digests of all blobs that a member has.
async fn request_blob_list(
    cluster: &ClusterHandle,
    member: u64,
) -> Result<BTreeSet<String>, PeerRpcError> {
    let body = cluster
        .request_peer(
            member,
            peer_rpc::build_get_request("/blobs".to_owned()),
            peer_rpc::RESPONSE_TIMEOUT,
        )
        .await?;
    let text = String::from_utf8_lossy(&body);
    Ok(text.lines().filter(|line| is_digest(line)).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lists(of: &[(u64, bool)]) -> BTreeMap<u64, BTreeSet<String>> {
        let list = |has: bool| if has { BTreeSet::from(["d".to_owned()]) } else { BTreeSet::new() };
        of.iter().map(|(member, has)| (*member, list(*has))).collect()
    }

    #[test]
    fn only_one_holder_replaces_a_lost_copy() {
        let members: BTreeSet<u64> = (1..=5).collect();
        let missing = |own: u64, reports: &[(u64, bool)]| {
            plan_missing_copies((own, false), "d", members.clone(), &lists(reports))
        };
        let full = missing(1, &[(2, true), (3, true), (4, false), (5, false)]);
        assert_eq!(full.wanted, 0);
        let one_lost = missing(1, &[(2, true), (3, false), (4, false), (5, false)]);
        assert_eq!((one_lost.wanted, one_lost.candidates.len()), (1, 3));
        let not_first = missing(2, &[(1, true), (3, false), (4, false), (5, false)]);
        assert_eq!(not_first.wanted, 0, "node 1 does it");
        let reports = lists(&[(1, true), (3, false), (4, false), (5, false)]);
        let found = plan_missing_copies((2, true), "d", members.clone(), &reports);
        assert_eq!(found.wanted, 1, "node 2 knows of it, node 1 may not");
        let silent = missing(1, &[(2, true), (4, false), (5, false)]);
        assert_eq!(silent.wanted, 0, "3 may have it");
        let alone = missing(1, &[(2, false), (3, false), (4, false), (5, false)]);
        assert_eq!(alone.wanted, 2);
        let small =
            plan_missing_copies((1, false), "d", BTreeSet::from([1, 2]), &lists(&[(2, false)]));
        assert_eq!(small, BlobRepairPlan { wanted: 1, candidates: vec![2] });
        assert_eq!(
            plan_missing_copies((1, false), "d", BTreeSet::from([1]), &lists(&[])).wanted,
            0
        );
    }

    #[test]
    fn a_rejected_blob_is_retried_with_backoff() {
        let mut tries = BlobRepairSchedule::default();
        let mut now = Instant::now();
        assert!(tries.is_due("a", now) && !tries.has_due_repair(now));
        let mut pauses = Vec::new();
        for _ in 0..10 {
            tries.record_failure("a", now);
            let pause = tries.0["a"].pause;
            assert!(!tries.is_due("a", now + pause / 2) && tries.has_due_repair(now + pause));
            (now, pauses) = (now + pause, [pauses, vec![pause.as_secs()]].concat());
        }
        assert_eq!(pauses, [2, 4, 8, 16, 32, 64, 128, 256, 512, 600]);
        tries.record_failure("a", now);
        tries.schedule_repair("a".to_owned(), now);
        assert!(tries.is_due("b", now) && !tries.is_due("a", now), "each has its own");
        tries.make_all_due(now);
        assert!(tries.is_due("a", now), "others may take it");
        tries.record_failure("a", now);
        assert_eq!(tries.0["a"].pause, REVIEW_EVERY, "it has failed often");
    }
}
