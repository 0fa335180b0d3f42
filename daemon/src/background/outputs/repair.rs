//! Replaces lost copies of this node's blobs, and deletes blobs that no record references.
//!
//! All are looked at when members came or went, when a command ended with fewer copies than it
//! should have, and now and then. A blob that no member takes is offered again after pauses that
//! grow; the one that looks is the first of its holders. No clock decides what is removed.

use super::replicate::{
    HOLDERS, ReplicationTimeouts, drop_corrupt, is_past, keepers, online, ranked, request_replica,
};
use crate::cluster::Cluster;
use crate::cluster::rpc::{self, RemoteError};
use crate::engine::Engine;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tiebeam_core::member::RaftId;
use tiebeam_proto::report;
use tiebeamd_store::blobs::is_digest;
use tiebeamd_store::blobs::references::BlobRefs;
use tokio::time::Instant;

/// The poll interval, and the first backoff for a blob that no member accepts.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The interval for reviewing all blobs, and the longest backoff.
const REVIEW_EVERY: Duration = Duration::from_secs(600);
/// Longest wait for members to fetch one blob.
const KEEP_WAIT: Duration = Duration::from_secs(60);

/// The retry times of blobs whose copies no member accepted. The node that found the lack retries,
/// even if it is not the first holder.
#[derive(Debug, Default)]
struct Tries(BTreeMap<String, Try>);

#[derive(Debug)]
struct Try {
    pause: Duration,
    next: Instant,
}

impl Tries {
    fn is_due(&self, digest: &str, now: Instant) -> bool {
        self.0.get(digest).is_none_or(|one| one.next <= now)
    }

    fn begin(&mut self, digest: String, now: Instant) {
        self.0.entry(digest).or_insert(Try { pause: POLL_INTERVAL, next: now });
    }

    fn any_due(&self, now: Instant) -> bool {
        self.0.values().any(|one| one.next <= now)
    }

    fn failed(&mut self, digest: &str, now: Instant) {
        let pause = match self.0.get(digest) {
            Some(one) => (one.pause * 2).min(REVIEW_EVERY),
            None => POLL_INTERVAL,
        };
        self.0.insert(digest.to_owned(), Try { pause, next: now + pause });
    }

    /// Other members are there: they may take what the former did not.
    fn hurry(&mut self, now: Instant) {
        self.0.values_mut().for_each(|one| one.next = now);
    }
}

/// Looks after the blobs of this node until it stops.
pub async fn run(engine: Arc<Engine>) {
    let (mut seen, mut reviewed) = (None, Instant::now());
    let mut tries = Tries::default();
    loop {
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            () = engine.stop.cancelled() => return,
        }
        if !engine.cluster.is_caught_up() {
            continue;
        }
        let now = Instant::now();
        let members: Vec<u64> =
            engine.applied.state().members.values().map(|m| m.raft_id).collect();
        let there = Some((members, online(&engine)));
        let moved = seen != there;
        if moved {
            tries.hurry(now);
        }
        for digest in engine.host.blobs().take_under_replicated() {
            tries.begin(digest, now);
        }
        if moved || now - reviewed >= REVIEW_EVERY || tries.any_due(now) {
            review(&engine, &mut tries).await;
            (seen, reviewed) = (there, now);
        }
    }
}

