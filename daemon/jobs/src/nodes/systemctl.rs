//! Builds `systemctl` commands, and parses their output.
//!
//! All service jobs share this module. A unit name is validated before it is put into a command, so
//! it cannot be an option or a path.

use crate::framework::error::invalid_param;
use crate::framework::params::params;
use crate::shared::batch_limits::{self, BatchLimits, Work};
use crate::shared::node_batches::{NodeResult, run_in_batches};
use crate::shared::node_selector;
use crate::{CommandRequest, JobError, Run};
use serde_json::{Map, Value, json};
use tiebeam_core::State;
use tiebeam_core::job::declaration::{Param, ParamType, Params, batch_count};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_proto::record::CommandRecord;
use tiebeam_proto::{Outcome, RpcError};

/// Longest name of a unit, systemd's own limit.
const UNIT_BYTES_MAX: usize = 255;

/// The suffixes of unit names, by systemd.unit(5).
const SUFFIXES: [&str; 11] = [
    "service",
    "socket",
    "device",
    "mount",
    "automount",
    "swap",
    "target",
    "path",
    "timer",
    "slice",
    "scope",
];

const SERVICE: Param = Param::mandatory(
    "service",
    ParamType::Line,
    "the systemd unit, such as sshd, sshd.service or a name with any other suffix",
);
const NODES: Param = Param::optional("nodes", ParamType::Nodes, node_selector::NODES_HELP);
const TIMEOUT: Param = Param::optional(
    "timeout_s",
    ParamType::Int,
    "the time limit per node in seconds, 1 to 3600 (default: 60)",
)
.with_range(1, 3600);
const SETTLE: Param = Param::optional(
    "settle_s",
    ParamType::Int,
    "seconds after which the service must still be up, 0 to 3600 (default: 3)",
)
.with_range(0, 3600);

// Parameters of a job about one service.
params! { struct Args<'a> {
    service: Option<&'a str> = SERVICE;
    nodes: Option<&'a Value> = NODES;
    timeout_s: u64 = TIMEOUT, default 60;
    batch: Option<&'a str> = batch_limits::BATCH;
    stop_after_failures: Option<i64> = batch_limits::STOP_AFTER_FAILURES;
}}

// Parameters of a job that starts a service.
params! { struct StartArgs<'a> {
    service: &'a str = SERVICE;
    nodes: Option<&'a Value> = NODES;
    timeout_s: Option<i64> = TIMEOUT;
    batch: Option<&'a str> = batch_limits::BATCH;
    stop_after_failures: Option<i64> = batch_limits::STOP_AFTER_FAILURES;
    settle_s: u64 = SETTLE, default SETTLE_S;
}}

/// Default number of seconds that a service must stay up for its start to count as successful. A
/// daemon with a bad configuration often starts normally, and exits only a second or two later.
const SETTLE_S: u64 = 3;

/// systemd's names of the jobs that can be pending for a unit.
const SYSTEMD_JOB_TYPES: [&str; 7] =
    ["nop", "reload", "reload-or-start", "restart", "start", "stop", "verify-active"];

/// The systemd properties to query, each with its key in the job's output.
const PROPERTIES: [(&str, &str); 9] = [
    ("Id", "unit"),
    ("LoadState", "load"),
    ("ActiveState", "active"),
    ("SubState", "sub"),
    ("MainPID", "pid"),
    ("ExecMainStatus", "exit_status"),
    ("UnitFileState", "enabled"),
    ("StateChangeTimestamp", "since"),
    ("NRestarts", "restarts"),
];

/// Returns the unit's full name, or `None` if the string is not a valid unit name.
pub(crate) fn parse_unit_name(text: &str) -> Option<String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ":_.@\\-".contains(c);
    let fits =
        text.starts_with(|c: char| c.is_ascii_alphanumeric()) && text.chars().all(is_allowed);
    if !fits || text.len() > UNIT_BYTES_MAX {
        return None;
    }
    let has_suffix = text.rsplit_once('.').is_some_and(|(_, suffix)| SUFFIXES.contains(&suffix));
    Some(if has_suffix { text.to_owned() } else { format!("{text}.service") })
}

/// Checks the parameters [`Args`].
pub(crate) fn check_service_params(params: &Params) -> Result<(), RpcError> {
    if Args::read(params).service.is_some_and(|text| parse_unit_name(text).is_none()) {
        let text = "`service` must be a unit's name: letters, digits and :_.@\\- only";
        return Err(invalid_param("service", text).hint("for example sshd"));
    }
    batch_limits::check_batch_params(params)
}

