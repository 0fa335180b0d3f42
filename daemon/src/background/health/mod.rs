//! This node's status data (facts) and health problems, for API methods and job functions.

mod expiry;
pub mod links;
mod node_address_mismatch;
pub mod prometheus_metrics;
pub mod support_archive;

use crate::cluster::master_succession;
use crate::engine::Engine;
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use crate::features;
use crate::features::templates::drift;
use crate::state::metrics::BlockedLogCompactionMetrics;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tiebeam_core::State;
use tiebeam_core::config::size_limit;
use tiebeam_core::membership::RaftId;
use tiebeam_core::replicated_state::{HistoryChainEnds, HistoryDigestChainHead, Member};
use tiebeam_history::timeline::{Problem, kinds};
use tiebeam_jobs::JobError;
use tiebeam_jobs::shared::node_facts::{NodeFacts, late_problem};
use tiebeam_proto::chain::to_text as text_of;
use tiebeam_proto::phrases::NO_MASTER;
use tiebeam_proto::record::Archived;
use tiebeam_proto::time::Time;
use tiebeamd_store::history::HistoryDigestChainBounds;

/// Time after which blocked log compaction is reported as a problem. Compaction is blocked until a
/// majority of voters has stored the history records.
const COMPACTION_WARN_AFTER: Duration = Duration::from_secs(120);

/// The boot time of this machine in RFC 3339 format.
pub fn boot_time() -> Option<String> {
    let text = std::fs::read_to_string("/proc/stat").ok()?;
    let seconds = text.lines().find_map(|line| line.strip_prefix("btime "))?;
    let seconds: i64 = seconds.trim().parse().ok()?;
    Some(Time(seconds.checked_mul(1_000_000)?).to_rfc3339())
}

/// A node's status: version, load, disk, history and problems. For another node, returns
/// the last polled status, which is empty if that node does not respond.
pub fn node_facts(engine: &Engine, node: u32) -> NodeFacts {
    if node != engine.identity.node_id {
        return engine.members_facts.load().get(&node).cloned().unwrap_or_default();
    }
    let state = engine.applied.state();
    let (free, total) = engine.space.free_and_total();
    let (lag_records, lag_bytes) = engine.history_thread.unwritten_count_and_bytes();
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load: Vec<f64> = load.split(' ').take(3).filter_map(|text| text.parse().ok()).collect();
    let shown = json!({
        "feature_level": state.feature_level,
        "applied_index": state.applied,
        "applied_revision": state.revision,
        "published_revision": engine.published.revision(),
        "uptime_s": engine.started.elapsed().as_secs(),
        "load": load,
        "disk": {"free_bytes": free, "bytes": total, "enough": engine.space.has_enough_space(),
                 "reserve_bytes": engine.space.reserve_bytes()},
        "history": {
            "oldest": engine.history.oldest_index(),
            "newest": engine.history.newest_index(),
            "whole_from": engine.history.contiguous_tail_start_index(),
            "missing": engine.history.missing_record_count(),
            "durable": engine.history_thread.metrics().durable.load(Relaxed),
            "lag_records": lag_records,
            "lag_bytes": lag_bytes,
            "bytes": engine.history.disk_bytes(),
            "bytes_max": crate::background::history_retention::history_size_limit(engine),
        },
        "job_files": {
            "lag_records": engine.job_files.lag.load(Relaxed),
            "skipped": engine.job_files.skipped.load(Relaxed),
        },
        "waiting_calls": engine.wait_limits.waiting_call_count(),
        "certificates": super::certificates::served_certificate::describe_certificates(engine),
    });
    NodeFacts {
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        booted: boot_time(),
        wall_us: Some(crate::local::wall_clock::wall_now().0),
        problems: Some(local_problems(engine).into_iter().map(|one| one.text).collect()),
        machine: Some(crate::local::machine_id::machine_uuid_and_addresses()),
        drifted_files: Some(drift::drifted_files()),
        templates_missing_at_start: Some(drift::missing_at_start()),
        last_backup: crate::local::last_backup::read(&engine.data),
        dial_errors: links::dial_errors(engine),
        other: shown.as_object().cloned().unwrap_or_default(),
    }
}