/// Looks at all blobs once.
async fn review(engine: &Arc<Engine>, tries: &mut Tries) {
    let sorter = engine.clone();
    let sorted = tokio::task::spawn_blocking(move || sort_out(&sorter)).await;
    let own = sorted.unwrap_or_default();
    let asked = online(engine).into_iter().map(|member| async move {
        // A member that does not respond is not assumed to lack anything.
        Some((member, blobs_of(&engine.cluster, member).await.ok()?))
    });
    let lists: BTreeMap<u64, BTreeSet<String>> =
        futures_util::future::join_all(asked).await.into_iter().flatten().collect();
    tries.0.retain(|digest, _| own.contains_key(digest));
    let passed_over = Mutex::default();
    for (digest, marks) in own {
        let members = engine.applied.state().members.values().map(|m| m.raft_id).collect();
        let mine = (engine.identity.raft_id(), tries.0.contains_key(&digest));
        let lacking = lacking(mine, &digest, members, &lists);
        if lacking.wanted == 0 {
            tries.0.remove(&digest);
        } else if tries.is_due(&digest, Instant::now()) {
            match make_up(engine, &digest, &marks, &lacking, &passed_over).await {
                true => drop(tries.0.remove(&digest)),
                false => {
                    tries.failed(&digest, Instant::now());
                    drop_corrupt(engine, &digest).await;
                }
            }
        }
        if engine.stop.is_cancelled() {
            return;
        }
    }
    engine.metrics.blobs_short.store(tries.0.len() as u64, Ordering::Relaxed);
}

/// Removes what no record names any more; gives the rest with its jobs.
fn sort_out(engine: &Engine) -> BTreeMap<String, BlobRefs> {
    let blobs = engine.host.blobs();
    let failed = |error: &tiebeamd_store::blobs::BlobError| {
        tracing::warn!(why = report::chain(error), "an output cannot be looked after");
    };
    let listed = |list: Result<Vec<String>, tiebeamd_store::blobs::BlobError>| {
        list.inspect_err(failed).unwrap_or_default().into_iter()
    };
    let mut kept = BTreeMap::new();
    let here = listed(blobs.list()).map(|digest| (digest, true));
    for (digest, is_here) in here.chain(listed(blobs.without_blob()).map(|one| (one, false))) {
        let Ok(marks) = blobs.marks(&digest).inspect_err(failed) else { continue };
        if is_given_up(engine, &marks) {
            match blobs.remove_of(&digest, &marks) {
                Ok(true) => tracing::info!(digest, ?marks, "an output went with its records"),
                // Another job has it now.
                Ok(false) => {}
                Err(error) => failed(&error),
            }
        } else if is_here {
            kept.insert(digest, marks);
        }
    }
    kept
}

/// Has the copies made that a blob lacks; gives whether all were. Members that were too slow for
/// one blob are not asked again while all are looked at.
async fn make_up(
    engine: &Engine,
    digest: &str,
    marks: &BlobRefs,
    lacking: &Lacking,
    passed_over: &Mutex<BTreeSet<u64>>,
) -> bool {
    let slow = || passed_over.lock().unwrap_or_else(PoisonError::into_inner);
    let mut members = lacking.candidates.clone();
    members.retain(|member| !slow().contains(member));
    let until = Instant::now() + KEEP_WAIT;
    let ask = |member| async move {
        let kept = request_replica(engine, member, digest, marks, until).await;
        if !kept && Instant::now() >= until {
            slow().insert(member);
        }
        kept
    };
    // None is asked in place of a slow one: it may have the copy soon.
    let pace = ReplicationTimeouts { slow: until, until: until + POLL_INTERVAL };
    let made = keepers(&members, lacking.wanted, pace, ask).await;
    if !made.is_empty() {
        let nodes: Vec<u32> = made.iter().map(|member| RaftId(*member).node()).collect();
        tracing::info!(digest, ?nodes, "copies of an output were made");
    }
    made.len() >= lacking.wanted
}

/// Copies that this node is to make up for.
#[derive(Debug, PartialEq, Eq)]
struct Lacking {
    wanted: usize,
    candidates: Vec<u64>,
}

