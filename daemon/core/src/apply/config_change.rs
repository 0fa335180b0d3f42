//! Applies the configuration change that a job has planned. The job's reads are checked for
//! staleness, and its writes become the next config revision.

use crate::access::api_tokens::{ApiToken, ApiTokens};
use crate::access::permits::Permits;
use crate::access::second_factor::SecondFactor;
use crate::access::user_name_reuse::AccountDiff;
use crate::bucket_files::{self, BucketFileChange};
use crate::config::path::{ConfigPath, without_descendants};
use crate::config::tree::ConfigTree;
use crate::config::validation::{Phase, Violation};
use crate::job::live::parse_job_id;
use crate::membership::JoinToken;
use crate::node_anomaly_notices::NodeClockSkewStatus;
use crate::raft_proposal::{ConfigReadSetEntry, PlannedStateWrite};
use crate::replicated_state::{State, UserPasswordCredential};
use crate::rollouts::Retraction;
use crate::saved_plans::PlanMark;
use crate::{config, feature_level};
use imbl::OrdMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use tiebeam_proto::record::{Change, ChangeOp};

/// The changes that a job's proposed writes would make, before they are committed to the replicated
/// state.
pub(crate) struct StagedStateChanges {
    pub config: ConfigTree,
    pub credentials: OrdMap<Arc<str>, UserPasswordCredential>,
    pub changes: Vec<Change>,
    pub released: Vec<u64>,
    pub join_tokens: OrdMap<Arc<str>, JoinToken>,
    pub clocks: OrdMap<u32, NodeClockSkewStatus>,
    pub permits: Permits,
    pub api_tokens: ApiTokens,
    pub accounts: AccountDiff,
    /// The id of the job whose unconfirmed change is confirmed or reverted.
    pub resolved: Option<String>,
    pub plan_mark: Option<(String, PlanMark)>,
    pub file_change: Option<BucketFileChange>,
    pub retractions: OrdMap<String, Vec<Retraction>>,
}

impl StagedStateChanges {
    /// Whether the writes change the configuration, and so create a revision.
    pub(crate) fn creates_config_revision(&self) -> bool {
        !self.changes.is_empty()
    }
}

impl State {
    /// Whether every configuration path that the job read is still unchanged.
    pub fn are_config_reads_current(&self, reads: &[ConfigReadSetEntry]) -> bool {
        reads.iter().all(|read| {
            if let Some(condition) = &read.only {
                return condition.holds_in(&self.config);
            }
            // A job can read only valid paths, so parsing should not fail. If it does, treat the
            // read as outdated, which is the safe answer.
            ConfigPath::parse(&read.path)
                .is_ok_and(|path| self.config.revision_at(&path) == read.seen)
        })
    }

    /// Applies a job's proposed writes to a copy of the newest configuration, and validates the
    /// copy as the next revision. The replicated state is not changed.
    pub(crate) fn stage_and_validate_writes(
        &self,
        writes: &[PlannedStateWrite],
        phase: Phase,
    ) -> Result<StagedStateChanges, Violation> {
        let mut pending = self.new_staged_changes(self.config.clone());
        let mut touched = BTreeSet::new();
        for write in writes {
            self.stage_one_write(write, self.revision + 1, &mut pending, &mut touched)?;
        }
        self.check_net_size(&pending.config, writes).map_err(|error| Violation {
            at: touched.first().map(ConfigPath::to_string).unwrap_or_default(),
            why: error.to_string(),
        })?;
        self.diff_and_validate(&mut pending, touched, phase)?;
        Ok(pending)
    }

    /// Validates a configuration that differs from the current configuration only at these paths.
    pub(crate) fn validate_changed_paths(
        &self,
        config: &ConfigTree,
        paths: &[ConfigPath],
    ) -> Result<(), Violation> {
        let touched = paths.iter().map(|path| topmost_changed_path(&self.config, path)).collect();
        self.diff_and_validate(&mut self.new_staged_changes(config.clone()), touched, Phase::Plan)
    }