/// Describes the problem if this node was removed, or if its peers reject it as a non-member.
fn removed_from_cluster_problem(engine: &Engine) -> Option<String> {
    let is_member = engine.applied.state().members.contains_key(&engine.identity.node_id);
    let deniers =
        engine.cluster.peers().map(|peers| peers.nodes_denying_membership()).unwrap_or_default();
    let remedy = "`tiebeamd join` with an empty data directory and a new token brings it back";
    match (is_member, deniers.as_slice()) {
        (false, _) => Some(format!("this node was removed from the cluster: {remedy}")),
        (true, []) => None,
        (true, deniers) => Some(format!(
            "nodes {deniers:?} say that this node is no member: if it was removed, {remedy}"
        )),
    }
}

/// All problems that this node knows of.
pub fn problems(engine: &Engine) -> Vec<Problem> {
    let state = engine.applied.state();
    let mut problems = Vec::new();
    if engine.cluster.online_leader().is_none() {
        let broken = || links::problem(&state, &links::one_way_links(engine, &state));
        let silent = || silent_voters_problem(engine, &state);
        let cause = removed_from_cluster_problem(engine).or_else(broken).or_else(silent);
        let texts = [format!("{NO_MASTER} is known here")].into_iter().chain(cause);
        problems.extend(texts.map(|text| Problem::new(Problem::NO_MASTER, text)));
    }
    problems.extend(local_problems(engine));
    problems.extend(cluster_problems(engine));
    let clocks = engine.cluster.clocks.warnings(&state).into_iter();
    problems.extend(clocks.map(|text| Problem::new("clock", text)));
    problems
}

/// The problems of the whole cluster, apart from a missing master and suspect clocks.
pub fn cluster_problems(engine: &Engine) -> Vec<Problem> {
    let state = engine.applied.state();
    let mut problems = Vec::new();
    let mut add = |problem: Problem| problems.push(problem);
    if engine.is_master() {
        let mut broken = links::one_way_links(engine, &state);
        let answers = |raft_id| {
            let node = RaftId(raft_id).node();
            engine.cluster.is_reachable(raft_id)
                || broken.iter().any(|link| link.from == node || link.to == node)
        };
        offline_members_problem(&state, answers)
            .into_iter()
            .for_each(|text| add(Problem::new("silent", text)));
        broken.extend(links::broken_links_of_others(engine, &state));
        links::problem(&state, &broken)
            .into_iter()
            .for_each(|text| add(Problem::new("unreachable", text)));
        stalled_disk_problems(engine, &state).into_iter().for_each(&mut add);
        let late = state.members.iter().filter(|(_, it)| engine.cluster.stays_late(it.raft_id));
        late.for_each(|(node, _)| {
            add(Problem::new("late", late_problem(*node)).about(&kinds::NODE, node))
        });
        if let Some(text) = crate::engine::old_members::obstacle(engine, &state) {
            add(Problem::new("upgrade", text));
        }
    }
    for feature in features::ALL {
        feature.problems(engine, &state, &mut add);
    }
    expiry::expiry_problems(engine, &state)
        .into_iter()
        .for_each(|(key, text)| add(Problem::new(key, text)));
    expiry::leaver_problem(engine, &state).into_iter().for_each(&mut add);
    let holders = state.locks_in_doubt().count();
    if holders > 0 {
        let mut text = format!("{holders} jobs hold locks in doubt: see lock_list");
        let mut locks = state.doubts.values().flat_map(|doubt| &doubt.locks);
        if locks.any(|lock| lock.path.starts_with("plugin/")) {
            text += ". If a plug-in's job may be repeated, give it `locks: []` in plugin.yaml";
        }
        add(Problem::new("locks_in_doubt", text));
    }
    let retention = crate::background::history_retention::history_size_warning(engine);
    retention.into_iter().for_each(|text| add(Problem::new("history_size", text)));
    config_size_problem(&state)
        .into_iter()
        .for_each(|text| add(Problem::new("configuration_size", text)));
    let certificates =
        crate::background::certificates::served_certificate::certificate_warnings(engine);
    for (kind, text) in certificates {
        add(Problem::new("certificate", text).of_kind(kind));
    }
    problems
}

