//! Decides which team shares a job: the group through which its user has the right to it.

use tiebeam_core::access::user_name_reuse::team_id;
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_core::raft_proposal::RequiredJobRights;
use tiebeam_core::replicated_state::MatchedAccessRule;
use tiebeam_core::{State, feature_level};
use tiebeam_proto::record::Team;

/// One permit covers all that such a job shows, as it does for a job that declares its values. Any
/// other job may show what several permits cover.
const WITHIN_ONE_PERMIT: [&str; 8] = [
    "cluster_apply",
    "config_blame",
    "config_get",
    "config_log",
    "config_schema_set",
    "device_power",
    "device_reboot",
    "device_run",
];

pub fn team_of(
    state: &State,
    caller: Caller<'_>,
    (job, params): (&Declaration, &Params),
    needs: &RequiredJobRights,
) -> Option<Team> {
    let is_plugin_job = job.plugin.is_some();
    // Each path of a merged read may have its own permit.
    let is_merged_read = job.name == "config_get" && params.contains_key("paths");
    // An owner's list may show the things of several teams.
    let is_owners = super::owners::is_owners_job(job);
    if state.feature_level < feature_level::TEAMS
        || is_owners && job.kind == tiebeam_proto::Kind::Read
        || is_merged_read
        || needs.scope.is_none() && !is_plugin_job
        || state.may_issue_permits(caller.user)
        || !is_plugin_job
            && !is_owners
            && !matches!(state.authorize(caller.user, needs), Ok(MatchedAccessRule::Permit(_)))
    {
        return None;
    }
    let own = Vec::from_iter(state.valid_user_permits(caller.user, caller.now));
    let is_within_one =
        is_plugin_job || is_owners || job.values.is_some() || WITHIN_ONE_PERMIT.contains(&job.name);
    let covering = own.iter().filter(|(id, permit)| {
        needs.scope.as_ref().is_some_and(|scope| scope.permits.contains(id))
            && (is_within_one || own.iter().all(|(_, other)| other.to == permit.to))
    });
    let by_permit = covering.filter_map(|(_, permit)| {
        let id = team_id(&state.config, state.team_of_permit(permit)?)?;
        Some(Team { id, manages: permit.manages || permit.group().is_none() })
    });
    let groups = job.plugin.iter().flat_map(|plugin| &plugin.spec.groups);
    let by_group = groups
        .filter(|group| state.is_in_any_group(caller.user, &[group]))
        .filter_map(|group| Some(Team { id: team_id(&state.config, group)?, manages: false }));
    by_permit.chain(by_group).min_by_key(|team| !team.manages)
}