    fn new_staged_changes(&self, config: ConfigTree) -> StagedStateChanges {
        StagedStateChanges {
            config,
            credentials: self.credentials.clone(),
            changes: Vec::new(),
            released: Vec::new(),
            join_tokens: self.join_tokens.clone(),
            clocks: self.clocks.clone(),
            permits: self.permits.clone(),
            api_tokens: self.api_tokens.clone(),
            accounts: AccountDiff::default(),
            resolved: None,
            plan_mark: None,
            file_change: None,
            retractions: self.retractions.clone(),
        }
    }

    /// Computes the diff at the written paths, drops the data of deleted accounts, and validates
    /// the result against the schema.
    fn diff_and_validate(
        &self,
        pending: &mut StagedStateChanges,
        mut touched: BTreeSet<ConfigPath>,
        phase: Phase,
    ) -> Result<(), Violation> {
        // The loop below skips only paths that directly follow their ancestor, but `a-b` sorts
        // between `a` and `a/x`. Entries of earlier levels list the change of `a/x` twice, and must
        // replay to the same records.
        if self.feature_level >= feature_level::CHECKPOINTS {
            touched = without_descendants(&touched);
        }
        let mut covered: Option<ConfigPath> = None;
        for path in touched {
            if covered.as_ref().is_some_and(|above| above.covers(&path)) {
                continue;
            }
            pending.changes.extend(config::diff::diff_trees(&self.config, &pending.config, &path));
            covered = Some(path);
        }
        if self.feature_level < feature_level::NUMBER_TYPES {
            pending.changes.retain(|it| !tiebeam_proto::whole_floats::changes_only_type(it));
        }
        drop_orphan_credentials(pending);
        if self.feature_level >= feature_level::ACCOUNTS {
            purge_deleted_accounts(self, pending);
        }
        if pending.changes.iter().any(|change| change.path.starts_with(bucket_files::SECTION)) {
            self.check_removed_buckets_are_empty(&pending.config, pending.file_change.as_ref())
                .map_err(|why| Violation { at: bucket_files::SECTION.to_owned(), why })?;
        }
        self.check_lock_prefixes(&pending.config)?;
        config::validation::validate_config(
            &pending.config,
            &pending.changes,
            &pending.credentials,
            self.feature_level,
            phase,
        )
    }

    fn stage_one_write(
        &self,
        write: &PlannedStateWrite,
        revision: u64,
        pending: &mut StagedStateChanges,
        touched: &mut BTreeSet<ConfigPath>,
    ) -> Result<(), Violation> {
        let refused = |at: &str, why: String| Violation { at: at.to_owned(), why };
        let parsed = |text: &str| ConfigPath::parse(text).map_err(|e| refused(text, e.to_string()));
        match write {
            PlannedStateWrite::Set { path, value } => {
                let at = parsed(path)?;
                let grown = self.with_value_within_size_limit(&pending.config, &at, value);
                pending.config = grown.map_err(|error| refused(path, error.to_string()))?;
                touched.insert(topmost_changed_path(&self.config, &at));
            }
            PlannedStateWrite::Remove { path } => {
                let at = parsed(path)?;
                let rest = pending.config.without_path(&at, revision);
                pending.config = rest.map_err(|error| refused(path, error.to_string()))?;
                touched.insert(at);
            }
            PlannedStateWrite::Credential { user, hash, one_time } => {
                pending.set_password(user, self.new_credential(hash.clone(), one_time.clone()));
            }
            PlannedStateWrite::Factor { user, sealed } => pending.set_factor(user, sealed.clone()),
            PlannedStateWrite::CredentialRemove { user } => {
                drop(pending.credentials.remove(&**user))
            }
            PlannedStateWrite::JoinToken { id, token } => self.add_join_token(pending, id, token),
            PlannedStateWrite::JoinTokenUsed { id, key_hash } => {
                self.use_join_token(pending, id, key_hash).map_err(|why| refused("", why))?;
            }
            PlannedStateWrite::LockRelease { job } => {
                pending.released.push(self.sequence_in_doubt(job).map_err(|why| refused("", why))?);
            }
            PlannedStateWrite::ClockAccept { node, .. } if !self.members.contains_key(node) => {
                return Err(refused("", format!("node {node} is no member of the cluster")));
            }
            PlannedStateWrite::ClockAccept { node, off_us } => {
                pending.clocks.entry(*node).or_default().accepted_us = Some(*off_us);
            }
            PlannedStateWrite::Permit { id, permit } => {
                pending.permits.issue(*id, permit, self.clock_us).map_err(|it| refused("", it))?;
            }
            PlannedStateWrite::PermitRevoke { id } => drop(pending.permits.issued.remove(id)),
            PlannedStateWrite::PermitTakeOver { id, by } => pending.permits.set_issuer(*id, by),
            PlannedStateWrite::CancelTokenJobs { .. } | PlannedStateWrite::Shown { .. } => {}
            PlannedStateWrite::ForgetSecrets { .. } | PlannedStateWrite::UseUndoReserve => {}
            PlannedStateWrite::BreakSessions { .. } => {}
            PlannedStateWrite::ApiToken { id, token } => self.add_api_token(pending, id, token),
            PlannedStateWrite::ApiTokenRevoke { id } => drop(pending.api_tokens.remove(&**id)),
            PlannedStateWrite::ResolveUnconfirmed { job } => pending.resolved = Some(job.clone()),
            PlannedStateWrite::Approve { plan, by } => {
                pending.plan_mark = self.stage_plan_mark(plan, PlanMark::Approval(by.clone()))?;
            }
            PlannedStateWrite::MarkPlan { plan, mark } => {
                pending.plan_mark = self.stage_plan_mark(plan, mark.clone())?;
            }
            PlannedStateWrite::File { change } => self.stage_bucket_file_change(change, pending)?,
            PlannedStateWrite::Retract { template, retraction } => {
                let retraction = Retraction { revision, ..*retraction.clone() };
                pending.retractions.entry(template.clone()).or_default().push(retraction);
            }
            PlannedStateWrite::DropRetractions { template: it } => {
                drop(pending.retractions.remove(it))
            }
        }
        Ok(())
    }