/// The problems of this node's disk, history and log.
pub fn local_problems(engine: &Engine) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut add = |problem: Problem| problems.push(problem);
    if let Some(lasts) = engine.metrics.log_stalls.active_for() {
        let text = format!(
            "the disk under the log has not answered for {} s: look at the drive, the file system \
             and what freezes it; another voter leads meanwhile, if its disk works",
            lasts.as_secs()
        );
        add(Problem::new("log_stalls", text));
    }
    if let Some(text) = engine.checkpoints.altered_history_problem() {
        add(Problem::new("history_altered", text));
    }
    crash_problems(engine, &mut add);
    settings_problem(engine, &mut add);
    if let Some(text) = engine.path_watchers.slots.refusal_problem() {
        add(Problem::new("watchers", text));
    }
    if engine.published.keeps_failing() {
        let text = "config/cluster.yaml cannot be written, and is out of date: see the log";
        add(Problem::new("cluster_yaml", text.to_owned()));
    }
    disk_problem(engine, &mut add);
    if engine.history_thread.metrics().index_out_of_use.load(Relaxed) {
        let text = "the hot index is out of use: the newest jobs are not found here";
        add(Problem::new("hot_index", text.to_owned()));
    }
    if engine.metrics.snapshot_missing.time_since_failure().is_some() {
        let text = "no snapshot can be written: the log here does not get shorter";
        add(Problem::new("snapshot", text.to_owned()));
    }
    if crate::local::self_restart::needs_restart_after_upgrade() {
        let text = "another tiebeamd is installed than the one that runs: see node_restart";
        add(Problem::new("outdated", text.to_owned()));
    }
    if !engine.observations.last_write_succeeded() {
        let text = "what this node sees is in memory only: the file `notices` cannot be written";
        add(Problem::new("notices", text.to_owned()));
    }
    let lines = crate::background::history_retention::chain_lines_problem(engine);
    lines.into_iter().for_each(|text| add(Problem::new("chain_lines", text)));
    compaction_problem(&engine.metrics.log_held_back)
        .into_iter()
        .for_each(|text| add(Problem::new("log", text)));
    let state = engine.applied.state();
    let node = engine.identity.node_id;
    let settings = engine.settings.load();
    node_address_mismatch::address_mismatch_problems(&state, node, &settings)
        .into_iter()
        .for_each(|text| add(Problem::new("address", text)));
    for feature in features::ALL {
        feature.local_problems(engine, &mut add);
    }
    if master_succession::is_only_voter(&state, node) {
        for (from, to) in engine.history.gaps(state.chain.floor_index.max(1)) {
            add(Problem::new(
                "history_gap",
                format!("history: {}", describe_history_gap(from, to, true)),
            ));
        }
    }
    problems
}

fn disk_problem(engine: &Engine, add: &mut impl FnMut(Problem)) {
    if engine.space.is_exhausted() {
        let text = "the disk is full: the reserve is given back, only volatile reads go";
        add(Problem::new("disk_full", text.to_owned()));
    } else if !engine.space.has_enough_space() {
        let text = "the disk is nearly full: new jobs that change something are refused";
        add(Problem::new("disk_full", text.to_owned()));
    } else if engine.space.is_running_short(&engine.settings.load().disk) {
        let text = "less than 5 % of the disk is free: make room, or lower disk.free_bytes_min";
        add(Problem::new("disk_short", text.to_owned()));
    }
}

fn settings_problem(engine: &Engine, add: &mut impl FnMut(Problem)) {
    if engine.settings_file.was_refused.load(Relaxed) {
        let text = "tiebeamd.yaml was refused at the last reload, so the old settings still apply, \
                    and the node would not start again: run `tiebeamd check-settings` on that \
                    file, correct it, and reload";
        add(Problem::new("settings", text.to_owned()));
    }
}