/// Returns a lock on the service for each selected node, so that only one operation runs on a
/// service at a time.
pub(crate) fn service_write_locks(state: &State, params: &Params) -> Vec<PathLock> {
    let args = Args::read(params);
    let service = args.service.and_then(parse_unit_name).unwrap_or_default();
    match args.nodes.and_then(|wanted| node_selector::resolve_nodes_unless_all(state, wanted)) {
        Some(nodes) => {
            nodes.iter().map(|node| PathLock::for_service(&service, Some(*node))).collect()
        }
        None => vec![PathLock::for_service(&service, None)],
    }
}

/// The time for one built-in command on each node.
pub(crate) fn query_time_s(state: &State, params: &Params) -> u64 {
    batch_count(state, params) * Args::read(params).timeout_s
}

/// Each node acts, reports the state, waits `settle_s`, and reports the state again.
pub(crate) fn batch_time_s(params: &Params) -> u64 {
    3 * Args::read(params).timeout_s + StartArgs::read(params).settle_s
}

pub(crate) fn control_time_s(state: &State, params: &Params) -> u64 {
    batch_count(state, params) * batch_time_s(params)
}

/// Builds a request for a built-in command, which is not subject to `exec.allow`.
pub(crate) fn builtin_command_request(
    run: &Run,
    key: String,
    node: u32,
    argv: &[&str],
) -> CommandRequest {
    let timeout_s = Args::read(run.params()).timeout_s;
    let argv = argv.iter().map(|argument| (*argument).to_owned()).collect();
    // Only the first command on a node is skipped, so that a begun restart is still verified.
    let job = run.environment().own_job();
    let skips_suspended = job.is_some_and(|job| job.commands.iter().all(|it| it.node != node));
    let request = CommandRequest { key, node, argv, timeout_s, ..CommandRequest::default() };
    CommandRequest { own: true, skips_suspended, ..request }
}

/// Starts, stops or restarts the service on each node, and reports its resulting state.
pub(crate) async fn control_service(run: Run, verb: &'static str) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let nodes = node_selector::select_unsuspended_nodes(&run)?;
    let service = args.service.and_then(parse_unit_name).unwrap_or_default();
    check_service_locked_on_nodes(&run, &service, &nodes)?;
    let each = |node: u32| {
        let run = run.clone();
        let service = service.clone();
        Box::pin(async move { control_service_on_node(&run, node, &service, verb).await }) as _
    };
    let work = if verb == "restart" { Work::ServiceRestart } else { Work::Command };
    run_in_batches(&run, &nodes, BatchLimits::of(&run, work, nodes.len(), None), each).await
}

/// Declines a job with a deferred start if its node selector now matches a node on which the job
/// has not locked the service. The locks were computed at submission, and node labels may have
/// changed since.
fn check_service_locked_on_nodes(run: &Run, service: &str, nodes: &[u32]) -> Result<(), JobError> {
    let state = run.environment().latest_state();
    let deferred = state.live_job(&run.job_id()).filter(|job| job.has_given_window());
    let has =
        |node| deferred.is_none_or(|job| job.locks.contains(&PathLock::for_service(service, node)));
    match nodes.iter().find(|node| !has(None) && !has(Some(**node))) {
        Some(node) => Err(JobError::Declined(format!(
            "node {node} was not among `nodes` at the call; call again"
        ))),
        None => Ok(()),
    }
}

async fn control_service_on_node(run: &Run, node: u32, service: &str, verb: &str) -> NodeResult {
    let argv = ["systemctl", verb, "--", service];
    let acted =
        run.run_command(builtin_command_request(run, format!("{verb}-n{node}"), node, &argv)).await;
    let end = NodeResult::from_result(&acted);
    if !acted.is_ok_and(|record| ["ok", "failed"].contains(&record.result.as_str())) {
        return end;
    }
    let after = query_unit_state(run, "state", node, service).await;
    if end.outcome == Outcome::Ok {
        return if verb == "stop" {
            after
        } else {
            verify_service_started(run, node, service, after).await
        };
    }
    if is_unknown_unit(&after.output) {
        return unknown_service_failure(after, service);
    }
    let mut output = after.output;
    output["result"] = json!("failed");
    output["output"] = end.output["output"].clone();
    let why = failure_message(&end);
    NodeResult { output, ..end }.into_failure(why)
}