    fn sequence_in_doubt(&self, job: &str) -> Result<u64, String> {
        let found = self.doubts.iter().find(|(_, doubt)| doubt.job == job);
        found.map(|(sequence, _)| *sequence).ok_or_else(|| format!("{job} holds no locks in doubt"))
    }

    /// Builds a user's credential from a password hash. `one_time` holds the hash of a one-time
    /// secret and its lifetime in microseconds, which is converted to expiry times here.
    fn new_credential(
        &self,
        hash: Option<String>,
        one_time: Option<(String, u64)>,
    ) -> UserPasswordCredential {
        let one_time_until =
            one_time.as_ref().and_then(|(_, lasts)| self.wall_clock_expiry(*lasts));
        let one_time = one_time.map(|(hash, lasts)| (hash, self.clock_us.saturating_add(lasts)));
        UserPasswordCredential { hash, one_time, one_time_until, factor: None }
    }

    fn add_join_token(&self, pending: &mut StagedStateChanges, id: &str, token: &JoinToken) {
        let expires_us = self.clock_us.saturating_add(token.expires_us);
        let until = self.wall_clock_expiry(token.expires_us);
        pending.join_tokens.insert(Arc::from(id), JoinToken { expires_us, until, ..token.clone() });
    }

    fn add_api_token(&self, pending: &mut StagedStateChanges, id: &str, token: &ApiToken) {
        let expires_us = token.expires_us.map(|lasts| self.clock_us.saturating_add(lasts));
        pending.api_tokens.insert(Arc::from(id), ApiToken { expires_us, ..token.clone() });
    }

    fn stage_bucket_file_change(
        &self,
        change: &BucketFileChange,
        pending: &mut StagedStateChanges,
    ) -> Result<(), Violation> {
        if let BucketFileChange::Put { path, content } = change {
            self.check_bucket_upload(path, content.bytes)
                .map_err(|why| Violation { at: path.clone(), why: why.to_string() })?;
        }
        pending.file_change = Some(change.clone());
        Ok(())
    }

    fn use_join_token(
        &self,
        pending: &mut StagedStateChanges,
        id: &str,
        key_hash: &str,
    ) -> Result<(), String> {
        let fits = |token: &&mut JoinToken| {
            token.used_by.as_ref().is_none_or(|user| user == key_hash)
                && token.is_valid(self.last_entry_time())
        };
        let token = pending.join_tokens.get_mut(id).filter(fits);
        token.ok_or("the join token was used or has expired")?.used_by = Some(key_hash.to_owned());
        Ok(())
    }