fn crash_problems(engine: &Engine, add: features::AddProblem<'_>) {
    engine.crashes.crash_problem().into_iter().for_each(|text| add(Problem::new("crash", text)));
    engine
        .crashes
        .ended_jobs_problem()
        .into_iter()
        .for_each(|text| add(Problem::new("ended_job", text)));
    if engine.is_in_safe_mode() {
        let text = "this node is in safe mode, so as the master it pauses earlier jobs, schedules \
                    and feeds: remove `safe_mode` from its settings, and reload them";
        add(Problem::new("safe_mode", text.to_owned()));
    }
}

fn config_size_problem(state: &State) -> Option<String> {
    let (percent, limit) = state.size_limit().percent_used(&state.config);
    (percent >= size_limit::WARN_PERCENT).then(|| {
        let (path, bytes) = size_limit::largest_path(&state.config).unwrap_or_default();
        format!(
            "the configuration has {percent} % of its {limit}: delete values. The largest path is \
             {path}, with {} KiB",
            bytes >> 10
        )
    })
}

/// Describes the members that do not respond, except those that are still joining.
fn offline_members_problem(state: &State, is_online: impl Fn(u64) -> bool) -> Option<String> {
    let is_offline = |member: &Member| !member.joining && !is_online(member.raft_id);
    let members = state.members.iter().filter(|(_, member)| is_offline(member));
    let nodes: Vec<String> = members.map(|(node, _)| node.to_string()).collect();
    match nodes.as_slice() {
        [] => None,
        [node] => Some(format!("node {node} does not answer")),
        _ => Some(format!("nodes {} do not answer", nodes.join(", "))),
    }
}

/// Names the voters that a node without a master has no link to.
fn silent_voters_problem(engine: &Engine, state: &State) -> Option<String> {
    let has_link = |raft_id| {
        state.member_by_raft_id(raft_id).is_some_and(|(_, member)| !member.voter)
            || engine.cluster.link_status(raft_id).is_none_or(|link| link.works(Instant::now()))
    };
    offline_members_problem(state, has_link)
}

/// Describes each other member that has reported a stalled disk, or that applies nothing.
fn stalled_disk_problems(engine: &Engine, state: &State) -> Vec<Problem> {
    let own = engine.identity.node_id;
    let describe = |(node, member): (&u32, &Member)| {
        if engine.cluster.member_report_in_current_term(member.raft_id)?.log_stalls {
            return Some(format!("the disk under the log of node {node} does not answer"));
        }
        (!member.joining && engine.cluster.has_stopped_applying(member.raft_id)).then(|| {
            format!("node {node} has stopped applying changes: check whether its disk is full")
        })
    };
    let problem = |member: (&u32, &Member)| {
        Some(Problem::new("disk_of_a_member", describe(member)?).about(&kinds::NODE, member.0))
    };
    state.members.iter().filter(|(node, _)| **node != own).filter_map(problem).collect()
}

/// Describes the problem if compaction has been blocked for at least `COMPACTION_WARN_AFTER`.
fn compaction_problem(held_back: &BlockedLogCompactionMetrics) -> Option<String> {
    let waited = held_back.blocked_duration().filter(|waited| *waited >= COMPACTION_WARN_AFTER)?;
    let entries = held_back.blocked_entries();
    let seconds = waited.as_secs();
    Some(format!(
        "the log keeps {entries} entries, for {seconds} s already: no majority of voters has their \
         records in its history"
    ))
}

/// Describes a gap in the history. Other members can fill it, unless this node is the only voter.
pub fn describe_history_gap(from: u64, to: u64, only_voter: bool) -> String {
    match only_voter {
        true => format!("records {from} to {to} are missing, and there is no other voter to ask"),
        false => format!(
            "records {from} to {to} are not here: this node caught up from a snapshot and fetches \
                them from other nodes"
        ),
    }
}

