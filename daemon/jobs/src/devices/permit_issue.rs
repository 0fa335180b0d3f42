//! `permit_issue`: grants a user or group the right to run specific jobs on devices or paths.

use super::action::action_params::{MAINTENANCE_GRANT, NETWORK_GRANT, ParsedDeviceAction};
use super::permit_list::permit_to_json;
use super::shared_params::{self, DEVICES_OR_ALL};
use crate::framework::params::{Strings, params};
use crate::shared::config_path_permits::{self, DEFINITION_JOBS, TEAM_JOBS};
use crate::shared::plugin_job_definitions::find_plugin_job;
use crate::shared::{plugin_permits, wildcards};
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::access::permits::Permit;
use tiebeam_core::access::teams::OWNER;
use tiebeam_core::access::user_name_reuse::team_id;
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_core::{ConfigPath, State, feature_level, leases};
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::selector;
use tiebeam_proto::limits::PERMITS_BYTES_MAX;
use tiebeam_proto::time::Time;
use tiebeam_proto::{ErrorCode, RpcError};

/// Maximum number of valid permits. The number is limited because the authorization of each device
/// job scans all permits.
const PERMITS_MAX: usize = 1000;
/// For the service users of one team.
const SERVICE_PERMITS_MAX: usize = 200;
const SERVICE_PATHS_MAX: usize = 64;
/// Maximum lifetime of a permit in seconds, which is ten years.
const TTL_S_MAX: i64 = 315_360_000;

params! { struct Args<'a> {
    /// a user, or group:g for a group of users
    to: &'a str = mandatory(Line);
    may: Strings<'a> = mandatory(Lines).with_help(MAY_HELP);
    /// the devices that the permit covers: any selector except `failed:JOB`
    devices: Option<Strings<'a>> = DEVICES_OR_ALL;
    /// paths below `app`, in place of `devices`
    paths: Option<Strings<'a>> = optional(Lines);
    /// for a plug-in's job: the value, or the list of values, that each of these parameters must
    /// have, such as {service: shop, env: [dev, staging]}
    r#where: Option<&'a Params> = optional(Dict);
    /// let config_get return the secrets at `paths` (default: false)
    reveal: bool = optional(Bool);
    /// seconds for which the permit is valid (default: until it is revoked)
    ttl_s: Option<u64> = optional(Int).with_range(1, TTL_S_MAX);
    /// how many devices the holder may run actions on (default: no limit)
    uses: Option<u64> = optional(Int).with_range(1, 1_000_000);
    /// the size to which the holder may grow all `paths` together (default: no limit, and 4 MiB
    /// with owner)
    bytes_max: Option<u64> = optional(Int).with_minimum(1);
    /// the calls that it covers need no approval (default: false)
    free: bool = optional(Bool);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "permit_issue",
        group: "devices",
        summary: "Allow a user or group to run certain jobs on certain devices or paths",
        description: "The holder logs in and sees only these devices or paths. A permit for a \
            plug-in's job has neither. The members of a group see each other's jobs. A permit \
            outlasts its issuer. Returns `{permit, to, may, devices, \
            by, until, uses}`, and `paths`, `reveal` and any `bytes_max` for a permit with paths.",
        params: Args::PARAMS,
        examples: &[
            r#"{"to": "bob", "may": ["device_power/cycle"], "devices": "rack=r1", "uses": 3}"#,
            r#"{"to": "bob", "may": ["config_get", "config_set"], "paths": ["app/web"]}"#,
            r#"{"to": "group:shop", "may": ["team"], "paths": ["app/shop"]}"#,
        ],
        locks: |_, _| vec![PathLock::write("permits")],
        state_check: |state, caller, params| parse_permit(state, caller, params).map(drop),
        since_level: feature_level::ACTS,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(permit_issue(run)),
};

const ACTIONS_HELP: &str = "device_status, device_reboot[/maintenance or /network], \
    device_power[/TO], device_run[/PROGRAM], firmware_update";

const MAY_HELP: &str = "for devices: device_status, device_reboot[/maintenance or /network], \
    device_power[/TO], device_run[/PROGRAM], firmware_update; for paths: config_get, config_set, \
    config_merge, config_delete, config_log, config_diff, config_blame, config_undo, \
    config_schema_set/secrets, template_servers, cluster_diff, cluster_apply, or team for all but \
    config_diff; for a group's paths: owner; for the path app: cluster_export; or the jobs \
    of plug-ins";

/// What `team` stands for. It is written out, so that a later release adds nothing to a permit.
const TEAM: [&str; 11] = [
    "config_get",
    "config_set",
    "config_merge",
    "config_delete",
    "config_log",
    "config_blame",
    "config_undo",
    config_path_permits::MARK_SECRETS,
    config_path_permits::SERVERS,
    "cluster_diff",
    "cluster_apply",
];