    /// Commits evaluated writes to State. Returns the new revision, if there is one.
    pub(crate) fn commit_writes(&mut self, pending: &StagedStateChanges) -> Option<u64> {
        for sequence in &pending.released {
            let doubt = self.doubts.remove(sequence).expect("it was there when it was tried");
            self.locks_held.release(&doubt.locks);
        }
        if let Some((_, sequence)) = pending.resolved.as_deref().and_then(parse_job_id) {
            self.unconfirmed.remove(&sequence);
        }
        if let Some((plan, mark)) = &pending.plan_mark {
            self.mark_plan(plan, mark);
        }
        self.credentials = pending.credentials.clone();
        self.join_tokens = pending.join_tokens.clone();
        self.clocks = pending.clocks.clone();
        self.permits = pending.permits.clone();
        let has_new_tokens = self.api_tokens.len() < pending.api_tokens.len();
        self.set_api_tokens(pending.api_tokens.clone());
        if has_new_tokens {
            self.prune_api_tokens();
        }
        let drops_retractions = pending.retractions.len() < self.retractions.len();
        self.retractions = pending.retractions.clone();
        if drops_retractions {
            self.prune_rollouts();
        }
        if !pending.creates_config_revision() {
            self.prune_permits();
            return None;
        }
        self.revision += 1;
        let before = std::mem::replace(&mut self.config, pending.config.clone());
        self.apply_account_changes(&pending.accounts);
        let touches =
            |section| pending.changes.iter().any(|change| change.path.starts_with(section));
        if touches("users") || touches("groups") {
            self.prune_permits();
            self.prune_api_tokens();
            self.renew_deferred_jobs(&before);
        }
        if touches(crate::templates::SECTION) || touches("nodes") {
            self.prune_rollouts();
        }
        if touches("devices") {
            self.prune_past_device_actions();
        }
        if touches(crate::schedules::SECTION) {
            self.reset_changed_schedule_cursors(&before);
        }
        Some(self.revision)
    }
}

/// The topmost path that changes when `at` is set. If the write creates missing parent maps, this
/// is the highest of them. The diff is recorded at this path, so that undoing the change also
/// removes those maps.
fn topmost_changed_path(config: &ConfigTree, at: &ConfigPath) -> ConfigPath {
    let mut top = ConfigPath::root();
    let mut node = Some(config.root());
    for name in at.segments() {
        let Some(map) = node.and_then(|node| node.as_map()) else { break };
        (top, node) = (top.child(&name), map.get(&name));
    }
    top
}

impl StagedStateChanges {
    /// The user keeps a second factor. Whoever has guessed its codes knew only the old password.
    fn set_password(&mut self, user: &str, mut credential: UserPasswordCredential) {
        credential.factor = self.credentials.remove(user).and_then(|old| old.factor);
        credential.factor.iter_mut().for_each(SecondFactor::end_pause);
        self.credentials.insert(Arc::from(user), credential);
    }

    fn set_factor(&mut self, user: &str, sealed: Option<String>) {
        self.credentials.entry(Arc::from(user)).or_default().factor = sealed.map(SecondFactor::new);
    }
}

/// Drops the credentials, join tokens, API tokens and permits of deleted users. A user also counts
/// as deleted if the name remains but its user id changes, as can happen in a rollback.
fn purge_deleted_accounts(before: &State, pending: &mut StagedStateChanges) {
    let touches_users =
        |change: &Change| change.path.is_empty() || change.path.starts_with("users");
    if !pending.changes.iter().any(touches_users) {
        return;
    }
    pending.accounts = AccountDiff::from_config_diff(&before.config, &pending.config);
    for user in &pending.accounts.ended {
        pending.credentials.remove(user);
        let tokens = pending.join_tokens.clone().into_iter();
        pending.join_tokens = tokens.filter(|(_, token)| *token.issuer != **user).collect();
        let tokens = pending.api_tokens.clone().into_iter();
        pending.api_tokens = tokens.filter(|(_, token)| *token.user != **user).collect();
        pending.permits.issued.retain(|permit| {
            *permit.to != **user && !(*permit.by == **user && before.depends_on_issuer(permit))
        });
    }
}