/// Verifies the retained history: every block, every link of the hash chain, and that the chain's
/// head matches the replicated state.
///
/// # Errors
/// The history cannot be read at all.
pub fn verify_history(engine: &Engine) -> Result<Value, JobError> {
    let chain = engine.applied.state().chain;
    // Wait until the newest history record that the replicated state knows is on disk. The
    // verification compares the hash chain on disk with the final hash in that state, so it needs
    // that record.
    let _ = engine.history_thread.wait_until_durable(chain.index);
    let mut report = engine.history.verify(expected_digest_chain_bounds(&chain)).map_err(|error| {
        tracing::error!(error = %tiebeam_proto::report::chain(&error), "cannot verify the history");
        JobError::failed("the history cannot be read; the daemon's log has the reason")
    })?;
    report.add_gaps_at_range_ends(chain.floor_index, report.to);
    // Records of read-only jobs may be pruned only below the index `reads_below`, and the next call
    // reports any that were pruned at or above it. Read that index from the latest state, because
    // it may have risen during the verification. With the old value, correctly pruned records would
    // be reported.
    let reads_below = engine.applied.state().chain.reads_below;
    report.report_premature_pruning(engine.history.folder(), reads_below);
    let mut problems: Vec<Value> = report
        .problems
        .iter()
        .map(|problem| json!({"file": problem.path.display().to_string(), "what": problem.what}))
        .collect();
    let begins = is_oldest_record_link_valid(engine, &chain);
    if !begins {
        let what = format!("record {} does not follow what was cut", chain.floor_index);
        problems.push(json!({"file": engine.history.folder().display().to_string(), "what": what}));
    }
    let alone = master_succession::is_only_voter(&engine.applied.state(), engine.identity.node_id);
    let gap = |(from, to): &(u64, u64)| describe_history_gap(*from, *to, alone);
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

/// The values that the replicated state expects of the history's digest chain: the indexes of its
/// first and last record, and its initial and final hash. This hash chain covers each record's
/// digest instead of its content, so it stays verifiable after records are pruned.
pub fn expected_digest_chain_bounds(chain: &HistoryChainEnds) -> HistoryDigestChainBounds {
    let HistoryDigestChainHead { first, begin, head } = chain.proof;
    HistoryDigestChainBounds { first, begin, last: chain.index, head }
}

/// Whether the oldest retained record (the retention floor) links to the hash of its deleted
/// predecessor. The replicated state saves that hash when the history is truncated.
fn is_oldest_record_link_valid(engine: &Engine, chain: &HistoryChainEnds) -> bool {
    let is_linked = |record: Archived| record.link.previous == text_of(&chain.floor_previous);
    chain.floor_index <= 1
        || engine.history.record(chain.floor_index).is_ok_and(|found| found.is_none_or(is_linked))
}

#[derive(serde::Serialize, serde::Deserialize)]
pub struct FactsRequest;

impl PeerRequest for FactsRequest {
    const ROUTE: Route = Route::get("facts");
    type Response = NodeFacts;

    async fn serve(self, engine: &Arc<Engine>) -> Result<Self::Response, Refusal> {
        Ok(node_facts(engine, engine.identity.node_id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offline_members_are_reported_unless_they_are_joining() {
        let member = |node: u32| Member {
            raft_id: u64::from(node) << 16 | 1,
            key_hash: String::new(),
            voter: true,
            joining: node == 14,
            since: 0,
        };
        let members = [11, 12, 13, 14].map(|node| (node, member(node)));
        let state = State { members: members.into_iter().collect(), ..State::default() };
        let problem = |online: &[u64]| {
            offline_members_problem(&state, |raft_id| online.contains(&(raft_id >> 16)))
        };
        assert_eq!(problem(&[11, 12, 13]), None);
        assert_eq!(problem(&[11, 13]).as_deref(), Some("node 12 does not answer"));
        assert_eq!(problem(&[11]).as_deref(), Some("nodes 12, 13 do not answer"));
    }
}
