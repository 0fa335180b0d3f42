//! The health of this node: its facts and problems, for methods and job functions.

mod addresses;
pub mod debug;
pub mod metrics;

use crate::cluster::voters;
use crate::engine::Engine;
use crate::state::metrics::CompactionBacklog;
use serde_json::{Value, json};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tiebeam_core::state::{Chain, Member, ProofChain};
use tiebeam_core::{State, size_limit};
use tiebeam_jobs::JobError;
use tiebeam_proto::chain::to_text as text_of;
use tiebeam_proto::limits::CONFIG_LIMITS;
use tiebeam_proto::record::Archived;
use tiebeam_proto::time::Time;
use tiebeamd_store::history::Proven;

/// Compaction that waits this long for a majority's histories is a problem.
const LOG_PATIENCE: Duration = Duration::from_secs(120);

/// When this machine booted, RFC 3339.
pub fn booted() -> Option<String> {
    let text = std::fs::read_to_string("/proc/stat").ok()?;
    let seconds = text.lines().find_map(|line| line.strip_prefix("btime "))?;
    let seconds: i64 = seconds.trim().parse().ok()?;
    Some(Time(seconds.checked_mul(1_000_000)?).to_rfc3339())
}

/// A node's facts. A node that does not respond has only those from the configuration.
pub fn node(engine: &Engine, node: u32) -> Value {
    if node != engine.identity.node_id {
        return engine.members_facts.load().get(&node).cloned().unwrap_or_else(|| json!({}));
    }
    let state = engine.applied.state();
    let (free, all) = engine.space.bytes();
    let (lag_records, lag_bytes) = engine.history_thread.lag();
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load: Vec<f64> = load.split(' ').take(3).filter_map(|text| text.parse().ok()).collect();
    json!({
        "version": env!("CARGO_PKG_VERSION"),
        "feature_level": state.feature_level,
        "applied_index": state.applied,
        "applied_revision": state.revision,
        "published_revision": engine.published.revision(),
        "uptime_s": engine.started.elapsed().as_secs(),
        "booted": booted(),
        "wall_us": crate::local::clock::wall_now().0,
        "load": load,
        "machine": crate::local::machine_id::facts(),
        "disk": {"free_bytes": free, "bytes": all, "enough": engine.space.is_enough(),
                 "reserve_bytes": engine.space.reserve_bytes()},
        "history": {
            "oldest": engine.history.oldest(),
            "newest": engine.history.newest(),
            "whole_from": engine.history.contiguous_from(),
            "missing": engine.history.gap_records(),
            "durable": engine.history_thread.metrics().durable.load(Relaxed),
            "lag_records": lag_records,
            "lag_bytes": lag_bytes,
            "bytes": engine.history.bytes(),
            "bytes_max": crate::background::retention::bytes_max(engine),
        },
        "job_files": {
            "lag_records": engine.job_files.lag.load(Relaxed),
            "skipped": engine.job_files.skipped.load(Relaxed),
        },
        "problems": Vec::from_iter(problems_here(engine).into_iter().map(|one| one.text)),
        "waiting_calls": engine.waiting.count(),
        "certificates": crate::background::certificates::serving::facts(engine),
    })
}

/// The problem of a node that the others no longer accept as a member.
fn removed(engine: &Engine) -> Option<String> {
    let is_member = engine.applied.state().members.contains_key(&engine.identity.node_id);
    let deniers = engine.cluster.peers().map(|peers| peers.deniers()).unwrap_or_default();
    let back = "`tiebeamd join` with an empty data folder and a new token brings it back";
    match (is_member, deniers.as_slice()) {
        (false, _) => Some(format!("this node was removed from the cluster: {back}")),
        (true, []) => None,
        (true, deniers) => Some(format!(
            "nodes {deniers:?} say that this node is no member: if it was removed, {back}"
        )),
    }
}

/// Something that an operator should look at.
pub struct Problem {
    /// The problem's stable identity. Its text may change while it lasts.
    pub key: &'static str,
    /// The fault and the way out, for people.
    pub text: String,
    /// Whether every member sees the same.
    pub of_all: bool,
}

/// The health of the cluster as this node sees it.
pub fn verdict(engine: &Engine) -> Value {
    let no_master = engine.cluster.leader().is_none();
    let mut texts: Vec<String> = Vec::new();
    if no_master {
        texts.push("no master is known here".to_owned());
        texts.extend(removed(engine));
    }
    texts.extend(problems(engine).into_iter().map(|problem| problem.text));
    texts.extend(engine.cluster.clocks.warnings(&engine.applied.state()));
    json!({"ok": texts.is_empty(), "problems": texts})
}