/// Drops the credentials of removed users, whichever job removed them. A user restored by a
/// rollback therefore has no password.
fn drop_orphan_credentials(pending: &mut StagedStateChanges) {
    let touches_users = |change: &Change| {
        change.op != ChangeOp::Add && (change.path.is_empty() || change.path.starts_with("users"))
    };
    if !pending.changes.iter().any(touches_users) {
        return;
    }
    let exists =
        |user: &str| State::user_path(user).is_some_and(|path| pending.config.get(&path).is_some());
    let gone: Vec<_> = pending.credentials.keys().filter(|user| !exists(user)).cloned().collect();
    for user in gone {
        pending.credentials.remove(&user);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;
    use serde_json::json;
    use tiebeam_proto::time::Time;

    #[test]
    fn undoing_a_change_restores_the_tree() {
        let state = fixture::single_node_state();
        let set = |path: &str| PlannedStateWrite::Set { path: path.to_owned(), value: json!(1) };
        for paths in [&["app/a"][..], &["app/a/b/c"], &["app/a/b", "app/a/c/d"]] {
            let writes: Vec<PlannedStateWrite> = paths.iter().map(|path| set(path)).collect();
            let tried = state.stage_and_validate_writes(&writes, Phase::Apply).unwrap();
            let back =
                config::diff::config_before_changes(&tried.config, &tried.changes, 3).unwrap();
            assert_eq!(back.hash(), state.config.hash(), "{paths:?}: {:?}", tried.changes);
            assert_eq!(tried.changes[0].path, "app/a");
        }
    }

    #[test]
    fn a_change_is_listed_once_when_a_sibling_sorts_between_a_path_and_its_child() {
        let set = |path: &str, value| PlannedStateWrite::Set { path: path.to_owned(), value };
        let mut state = fixture::single_node_state();
        let first =
            state.stage_and_validate_writes(&[set("app/a/x", json!(1))], Phase::Apply).unwrap();
        state.commit_writes(&first);
        let writes = [set("app/a", json!({})), set("app/a-b", json!(2)), set("app/a/x", json!(3))];
        for (level, expected) in [
            (feature_level::CHECKPOINTS - 1, &["app/a/x", "app/a-b", "app/a/x"][..]),
            (feature_level::CHECKPOINTS, &["app/a/x", "app/a-b"]),
        ] {
            state.feature_level = level;
            let changes = state.stage_and_validate_writes(&writes, Phase::Apply).unwrap().changes;
            assert_eq!(Vec::from_iter(changes.iter().map(|change| &change.path)), expected);
        }
    }

    #[test]
    fn a_join_token_is_for_one_node() {
        let mut state = fixture::single_node_state();
        let token = JoinToken {
            hash: "aa".into(),
            issuer: "admin".into(),
            expires_us: 100,
            ..JoinToken::default()
        };
        state.clock_us = 7;
        let write = PlannedStateWrite::JoinToken { id: "t".into(), token };
        let tried = state.stage_and_validate_writes(&[write], Phase::Apply).unwrap();
        assert!(state.commit_writes(&tried).is_none(), "a token makes no revision");
        assert_eq!(state.join_tokens["t"].expires_us, 107);
        let used =
            |key: &str| PlannedStateWrite::JoinTokenUsed { id: "t".into(), key_hash: key.into() };
        let tried = state.stage_and_validate_writes(&[used("n12")], Phase::Apply).unwrap();
        state.commit_writes(&tried);
        assert!(
            state.stage_and_validate_writes(&[used("n12")], Phase::Apply).is_ok(),
            "its answer may have been lost"
        );
        assert!(state.stage_and_validate_writes(&[used("n13")], Phase::Apply).is_err());
        let after_a_shutdown = State { wall: Time(state.wall.0 + 100), ..state.clone() };
        assert!(after_a_shutdown.stage_and_validate_writes(&[used("n12")], Phase::Apply).is_err());
        state.clock_us = 107;
        assert!(state.stage_and_validate_writes(&[used("n12")], Phase::Apply).is_err());
    }
}