/// Waits `settle_s` and checks that the started service has not failed. A service that exited
/// successfully, such as a oneshot, counts as started.
async fn verify_service_started(
    run: &Run,
    node: u32,
    service: &str,
    begun: NodeResult,
) -> NodeResult {
    let begun = fail_if_service_failed(begun, service);
    let settle_s = StartArgs::read(run.params()).settle_s;
    if begun.outcome != Outcome::Ok || begun.output["active"] == "inactive" || settle_s == 0 {
        return begun;
    }
    run.clock().sleep(settle_s.saturating_mul(1_000)).await;
    let restarts = |end: &NodeResult| end.output["restarts"].as_i64();
    let mut after =
        fail_if_service_failed(query_unit_state(run, "settled", node, service).await, service);
    if after.outcome == Outcome::Ok && restarts(&after) > restarts(&begun) {
        after.output["result"] = json!("failed");
        return after
            .into_failure(format!("{service} failed after it began; systemd starts it again"));
    }
    after
}

/// Marks the result as failed if the service has failed. That includes a service that is waiting
/// for an automatic restart, which systemd does not report as `failed`.
fn fail_if_service_failed(mut after: NodeResult, service: &str) -> NodeResult {
    let sub = after.output["sub"].as_str().unwrap_or_default();
    if after.output["active"] != "failed" && !sub.starts_with("auto-restart") {
        return after;
    }
    after.output["result"] = json!("failed");
    after.into_failure(format!("{service} failed after it began"))
}

/// Returns the exit status and the first line of systemctl's output. The remaining lines are only
/// advice.
fn failure_message(end: &NodeResult) -> String {
    let output = end.output["output"].as_str().unwrap_or_default();
    match output.lines().next().map(str::trim) {
        Some(line) if !line.is_empty() => format!("{}: {line}", end.error),
        _ => end.error.clone(),
    }
}

/// Whether the unit is both unknown to systemd and inactive. `not-found` alone is not enough,
/// because a unit whose file was deleted may still be running.
fn is_unknown_unit(state: &Value) -> bool {
    state["load"] == "not-found" && state["active"] == "inactive"
}

fn unknown_service_failure(mut after: NodeResult, service: &str) -> NodeResult {
    after.output["result"] = json!("failed");
    after.into_failure(format!("there is no service {service}"))
}

/// The state of the service on a node; a unit that systemd does not know is a failure.
pub(crate) async fn service_state_on_node(run: &Run, node: u32, service: &str) -> NodeResult {
    let state = query_unit_state(run, "state", node, service).await;
    if is_unknown_unit(&state.output) { unknown_service_failure(state, service) } else { state }
}

/// Queries systemd for the service's state on a node. `key_prefix` is the prefix of the key that
/// identifies this command within the job.
async fn query_unit_state(run: &Run, key_prefix: &str, node: u32, service: &str) -> NodeResult {
    let names: Vec<&str> = PROPERTIES.iter().map(|(property, _)| *property).collect();
    let properties = format!("--property={}", names.join(","));
    let argv = ["systemctl", "show", "--no-pager", &properties, "--", service];
    let shown = run
        .run_command(builtin_command_request(run, format!("{key_prefix}-n{node}"), node, &argv))
        .await;
    let end = NodeResult::from_result(&shown);
    let Some(record) = shown.ok().filter(|record| record.result == "ok") else { return end };
    let mut output = parse_unit_state(&record.output);
    output["result"] = json!("ok");
    NodeResult { output, ..end }
}

/// Reads `systemctl show`: lines of `Property=value`.
pub(crate) fn parse_unit_state(text: &str) -> Value {
    let lines: Vec<(&str, &str)> = text.lines().filter_map(|line| line.split_once('=')).collect();
    let value = |property: &str| {
        let (_, value) = lines.iter().find(|(name, _)| *name == property)?;
        match property {
            "MainPID" | "ExecMainStatus" | "NRestarts" => {
                value.parse::<i64>().ok().map(Value::from)
            }
            _ => Some(Value::from(*value)),
        }
    };
    let shown = PROPERTIES
        .iter()
        .map(|(property, name)| ((*name).to_owned(), value(property).unwrap_or(Value::Null)));
    Value::Object(shown.collect::<Map<String, Value>>())
}