/// This node's problems, except a missing master and wrong clocks.
pub fn problems(engine: &Engine) -> Vec<Problem> {
    let (state, mut problems) = (engine.applied.state(), problems_here(engine));
    let mut of_all = |key, text| problems.push(Problem { key, text, of_all: true });
    if engine.is_master() {
        let silent = silent(&state, |raft_id| engine.cluster.is_online(raft_id));
        silent.into_iter().for_each(|text| of_all("silent", text));
        hanging(engine, &state).into_iter().for_each(|text| of_all("disk_of_a_member", text));
    }
    let held = engine.retry_errors.of("held");
    if let Some((first, why)) = held.first_key_value() {
        let names = tiebeam_devices::hostlist::fold(held.keys().map(String::as_str));
        of_all(
            "held",
            format!("not back in service after an update: {names:.500}. {first}: {why}"),
        );
    }
    for (feed, why) in engine.retry_errors.of("feed_stuck") {
        of_all("feed", format!("nobody has taken the feed {feed} for an hour: {why}"));
    }
    let holders = state.locks_in_doubt().count();
    if holders > 0 {
        of_all("locks_in_doubt", format!("{holders} jobs hold locks in doubt: see lock_list"));
    }
    let retention = crate::background::retention::warning(engine);
    retention.into_iter().for_each(|text| of_all("history_size", text));
    configuration_size(&state).into_iter().for_each(|text| of_all("configuration_size", text));
    let certificates = crate::background::certificates::serving::warnings(engine);
    certificates.into_iter().for_each(|text| of_all("certificate", text));
    problems
}

/// The problems of this node's disk, history and log.
fn problems_here(engine: &Engine) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut add = |key, text: String| problems.push(Problem { key, text, of_all: false });
    if let Some(lasts) = engine.metrics.log_stalls.lasts() {
        let text = format!(
            "the disk under the log has not answered for {} s: look at the drive, the file system \
             and what freezes it; another voter leads meanwhile, if its disk works",
            lasts.as_secs()
        );
        add("log_stalls", text);
    }
    if engine.space.is_spent() {
        let text = "the disk is full: the reserve is given back, only volatile reads go";
        add("disk_full", text.to_owned());
    } else if !engine.space.is_enough() {
        let text = "the disk is nearly full: new jobs that change something are refused";
        add("disk_full", text.to_owned());
    }
    if engine.history_thread.metrics().index_out_of_use.load(Relaxed) {
        let text = "the hot index is out of use: the newest jobs are not found here";
        add("hot_index", text.to_owned());
    }
    if engine.metrics.snapshot_missing.tried().is_some() {
        let text = "no snapshot can be written: the log here does not get shorter";
        add("snapshot", text.to_owned());
    }
    if crate::local::restart::is_outdated() {
        add(
            "outdated",
            "another tiebeamd is installed than the one that runs: see node_restart".to_owned(),
        );
    }
    if !engine.observations.is_written() {
        let text = "what this node sees is in memory only: the file `notices` cannot be written";
        add("notices", text.to_owned());
    }
    log_held_back(&engine.metrics.log_held_back).into_iter().for_each(|text| add("log", text));
    let state = engine.applied.state();
    let node = engine.identity.node_id;
    let settings = engine.settings.load();
    addresses::problems(&state, node, &settings).into_iter().for_each(|text| add("address", text));
    if voters::is_only_voter(&state, node) {
        for (from, to) in engine.history.gaps(state.chain.floor_index.max(1)) {
            add("history_gap", format!("history: {}", missing(from, to, true)));
        }
    }
    problems
}

fn configuration_size(state: &State) -> Option<String> {
    let percent = state.config.bytes() * 100 / CONFIG_LIMITS.1;
    (percent >= size_limit::WARN_PERCENT).then(|| {
        let mib = CONFIG_LIMITS.1 >> 20;
        format!("the configuration has {percent} % of its {mib} MiB: {}", size_limit::WAY_OUT)
    })
}

/// Names the members that do not answer. Only the master hears from every member often enough to
/// say it; a member that has never run is not reported.
fn silent(state: &State, is_online: impl Fn(u64) -> bool) -> Option<String> {
    let missed = |member: &Member| !member.joining && !is_online(member.raft_id);
    let members = state.members.iter().filter(|(_, member)| missed(member));
    let nodes: Vec<String> = members.map(|(node, _)| node.to_string()).collect();
    match nodes.as_slice() {
        [] => None,
        [node] => Some(format!("node {node} does not answer")),
        _ => Some(format!("nodes {} do not answer", nodes.join(", "))),
    }
}