/// Decides whether this node has to copy a blob. A silent member may have it, and a removed one
/// does not. The first holder copies, or the node that found a copy missing.
fn lacking(
    (own, found): (u64, bool),
    digest: &str,
    members: BTreeSet<u64>,
    lists: &BTreeMap<u64, BTreeSet<String>>,
) -> Lacking {
    let told = |member: &u64| lists.get(member).map(|list| list.contains(digest));
    let others = members.iter().copied().filter(|member| *member != own);
    let may_have = others.clone().filter(|member| told(member) != Some(false)).count();
    let first = others.clone().filter(|member| told(member) == Some(true)).all(|one| one > own);
    let wanted = HOLDERS.min(members.len()).saturating_sub(may_have + 1);
    let without = others.filter(|member| told(member) == Some(false)).collect();
    match first || found {
        true => Lacking { wanted, candidates: ranked(digest, without) },
        false => Lacking { wanted: 0, candidates: Vec::new() },
    }
}

/// Whether all records that name a blob have been given up; no clock decides it.
fn is_given_up(engine: &Engine, marks: &BlobRefs) -> bool {
    let state = engine.applied.state();
    let gone = |job: &String| is_past(&state, job) && matches!(engine.archived_job(job), Ok(None));
    // The newest first: it is the likeliest to be there.
    let folded_are_gone = marks.records() < state.chain.floor_index.max(1);
    !marks.is_empty() && folded_are_gone && marks.jobs().iter().rev().all(gone)
}

/// The digests of all blobs that a member has.
async fn blobs_of(cluster: &Cluster, member: u64) -> Result<BTreeSet<String>, RemoteError> {
    let body =
        cluster.request_peer(member, rpc::get("/blobs".to_owned()), rpc::ANSWER_WAIT).await?;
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
    fn a_lost_copy_is_made_up_for_by_one_holder() {
        let members: BTreeSet<u64> = (1..=5).collect();
        let of = |own: u64, told: &[(u64, bool)]| {
            lacking((own, false), "d", members.clone(), &lists(told))
        };
        let full = of(1, &[(2, true), (3, true), (4, false), (5, false)]);
        assert_eq!(full.wanted, 0);
        let one_lost = of(1, &[(2, true), (3, false), (4, false), (5, false)]);
        assert_eq!((one_lost.wanted, one_lost.candidates.len()), (1, 3));
        let not_first = of(2, &[(1, true), (3, false), (4, false), (5, false)]);
        assert_eq!(not_first.wanted, 0, "node 1 does it");
        let told = lists(&[(1, true), (3, false), (4, false), (5, false)]);
        let found = lacking((2, true), "d", members.clone(), &told);
        assert_eq!(found.wanted, 1, "node 2 knows of it, node 1 may not");
        let silent = of(1, &[(2, true), (4, false), (5, false)]);
        assert_eq!(silent.wanted, 0, "3 may have it");
        let alone = of(1, &[(2, false), (3, false), (4, false), (5, false)]);
        assert_eq!(alone.wanted, 2);
        let small = lacking((1, false), "d", BTreeSet::from([1, 2]), &lists(&[(2, false)]));
        assert_eq!(small, Lacking { wanted: 1, candidates: vec![2] });
        assert_eq!(lacking((1, false), "d", BTreeSet::from([1]), &lists(&[])).wanted, 0);
    }

    #[test]
    fn what_nobody_takes_is_offered_after_pauses_that_grow() {
        let (mut tries, mut now) = (Tries::default(), Instant::now());
        assert!(tries.is_due("a", now) && !tries.any_due(now));
        let mut pauses = Vec::new();
        for _ in 0..10 {
            tries.failed("a", now);
            let pause = tries.0["a"].pause;
            assert!(!tries.is_due("a", now + pause / 2) && tries.any_due(now + pause));
            (now, pauses) = (now + pause, [pauses, vec![pause.as_secs()]].concat());
        }
        assert_eq!(pauses, [2, 4, 8, 16, 32, 64, 128, 256, 512, 600]);
        tries.failed("a", now);
        tries.begin("a".to_owned(), now);
        assert!(tries.is_due("b", now) && !tries.is_due("a", now), "each has its own");
        tries.hurry(now);
        assert!(tries.is_due("a", now), "others may take it");
        tries.failed("a", now);
        assert_eq!(tries.0["a"].pause, REVIEW_EVERY, "it has failed often");
    }
}
