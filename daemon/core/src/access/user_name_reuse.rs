//! Distinguishes user accounts from user names.
//!
//! A name can be reused after `user_delete`, and a configuration rollback can bring back an earlier
//! account of the same name. The account that then has the name inherits nothing from the former
//! one. An account is identified by the configuration revision that wrote its user id, because no
//! job changes that id afterwards.

use crate::config::tree::ConfigTree;
use crate::config::validation::BUILT_IN_GROUPS;
use crate::job::live::{Job, parse_job_id};
use crate::replicated_state::{AccessDenied, MatchedAccessRule, State};
use std::sync::Arc;
use tiebeam_proto::record::{JobRecord, Team};

/// A caller's identity, for deciding which jobs the caller may see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Visibility {
    /// The user's name.
    pub user: String,
    /// Whether the user sees the jobs of everybody.
    pub sees_all: bool,
    /// The sequence number at which this account's jobs begin. Earlier jobs under the same name
    /// belong to a former account.
    pub first_job: u64,
    /// The ids of the teams that the user is in now.
    pub teams: Vec<String>,
}

impl Visibility {
    /// Creates the identity of `user`, whose account's jobs begin at sequence number `first_job`.
    pub fn new(state: &State, user: &str, first_job: u64) -> Visibility {
        let teams = state.groups_of(user).filter_map(|group| team_id(&state.config, group));
        let (teams, sees_all) = (teams.collect(), state.can_see_all_jobs(user));
        Visibility { user: user.to_owned(), sees_all, first_job, teams }
    }

    /// Whether the job with this owner and id belongs to the viewer's account.
    pub fn owns_job(&self, owner: &str, job: &str) -> bool {
        owner == self.user && parse_job_id(job).is_some_and(|(_, number)| number >= self.first_job)
    }

    pub fn is_member_of(&self, team: Option<&Team>) -> bool {
        team.is_some_and(|team| self.teams.contains(&team.id))
    }

    /// Whether the viewer may cancel or confirm a colleague's job, or pause its schedule.
    pub fn manages(&self, team: Option<&Team>) -> bool {
        self.is_member_of(team.filter(|team| team.manages))
    }

    /// Whether the viewer may see a job. `team` is asked only if all else has failed, because it
    /// may have to read the job's record.
    pub fn can_see_job(&self, owner: &str, job: &str, team: impl FnOnce() -> Option<Team>) -> bool {
        self.sees_all
            || self.owns_job(owner, job)
            || !self.teams.is_empty() && self.is_member_of(team().as_ref())
    }

    pub fn can_see(&self, record: &JobRecord) -> bool {
        self.can_see_job(&record.user, &record.job, || record.team.clone())
    }
}

/// The `Team::id` of a group. A built-in group is no team.
pub fn team_id(config: &ConfigTree, group: &str) -> Option<String> {
    let is_built_in = BUILT_IN_GROUPS.iter().any(|(name, _)| *name == group);
    let id = config.get_by_segments(&["groups", group, "id"]).filter(|_| !is_built_in)?;
    Some(format!("{group}@{}", id.revision()))
}

/// The config revision that created the current account with this user name.
pub fn account_creation_revision(config: &ConfigTree, user: &str) -> Option<u64> {
    config.get_by_segments(&["users", user, "id"]).map(|id| id.revision())
}

/// The user names whose account is deleted or created by a configuration change. A name is in both
/// lists if the change replaces its account with another account of the same name.
#[derive(Debug, Default)]
pub(crate) struct AccountDiff {
    pub ended: Vec<Arc<str>>,
    pub begun: Vec<Arc<str>>,
}

impl AccountDiff {
    pub(crate) fn from_config_diff(old: &ConfigTree, new: &ConfigTree) -> AccountDiff {
        let mut changes = AccountDiff::default();
        for (name, before, after) in old.changed_children(new, &["users"]) {
            let before = before.as_ref().and_then(|user| user.leaf_child_value("id"));
            let after = after.as_ref().and_then(|user| user.leaf_child_value("id"));
            if before != after {
                changes.ended.extend(before.map(|_| name.clone()));
                changes.begun.extend(after.map(|_| name));
            }
        }
        changes
    }
}