/// Parses `systemctl list-units --plain --no-legend`: unit, load, active, sub, description. While a
/// systemd job is pending, an extra column holds its type, such as `start`, and is blank for other
/// units. The description is always the last column.
pub(crate) fn parse_unit_list(record: &CommandRecord) -> Value {
    let rows: Vec<SystemdUnitRow<'_>> =
        record.output.lines().filter_map(SystemdUnitRow::parse).collect();
    let last = rows.iter().filter(|row| !row.has_pending_job()).filter_map(|row| row.fifth).max();
    let shown = |row: &SystemdUnitRow<'_>| {
        let [unit, load, active, sub] = row.words;
        let begin = if row.has_pending_job() { last.or(row.fifth) } else { row.fifth };
        let rest = row.line.get(begin.unwrap_or(row.line.len())..);
        let description: Vec<&str> = rest.unwrap_or_default().split_whitespace().collect();
        json!({
            "unit": unit,
            "load": load,
            "active": active,
            "sub": sub,
            "description": description.join(" "),
        })
    };
    rows.iter().map(shown).collect()
}

/// One line of the output of `systemctl list-units`.
struct SystemdUnitRow<'a> {
    line: &'a str,
    words: [&'a str; 4],
    /// The byte offset of the line's fifth word, which starts either the description or the type of
    /// a pending systemd job.
    fifth: Option<usize>,
}

impl<'a> SystemdUnitRow<'a> {
    fn parse(line: &'a str) -> Option<SystemdUnitRow<'a>> {
        let unmarked = line.trim_start_matches(['●', '○', '×', '*', ' ', '\t']);
        let mut words = unmarked.split_whitespace();
        let four = [words.next()?, words.next()?, words.next()?, words.next()?];
        let at = |word: &str| (word.as_ptr() as usize).saturating_sub(line.as_ptr() as usize);
        let fifth = words.next().map(at);
        four[0].contains('.').then_some(SystemdUnitRow { line, words: four, fifth })
    }

    /// Whether a systemd job is pending for the unit. The job's type then fills a column that is
    /// blank for other units.
    fn has_pending_job(&self) -> bool {
        let rest = self.fifth.and_then(|fifth| self.line.get(fifth..)).unwrap_or_default();
        SYSTEMD_JOB_TYPES
            .iter()
            .any(|job| rest.strip_prefix(job).is_some_and(|more| more.starts_with("  ")))
            || self.words[2].ends_with("ing")
                && SYSTEMD_JOB_TYPES.iter().any(|job| rest.split(' ').next() == Some(job))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_names_are_validated_and_completed() {
        for (given, expected) in [
            ("sshd", "sshd.service"),
            ("sshd.service", "sshd.service"),
            ("getty@tty1", "getty@tty1.service"),
            ("fstrim.timer", "fstrim.timer"),
            ("swapfile.swap", "swapfile.swap"),
            ("data.automount", "data.automount"),
            ("org.example.web", "org.example.web.service"),
        ] {
            assert_eq!(parse_unit_name(given).as_deref(), Some(expected));
        }
        for bad in ["", "-H", "--help", "../x", "a/b", "a b", "a;b", "a\nb", "é", "*", ".x"] {
            assert_eq!(parse_unit_name(bad), None, "{bad:?}");
        }
        assert_eq!(parse_unit_name(&"x".repeat(256)), None);
    }

    #[test]
    fn parses_systemctl_output() {
        let shown = "Id=sshd.service\nLoadState=loaded\nActiveState=active\nSubState=running\n\
                     MainPID=812\nExecMainStatus=0\nUnitFileState=enabled\n\
                     StateChangeTimestamp=Fri 2026-11-20 04:05:06 UTC\n";
        let state = parse_unit_state(shown);
        assert_eq!(state["unit"], "sshd.service");
        assert_eq!((&state["pid"], &state["enabled"]), (&json!(812), &json!("enabled")));
        assert_eq!(state["since"], "Fri 2026-11-20 04:05:06 UTC");
        assert_eq!(parse_unit_state("")["active"], Value::Null);
        let output = "cron.service loaded active running Regular background program\n\
                      ● bad.service not-found failed failed bad.service\n\n garbage\n"
            .to_owned();
        let list = parse_unit_list(&CommandRecord { output, ..CommandRecord::default() });
        assert_eq!(list[0]["description"], "Regular background program");
        assert_eq!(
            (&list[1]["unit"], &list[1]["load"]),
            (&json!("bad.service"), &json!("not-found"))
        );
        assert_eq!(list.as_array().unwrap().len(), 2);
        let output = "a.service    loaded active     running       start a web server\n\
                      long.service loaded activating start   start Another one\n"
            .to_owned();
        let list = parse_unit_list(&CommandRecord { output, ..CommandRecord::default() });
        assert_eq!(list[0]["description"], "start a web server");
        assert_eq!(list[1]["description"], "Another one", "its job is no part of it");
    }
}