fn parse_may(given: &[String]) -> Vec<String> {
    let mut may = Vec::new();
    for name in selector::split_selectors(given) {
        for name in if name == "team" { &TEAM[..] } else { std::slice::from_ref(&name) } {
            if !may.iter().any(|known| known == name) {
                may.push((*name).to_owned());
            }
        }
    }
    may
}

fn parse_plugin_permit(state: &State, params: &Params, permit: Permit) -> Result<Permit, RpcError> {
    let others = ["devices", "paths", "reveal", "uses", "bytes_max"];
    let is_given = |name: &&str| params.get(*name).is_some_and(|it| it != false);
    if let Some(name) = others.into_iter().find(is_given) {
        return Err(RpcError::invalid(name, "a permit for a plug-in's job does not have it"));
    }
    let find = |may: &String| Some(&find_plugin_job(&state.config, may)?.declaration);
    let jobs = permit.may.iter().map(find).collect::<Option<Vec<_>>>().ok_or_else(|| {
        RpcError::invalid(
            "may",
            "give only jobs of plug-ins, and issue another permit for the rest",
        )
    })?;
    let limits = Args::read(params).r#where.map(|it| plugin_permits::parse_limits(&jobs, it));
    Ok(Permit { devices: Vec::new(), r#where: limits.transpose()?.unwrap_or_default(), ..permit })
}

/// Validates the parameters of a permit that covers config paths instead of devices, and adds
/// `paths` and `reveal` to `permit`.
fn parse_path_permit(state: &State, params: &Params, permit: Permit) -> Result<Permit, RpcError> {
    let args = Args::read(params);
    if let Some(name) = args.devices.and(Some("devices")).or(args.uses.and(Some("uses"))) {
        return Err(RpcError::invalid(name, "a permit for `paths` does not have it"));
    }
    let jobs =
        [&config_path_permits::JOBS[..], &TEAM_JOBS, &DEFINITION_JOBS, &[leases::RIGHT, OWNER]]
            .concat();
    if permit.may.is_empty() || !permit.may.iter().all(|may| jobs.contains(&may.as_str())) {
        return Err(RpcError::invalid("may", format!("give some of {}", jobs.join(", "))));
    }
    let since = [(leases::RIGHT, feature_level::LEASES), (OWNER, feature_level::OWNERS)];
    if since.into_iter().any(|(may, level)| permit.allows(may) && state.feature_level < level) {
        return Err(RpcError::not_in_this_version("may"));
    }
    if permit.allows(OWNER) && permit.group().and_then(|it| team_id(&state.config, it)).is_none() {
        return Err(RpcError::invalid(
            "to",
            "`owner` is for a group that is not built in: give group:NAME",
        ));
    }
    let bytes_max =
        permit.bytes_max.or(permit.allows(OWNER).then_some(config_path_permits::SHARE_BYTES));
    let reveal = args.reveal;
    if reveal && !permit.allows("config_get") {
        return Err(RpcError::invalid("reveal", "it needs config_get in `may`"));
    }
    let parse = |text: &String| {
        let path = ConfigPath::parse(text).ok().filter(|path| path.section() == "app")?;
        Some(path.as_str().to_owned())
    };
    let given = args.paths.unwrap_or_default().to_vec();
    let paths = given.iter().map(parse).collect::<Option<Vec<_>>>().filter(|all| !all.is_empty());
    let paths = paths.ok_or_else(|| RpcError::invalid("paths", "give paths such as app/web"))?;
    paths.iter().try_for_each(|path| wildcards::refuse(&state.config, "paths", path))?;
    let has_all = paths.iter().any(|path| path == "app");
    if permit.allows("cluster_export") && !has_all {
        let why = "cluster_export shows the whole definition, so give `paths: [app]`";
        return Err(RpcError::invalid("paths", why));
    }
    Ok(Permit { devices: Vec::new(), paths, reveal, bytes_max, ..permit })
}

fn parse_permit(state: &State, caller: Caller<'_>, params: &Params) -> Result<Permit, RpcError> {
    let permit = parse_fields(state, caller, params)?;
    let Some(team) = state.service_team(&permit.to) else { return Ok(permit) };
    if !state.team_contains(team, &permit, caller.now) {
        let text = format!("one permit of the team {team} must contain that of its service user");
        return Err(RpcError::new(ErrorCode::Forbidden, text).field("may").hint(
            "give paths, jobs and --reveal that the team has, and neither owner nor --free",
        ));
    }
    match permit.paths.len() {
        ..=SERVICE_PATHS_MAX => Ok(permit),
        _ => Err(RpcError::invalid("paths", format!("give at most {SERVICE_PATHS_MAX}"))),
    }
}

fn parse_fields(state: &State, caller: Caller<'_>, params: &Params) -> Result<Permit, RpcError> {
    let args = Args::read(params);
    let permit = Permit {
        to: args.to.to_owned(),
        may: parse_may(&args.may.to_vec()),
        manages: args.to.starts_with("group:"),
        devices: shared_params::device_selectors(params),
        by: caller.user.to_owned(),
        expires_us: args.ttl_s.map(|seconds| seconds * 1_000_000),
        uses: args.uses,
        bytes_max: args.bytes_max,
        free: args.free,
        ..Permit::default()
    };
    if state.config.get_by_segments(&permit.holder_config_path()).is_none() {
        return Err(RpcError::invalid("to", "name a user, or group:g; see user_list, group_list"));
    }
    if permit.may.iter().any(|may| find_plugin_job(&state.config, may).is_some()) {
        return parse_plugin_permit(state, params, permit);
    }
    if args.r#where.is_some() {
        return Err(RpcError::invalid("where", "only a permit for a plug-in's job has it")
            .hint("name such a job in `may`; plugin_list shows them"));
    }
    if args.paths.is_some() {
        return parse_path_permit(state, params, permit);
    }
    if args.devices.is_none() {
        return Err(RpcError::invalid("devices", "give `devices` or `paths`")
            .hint("or name the job of an installed plug-in in `may`"));
    }
    if args.reveal {
        return Err(RpcError::invalid("reveal", "only a permit for `paths` has it"));
    }
    if permit.bytes_max.is_some() {
        return Err(RpcError::invalid("bytes_max", "only a permit for `paths` has it"));
    }
    if permit.may.iter().any(|may| DEFINITION_JOBS.contains(&may.as_str())) {
        return Err(RpcError::invalid("paths", "a permit for definitions needs `paths`"));
    }
    let registry = DeviceRegistry::from_config(&state.config);
    let is_known = |may: &String| match may.split_once('/') {
        Some(("device_power", to)) => ParsedDeviceAction::from_power_param(to).is_some(),
        Some(("device_reboot", _)) => may == MAINTENANCE_GRANT || may == NETWORK_GRANT,
        Some(("device_run", program)) => registry.find_runnable_program("may", program).is_ok(),
        _ => {
            ACTIONS_HELP.split([',', '[']).any(|job| job.trim() == may)
                && crate::find_job(may).is_some()
        }
    };
    if permit.may.is_empty() || !permit.may.iter().all(is_known) {
        return Err(RpcError::invalid("may", format!("give some of {ACTIONS_HELP}")));
    }
    shared_params::selected_devices(&registry, params)?;
    Ok(permit)
}

/// The memory that a permit's lists occupy in the replicated state, in bytes.
fn permit_memory_bytes(permit: &Permit) -> usize {
    permit
        .devices
        .iter()
        .chain(&permit.may)
        .chain(&permit.paths)
        .chain(permit.r#where.iter().flat_map(|(name, values)| values.iter().chain([name])))
        .map(|text| size_of::<String>() + text.len())
        .sum()
}

async fn permit_issue(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    let caller = run.caller_and_time();
    let mut permit = parse_permit(&state, caller, run.params())?;
    // Each team has its own count, so that none can use up the cluster's.
    let team = state.service_team(&permit.to);
    let valid = || {
        let all = state.permits.issued.values();
        all.filter(|one| one.is_valid(caller.now) && state.service_team(&one.to) == team)
    };
    let most = if team.is_some() { SERVICE_PERMITS_MAX } else { PERMITS_MAX };
    if valid().count() >= most {
        return Err(JobError::Declined(format!("there are {most} permits; revoke some")));
    }
    if team.is_some() {
        run.depend_on(&tiebeam_core::config::path::path(&["users", &permit.to]));
    }
    if valid().chain([&permit]).map(permit_memory_bytes).sum::<usize>() > PERMITS_BYTES_MAX {
        return Err(JobError::Declined(format!(
            "all permits together may list {PERMITS_BYTES_MAX} bytes of `devices` and `may`; name \
             a group or a range, or revoke some"
        )));
    }
    permit.until =
        permit.expires_us.map(|us| Time(run.clock().now().0.saturating_add_unsigned(us)));
    permit.created = Some(run.clock().now());
    if permit.free {
        run.warn(crate::shared::free_permits::describe(&permit));
    }
    let id = state.permits.last + 1;
    let output = permit_to_json((&id, &permit));
    run.add_state_write(PlannedStateWrite::Permit { id, permit: Box::new(permit) });
    Ok(output)
}
