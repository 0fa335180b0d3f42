//! The config entry of a cron schedule, and the access rules for reading and changing it.

use crate::framework::params::params;
use crate::{JobError, Run};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tiebeam_core::access::user_name_reuse::account_creation_revision;
use tiebeam_core::config::path::path;

use tiebeam_core::job::declaration::Caller;
use tiebeam_core::job::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_core::job::deferred::START_WINDOW_S;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::schedules::SECTION;
use tiebeam_core::{ConfigPath, State, feature_level};
use tiebeam_proto::RpcError;
use tiebeam_proto::record::Team;

/// The key in a schedule's config entry under which the job's secret parameters are stored, as one
/// encrypted map.
pub(super) const SECRETS_KEY: &str = "secrets";

pub(super) const NAME: Param = Param::mandatory("name", ParamType::Line, "the schedule's name");

params! { struct Args<'a> {
    name: &'a str = NAME;
}}

/// The defaults for a job that changes a schedule.
pub(super) const MODIFY: Declaration = Declaration {
    group: "schedules",
    params: Args::PARAMS,
    everyone: true,
    examples: &[r#"{"name": "df"}"#],
    locks: |_, _| vec![PathLock::write(SECTION)],
    since_level: feature_level::CHANGE_CONTROL,
    ..Declaration::MODIFY
};

/// The defaults for a job that reads schedules.
pub(super) const READ: Declaration = Declaration {
    group: MODIFY.group,
    everyone: true,
    since_level: MODIFY.since_level,
    ..Declaration::READ
};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduleConfig {
    pub cron: String,
    pub zone: String,
    /// The name of the job to run.
    pub job: String,
    /// The job's parameters, with placeholders for secrets. They are stored as a JSON string,
    /// because parameters may contain map keys that are not valid in the config tree.
    pub params: String,
    /// The schedule's owner. Each scheduled job runs as this user.
    pub user: String,
    /// The config revision that created the owner's account. If that account is deleted and its
    /// name is reused, the new account has a different creation revision, and so does not inherit
    /// the schedule.
    pub account: u64,
    pub paused: bool,
    pub start_within_s: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_s: Option<u64>,
    /// The team that shared its runs when it was saved. It keeps the schedule if the owner leaves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<Team>,
}

impl ScheduleConfig {
    /// Creates an unpaused schedule that the job's caller owns, with the default start window and
    /// deadline.
    pub(crate) fn new_owned_by_caller(
        run: &Run,
        (cron, zone): (&str, &str),
        job: &str,
        params: &Params,
    ) -> Self {
        let schedule = ScheduleConfig {
            cron: cron.to_owned(),
            zone: zone.to_owned(),
            job: job.to_owned(),
            params: json!(params).to_string(),
            user: run.caller().to_owned(),
            account: account_creation_revision(&run.state().config, run.caller())
                .unwrap_or_default(),
            paused: false,
            start_within_s: START_WINDOW_S,
            deadline_s: None,
            team: None,
        };
        let team =
            schedule.team(run).filter(|_| run.state().feature_level >= feature_level::OWNERS);
        ScheduleConfig { team, ..schedule }
    }

    pub(crate) fn creates_credentials(&self) -> bool {
        crate::job_creates_credentials(&self.job, &self.params_without_secrets())
    }

    pub(crate) fn params_without_secrets(&self) -> Params {
        serde_json::from_str(&self.params).unwrap_or_default()
    }

    pub(super) fn owner_account_exists(&self, state: &State) -> bool {
        account_creation_revision(&state.config, &self.user) == Some(self.account)
    }

    pub(crate) fn is_owned_by(&self, state: &State, user: &str) -> bool {
        self.user == user && self.owner_account_exists(state)
    }

    /// The stored team, or else the one that would share a run of the schedule now.
    pub(super) fn team(&self, run: &Run) -> Option<Team> {
        if self.team.is_some() {
            return self.team.clone();
        }
        let state = run.state();
        let job = crate::find_available_job(&state, &self.job)
            .filter(|_| self.owner_account_exists(&state))?;
        let owner = Caller { user: &self.user, ..run.caller_and_time() };
        let params = self.params_without_secrets();
        let needs = crate::rights_with_permit_scope(&state, owner, &job.declaration, &params);
        crate::team_of(&state, owner, (&job.declaration, &params), &needs)
    }

    pub(super) fn is_visible_to_caller(&self, run: &Run) -> bool {
        let viewer = run.caller_job_visibility();
        viewer.sees_all
            || self.is_owned_by(&run.state(), run.caller())
            || !viewer.teams.is_empty() && viewer.is_member_of(self.team(run).as_ref())
    }

    /// Whether the user may change the schedule.
    pub(super) fn is_accessible_to(&self, state: &State, user: &str) -> bool {
        self.is_owned_by(state, user) || state.can_cancel_any_job(user)
    }
}

/// All schedules with their names, sorted by name.
pub(crate) fn all_schedules(state: &State) -> Vec<(String, ScheduleConfig)> {
    state.config.parse_children(&[SECTION]).collect()
}

/// Makes the caller the owner of the schedule at this path.
pub(crate) fn give_to_caller(run: &Run, at: &ConfigPath) -> Result<(), JobError> {
    let account = account_creation_revision(&run.state().config, run.caller());
    if run.config().get(&at.child("team")).is_some() {
        run.remove_config(&at.child("team"))?;
    }
    run.set_config(&at.child("user"), json!(run.caller()))?;
    run.set_config(&at.child("account"), json!(account.unwrap_or_default()))
}

pub(super) fn name_param(params: &Params) -> &str {
    Args::read(params).name
}

/// Returns the config path of the schedule in the parameter `name`. A schedule that the caller may
/// not see gives the same error as a missing one. Its team may only pause it.
pub(super) fn accessible_schedule_path(run: &Run, is_pause: bool) -> Result<ConfigPath, JobError> {
    let state = run.state();
    let name = name_param(run.params());
    let mut schedules = all_schedules(&state);
    schedules.retain(|(_, schedule)| schedule.is_visible_to_caller(run));
    let Some((_, schedule)) = schedules.iter().find(|(known, _)| known == name) else {
        let names = schedules.iter().map(|(name, _)| name.as_str());
        return Err(RpcError::no_such(NAME.name, "schedule", name, names).into());
    };
    let may_pause = || run.caller_job_visibility().manages(schedule.team(run).as_ref());
    if !(schedule.is_accessible_to(&state, run.caller()) || is_pause && may_pause()) {
        let user = &schedule.user;
        return Err(JobError::Declined(format!(
            "the schedule {name} belongs to {user}, so ask them or an administrator"
        )));
    }
    let at = path(&[SECTION, name]);
    run.depend_on(&at);
    Ok(at)
}