impl State {
    /// Checks the rights of a live job's user again.
    pub fn reauthorize_job<'a>(&self, job: &'a Job) -> Result<MatchedAccessRule<'a>, AccessDenied> {
        if job.is_account_deleted {
            return Err(AccessDenied::NoSuchUser(job.record.user.to_string()));
        }
        self.authorize(&job.record.user, &job.needs)
    }

    /// Records the first job number of each new account, and sets `is_account_deleted` on the live
    /// jobs of deleted accounts.
    pub(crate) fn apply_account_changes(&mut self, AccountDiff { ended, begun }: &AccountDiff) {
        for user in ended {
            self.first_jobs.remove(user);
            self.leases.break_sessions_of(user);
        }
        for user in begun {
            self.first_jobs.insert(user.clone(), self.last_job + 1);
        }
        if ended.is_empty() {
            return;
        }
        let own = self.jobs.values().filter(|job| ended.contains(&job.record.user));
        for sequence in own.map(|job| job.sequence).collect::<Vec<_>>() {
            if let Some(job) = self.jobs.get_mut(&sequence) {
                Arc::make_mut(job).is_account_deleted = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::permits::Permit;
    use crate::config::validation::Phase;
    use crate::feature_level;
    use crate::fixture::{apply_next_entry, config_set_submission, single_node_state};
    use crate::initial_state::user_config_entry;
    use crate::membership::JoinToken;
    use crate::raft_proposal::{Body, JobSubmission, PlannedStateWrite};

    fn write(state: &mut State, writes: &[PlannedStateWrite]) {
        let tried = state.stage_and_validate_writes(writes, Phase::Apply).unwrap();
        state.commit_writes(&tried);
    }

    fn kim(id: i64) -> PlannedStateWrite {
        PlannedStateWrite::Set {
            path: "users/kim".into(),
            value: user_config_entry(id, "exaadm", &[]),
        }
    }

    /// Builds a state in which the user `kim` has a password, a permit, a join token and a waiting
    /// job.
    fn with_kim(feature_level: u32) -> State {
        let mut state = State { feature_level, ..single_node_state() };
        let permit = Permit { to: "kim".into(), by: "admin".into(), ..Permit::default() };
        let token = JoinToken { issuer: "kim".into(), expires_us: 1 << 40, ..JoinToken::default() };
        write(
            &mut state,
            &[
                kim(4001),
                PlannedStateWrite::Credential {
                    user: "kim".into(),
                    hash: Some("h".into()),
                    one_time: None,
                },
                PlannedStateWrite::Permit { id: 1, permit: Box::new(permit) },
                PlannedStateWrite::JoinToken { id: "t".into(), token },
            ],
        );
        let credential_revision = state.user_entry_revision("kim").unwrap();
        let call = JobSubmission {
            user: "kim".into(),
            credential_revision,
            ..config_set_submission(&state)
        };
        apply_next_entry(&mut state, Body::Submit(Box::new(call)));
        state
    }

    fn remaining(state: &State) -> [bool; 4] {
        [
            state.credentials.contains_key("kim"),
            state.permits.issued.contains_key(&1),
            state.join_tokens.contains_key("t"),
            state.reauthorize_job(&state.jobs[&1]).is_ok(),
        ]
    }

    #[test]
    fn a_new_account_inherits_nothing_from_its_namesake() {
        let mut recreated = with_kim(feature_level::ACCOUNTS);
        assert_eq!(remaining(&recreated), [true; 4]);
        write(&mut recreated, &[PlannedStateWrite::Remove { path: "users/kim".into() }]);
        write(&mut recreated, &[kim(4001)]);
        assert_eq!(remaining(&recreated), [false; 4]);
        assert_eq!(recreated.first_jobs["kim"], 2);

        let mut swapped = with_kim(feature_level::ACCOUNTS);
        write(&mut swapped, &[kim(4002)]);
        assert_eq!(remaining(&swapped), [false; 4]);
    }

    #[test]
    fn an_old_log_replays_as_it_did() {
        let mut swapped = with_kim(feature_level::MAKERS);
        write(&mut swapped, &[kim(4002)]);
        assert_eq!(remaining(&swapped), [true; 4]);
    }

    #[test]
    fn a_change_of_an_account_keeps_it() {
        let mut state = with_kim(feature_level::ACCOUNTS);
        let created = account_creation_revision(&state.config, "kim");
        write(
            &mut state,
            &[PlannedStateWrite::Set { path: "users/kim/group".into(), value: "root".into() }],
        );
        assert_eq!(remaining(&state), [true; 4]);
        assert_eq!(account_creation_revision(&state.config, "kim"), created);
    }

    #[test]
    fn a_viewer_owns_the_jobs_since_the_account_began() {
        let teams = vec!["shop@5".to_owned()];
        let kim = Visibility { user: "kim".into(), sees_all: false, first_job: 10, teams };
        let team = |id: &str| Some(Team { id: id.to_owned(), manages: false });
        assert!(kim.can_see_job("kim", "12.11", || None));
        assert!(!kim.can_see_job("kim", "13.9", || None));
        assert!(!kim.can_see_job("eve", "12.11", || team("shop@3")));
        assert!(kim.can_see_job("eve", "12.11", || team("shop@5")));
        assert!(!kim.manages(team("shop@5").as_ref()));
        let administrator = Visibility { sees_all: true, ..kim };
        assert!(administrator.can_see_job("kim", "13.9", || None));
        assert!(!administrator.owns_job("kim", "13.9"));
    }
}