/// Names the members whose disks hang, as they said.
fn hanging(engine: &Engine, state: &State) -> Vec<String> {
    let own = engine.identity.node_id;
    let hangs = |(node, member): &(&u32, &Member)| {
        let report = engine.cluster.newest_report(member.raft_id);
        **node != own && report.is_some_and(|report| report.log_stalls)
    };
    let text = |(node, _)| format!("the disk under the log of node {node} does not answer");
    state.members.iter().filter(hangs).map(text).collect()
}

/// Says that the log does not get shorter, when that has lasted.
fn log_held_back(held_back: &CompactionBacklog) -> Option<String> {
    let waited = held_back.waited().filter(|waited| *waited >= LOG_PATIENCE)?;
    let (entries, seconds) = (held_back.entries(), waited.as_secs());
    Some(format!(
        "the log keeps {entries} entries, for {seconds} s already: no majority of voters has their \
         records in its history"
    ))
}

/// Describes a gap in the history. Other members can fill it, unless this node is the only voter.
pub fn missing(from: u64, to: u64, only_voter: bool) -> String {
    match only_voter {
        true => format!("records {from} to {to} are missing, and there is no other voter to ask"),
        false => format!(
            "records {from} to {to} are not here: this node went on behind a snapshot and fetches \
             them from other members"
        ),
    }
}

/// Verifies the kept history: every block, every link, and that it ends where State says.
///
/// # Errors
/// The history cannot be read at all.
pub fn verify_history(engine: &Engine) -> Result<Value, JobError> {
    let chain = engine.applied.state().chain;
    // Sync the history up to State's head, so that the last link of the second chain can be
    // checked.
    let _ = engine.history_thread.sync_to(chain.index);
    let mut report = engine.history.verify(proven(&chain)).map_err(|error| {
        tracing::error!(error = %tiebeam_proto::report::chain(&error), "cannot verify the history");
        JobError::failed("the history cannot be read; the daemon's log has the reason")
    })?;
    report.require(chain.floor_index, report.to);
    // State once more: it may have let go of reads while they were read.
    let reads_below = engine.applied.state().chain.reads_below;
    report.require_reads(engine.history.folder(), reads_below);
    let mut problems: Vec<Value> = report
        .problems
        .iter()
        .map(|problem| json!({"file": problem.path.display().to_string(), "what": problem.what}))
        .collect();
    let begins = begins_as_cut(engine, &chain);
    if !begins {
        let what = format!("record {} does not follow what was cut", chain.floor_index);
        problems.push(json!({"file": engine.history.folder().display().to_string(), "what": what}));
    }
    let alone = voters::is_only_voter(&engine.applied.state(), engine.identity.node_id);
    let gap = |(from, to): &(u64, u64)| missing(*from, *to, alone);
    Ok(json!({
        "ok": report.problem_count == 0 && (report.gaps.is_empty() || !alone) && begins,
        "complete": report.gaps.is_empty(),
        "missing": report.gaps.iter().map(gap).collect::<Vec<_>>(),
        "floor": chain.floor_index,
        "records": report.records,
        "pruned": report.pruned,
        "reads_below": reads_below,
        "from": report.from,
        "to": report.to,
        "head": report.head,
        "computed_from": report.computed_from,
        "segments": report.segments,
        "gaps": report.gaps,
        "problems": problems,
        "chain_index": chain.index,
    }))
}

/// The expected head of the second chain, from State.
pub fn proven(chain: &Chain) -> Proven {
    let ProofChain { first, begin, head } = chain.proof;
    Proven { first, begin, last: chain.index, head }
}

/// Whether the record at the floor follows the hash that the cut left in State.
fn begins_as_cut(engine: &Engine, chain: &Chain) -> bool {
    let begins = |record: Archived| record.link.previous == text_of(&chain.floor_previous);
    chain.floor_index <= 1
        || engine.history.record(chain.floor_index).is_ok_and(|found| found.is_none_or(begins))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_does_not_answer_is_named_unless_it_has_not_begun() {
        let member = |node: u32| Member {
            raft_id: u64::from(node) << 16 | 1,
            key_hash: String::new(),
            voter: true,
            joining: node == 14,
            since: 0,
        };
        let members = [11, 12, 13, 14].map(|node| (node, member(node)));
        let state = State { members: members.into_iter().collect(), ..State::default() };
        let told = |online: &[u64]| silent(&state, |raft_id| online.contains(&(raft_id >> 16)));
        assert_eq!(told(&[11, 12, 13]), None);
        assert_eq!(told(&[11, 13]).as_deref(), Some("node 12 does not answer"));
        assert_eq!(told(&[11]).as_deref(), Some("nodes 12, 13 do not answer"));
    }
}
