//! The context of a job function: its parameters, a transaction on the configuration, and the
//! [`JobEnvironment`].

use super::environment::{
    ChildJobRequest, Clock, Cluster, CommandRequest, Devices, History, JobEnvironment, Secrets,
};
use super::error::JobError;
use crate::reader::JobHistoryReader;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use tiebeam_core::access::user_name_reuse::Visibility;
use tiebeam_core::config::schema_index::{PathSchema, overlapping_schemas};
use tiebeam_core::config::transaction::Transaction;
use tiebeam_core::feature_level::CAUSES;
use tiebeam_core::job::declaration::{Caller, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::membership::MemberChange;
use tiebeam_core::raft_proposal::{JobFunctionResult, JobOutputSecretRef, PlannedStateWrite};
use tiebeam_core::unconfirmed_changes::{IRREVERSIBLE_KEY, find_irreversible_effect};
use tiebeam_core::{ConfigPath, ConfigTree, State, config};
use tiebeam_proto::Outcome;
use tiebeam_proto::record::{Change, CommandRecord};

/// The context of one execution of a job function. A clone is another handle to the same execution.
#[derive(Clone)]
pub struct Run {
    shared: Arc<Shared>,
    /// Whether the caller has logged in with an API token.
    pub has_api_token: bool,
    /// Whether the caller has a second factor, and its session's last code is not fresh.
    pub has_stale_code: bool,
    /// Whether this is a dry run that leaves no record.
    pub is_unrecorded: bool,
    /// Whether this is a child job or a controller's job, which carry out what was decided before.
    pub is_follow_up: bool,
    pub exemption: Option<tiebeam_history::cause::Exemption>,
    /// The reason that the call has given.
    pub reason: Option<Arc<str>>,
}

struct Shared {
    caller: String,
    params: Params,
    draft: Mutex<Transaction>,
    /// The keys of the commands that this run has requested.
    requested: Mutex<BTreeSet<String>>,
    environment: Arc<dyn JobEnvironment>,
}

impl Run {
    /// Creates the context for a job that `caller` submitted. The job reads from the replicated
    /// state `base`.
    pub fn new(
        caller: String,
        params: Params,
        base: Arc<State>,
        environment: Arc<dyn JobEnvironment>,
    ) -> Run {
        let draft = Mutex::new(Transaction::new(base));
        let requested = Mutex::default();
        Run {
            has_api_token: false,
            has_stale_code: false,
            is_unrecorded: false,
            is_follow_up: false,
            exemption: None,
            reason: None,
            shared: Arc::new(Shared { caller, params, draft, requested, environment }),
        }
    }

    /// A run with a transaction of its own, so that a job can call another job's function. Nothing
    /// of it is committed.
    pub(crate) fn fork(&self, caller: &str, params: Params, base: State) -> Run {
        Run::new(caller.to_owned(), params, Arc::new(base), self.shared.environment.clone())
    }

    /// Empties the transaction of a fork.
    pub(crate) fn take_writes_and_warnings(&self) -> (Vec<PlannedStateWrite>, Vec<String>) {
        let plan = self.shared.draft.lock().take().into_ok_plan(None);
        (plan.writes, plan.warnings)
    }

    /// `is_wanted` must not call this run.
    pub(crate) fn has_write(&self, is_wanted: impl Fn(&PlannedStateWrite) -> bool) -> bool {
        self.shared.draft.lock().writes().iter().any(is_wanted)
    }

    pub(crate) fn issued_permits(&self) -> Vec<tiebeam_core::access::permits::Permit> {
        let permit = |write: &PlannedStateWrite| match write {
            PlannedStateWrite::Permit { permit, .. } => Some((**permit).clone()),
            _ => None,
        };
        self.shared.draft.lock().writes().iter().filter_map(permit).collect()
    }

    /// See [`Transaction::use_undo_reserve`].
    pub(crate) fn use_undo_reserve(&self) {
        self.shared.draft.lock().use_undo_reserve();
    }

    /// See [`Transaction::check_size`].
    pub(super) fn size_verdict(&self) -> Result<(), tiebeam_core::config::tree::TreeError> {
        self.shared.draft.lock().check_size()
    }

    /// See [`Transaction::diff_output`].
    pub(crate) fn diff_output(&self) -> Value {
        self.shared.draft.lock().diff_output()
    }

    /// Checks the writes so far, as the end of a job does.
    pub(crate) fn validate_writes(&self) -> Result<(), JobError> {
        Ok(self.shared.draft.lock().validate_writes()?)
    }

    /// The user who started the job.
    pub fn caller(&self) -> &str {
        &self.shared.caller
    }

    /// The caller together with the current time, for permission checks.
    pub fn caller_and_time(&self) -> Caller<'_> {
        Caller { user: self.caller(), now: self.environment().clock().now_for_expiry_checks() }
    }

    /// The caller's visibility rights, which determine the jobs that the caller may see.
    pub fn caller_job_visibility(&self) -> Visibility {
        Visibility::new(
            &self.state(),
            self.caller(),
            self.environment().history().account_first_job_sequence(self.caller()),
        )
    }

    /// Runs a job function that scans the history, on a thread where it may block.
    pub fn run_history_scan(
        self,
        scan: impl FnOnce(&Run, &dyn JobHistoryReader) -> Result<Value, JobError> + Send + 'static,
    ) -> BoxFuture<'static, Result<Value, JobError>> {
        let environment = self.shared.environment.clone();
        Box::pin(async move {
            environment.history().read_history(Box::new(move |it| scan(&self, it))).await
        })
    }

    /// Whether this is a dry run of an act, which is a job that acts on nodes or devices.
    pub fn is_action_dry_run(&self) -> bool {
        self.environment().own_job().is_some_and(|job| job.record.is_preview())
    }

    /// The job's id. The id is empty for a short job, which is submitted and finished in a single
    /// raft log entry.
    pub fn job_id(&self) -> String {
        self.environment().own_job().map(|job| job.record.job.to_string()).unwrap_or_default()
    }

    /// The error with which the job ends, if it is cancelled or past its deadline.
    pub fn stop_reason(&self) -> Option<JobError> {
        JobError::from_cancel_or_deadline(
            &*self.environment().own_job()?,
            self.environment().clock().cluster_time_us(),
        )
    }

    /// Reports that `done` of `count` items are finished.
    pub fn report_progress(&self, done: usize, count: usize, text: &str) {
        self.environment()
            .report_progress(u8::try_from(done * 100 / count.max(1)).unwrap_or(100), text);
    }

    /// Waits for one more lock, which the job then holds until its end.
    pub async fn acquire_lock(&self, lock: PathLock) -> Result<(), JobError> {
        while self.environment().own_job().is_some_and(|job| !job.locks.contains(&lock)) {
            self.ensure_not_stopped()?;
            match self
                .environment()
                .latest_state()
                .locks_held
                .conflicts_with_any(std::slice::from_ref(&lock))
            {
                true => self.environment().clock().sleep(50).await,
                false => self.environment().try_acquire_lock(lock.clone()).await?,
            }
        }
        Ok(())
    }

    /// Runs a child job. If the child does not succeed, the parent job is declined.
    pub async fn run_child_job_or_decline(&self, child: ChildJobRequest) -> Result<(), JobError> {
        let record = self.environment().run_child(child).await?;
        let why = || JobError::Declined(record.result.result_desc.clone().unwrap_or_default());
        (record.outcome == Some(Outcome::Ok)).then_some(()).ok_or_else(why)
    }

    /// The parameters, checked against the declaration.
    pub fn params(&self) -> &Params {
        &self.shared.params
    }

    /// The interface to everything outside the job.
    pub fn environment(&self) -> &dyn JobEnvironment {
        &*self.shared.environment
    }

    /// Wall clock and cluster time.
    pub fn clock(&self) -> &dyn Clock {
        self.environment().clock()
    }

    /// Hashing, encryption and certificates.
    pub fn secrets(&self) -> &dyn Secrets {
        self.environment().secrets()
    }

    /// Access to archived jobs and old config revisions.
    pub fn history(&self) -> &dyn History {
        self.environment().history()
    }

    /// Access to the cluster's nodes and their status, as seen from the master.
    pub fn cluster(&self) -> &dyn Cluster {
        self.environment().cluster()
    }

    /// The interface for requests to the nodes' device probe processes and firmware image stores.
    pub fn probe_and_image_access(&self) -> &dyn Devices {
        self.environment().devices()
    }

    /// The id of the master, which is the node that runs the job function.
    pub fn master_node_id(&self) -> u32 {
        let (node, _) = self.cluster().master_and_term();
        node
    }

    /// The current raft term. A job function must stop sending requests once the term in which it
    /// started has ended.
    pub fn raft_term(&self) -> u64 {
        let (_, term) = self.cluster().master_and_term();
        term
    }

    /// Returns the error with which the job ends, if it is cancelled or past its deadline.
    pub(crate) fn ensure_not_stopped(&self) -> Result<(), JobError> {
        match self.stop_reason() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// The replicated state from which this job function started. Reads through this state are not
    /// added to the read set, so a job that writes must read through [`Run::get_config`].
    pub fn state(&self) -> Arc<State> {
        self.shared.draft.lock().base_state().clone()
    }

    /// Returns the config value at a path, with secrets replaced by their hashes. Adds the path to
    /// the read set.
    pub fn get_config(&self, path: &ConfigPath) -> Option<Value> {
        self.shared.draft.lock().get(path)
    }

    /// Whether a path exists. Adds the path to the read set.
    pub fn has_config_path(&self, path: &ConfigPath) -> bool {
        self.shared.draft.lock().has_path(path)
    }

    /// Returns the revision of the last change at or below a path. Adds the path to the read set.
    #[must_use = "to guard against a concurrent change, call `depend_on`"]
    pub fn last_change_revision(&self, path: &ConfigPath) -> Option<u64> {
        self.shared.draft.lock().revision_at(path)
    }

    /// Makes the job run again if anything at or below the path changes before it is committed.
    pub fn depend_on(&self, path: &ConfigPath) {
        self.shared.draft.lock().revision_at(path);
    }

    /// Makes the job run again if a schema at, above or below the path changes.
    pub(crate) fn depend_on_schemas(&self, path: &ConfigPath) {
        self.shared.draft.lock().depend_on_schemas(path);
    }

    /// See [`Transaction::depend_on_room`].
    pub(crate) fn depend_on_room(
        &self,
        paths: &std::collections::BTreeSet<ConfigPath>,
        room: usize,
    ) {
        self.shared.draft.lock().depend_on_room(paths, room);
    }

    /// The configuration including this job's uncommitted changes, with secrets encrypted. Does not
    /// add to the read set.
    pub fn config(&self) -> ConfigTree {
        self.shared.draft.lock().config().clone()
    }

    /// The schemas of [`Run::config`] at, above or below a path.
    pub(crate) fn schemas(&self, path: &ConfigPath) -> Vec<PathSchema> {
        overlapping_schemas(&self.config(), path)
    }

    /// Puts a value into the configuration.
    pub fn set_config(&self, path: &ConfigPath, value: Value) -> Result<(), JobError> {
        // No old tree with that key could be rebuilt, so every undo and diff would fail.
        if path.segments().any(|name| name == config::tree::SEALED) {
            return Err(config::tree::TreeError::Reserved(path.clone()).into());
        }
        Ok(self.shared.draft.lock().set(path, value)?)
    }

    /// See [`Transaction::set_number_types`].
    pub(crate) fn set_number_types(
        &self,
        path: &ConfigPath,
        value: &Value,
    ) -> Result<(), JobError> {
        Ok(self.shared.draft.lock().set_number_types(path, value)?)
    }

    /// Encrypts a secret and stores it in the configuration. An unchanged secret is not encrypted
    /// again, because the new ciphertext would differ and create a config revision.
    pub fn set_secret(&self, path: &ConfigPath, value: &Value) -> Result<(), JobError> {
        let stored = self.state().config.get(path).map(|node| node.to_sealed_value());
        let is_same = |stored: &Value| {
            config::tree::sealed_ciphertext(stored)
                .is_some_and(|text| self.environment().secrets().is_ciphertext_of(text, value))
        };
        // Without a record, "unchanged" would let a caller test guesses unseen.
        if !self.is_unrecorded
            && let Some(stored) = stored.filter(is_same)
        {
            self.depend_on(path);
            return self.set_config(path, stored);
        }
        self.set_secret_even_if_unchanged(path, value)
    }

    /// Like [`Run::set_secret`], but creates a revision even if the value is unchanged.
    pub fn set_secret_even_if_unchanged(
        &self,
        path: &ConfigPath,
        value: &Value,
    ) -> Result<(), JobError> {
        self.set_config(path, self.seal(path, value)?)
    }

    /// The stored form of a secret for this path.
    pub(crate) fn seal(&self, path: &ConfigPath, value: &Value) -> Result<Value, JobError> {
        let sealed = self.environment().secrets().seal(path, value)?;
        Ok(config::tree::encode_sealed_secret(&sealed.text, &sealed.digest))
    }

    /// Removes a path from the configuration.
    pub fn remove_config(&self, path: &ConfigPath) -> Result<(), JobError> {
        Ok(self.shared.draft.lock().remove(path)?)
    }

    /// Adds a write to the part of the replicated state that is outside the configuration tree.
    pub fn add_state_write(&self, write: PlannedStateWrite) {
        self.shared.draft.lock().add_state_write(write);
    }

    /// Adds a membership change, which is committed together with the job's writes. A job can make
    /// only one membership change.
    pub fn plan_membership_change(&self, change: MemberChange) {
        self.shared.draft.lock().set_membership_change(change);
    }

    /// Adds a warning to the result.
    pub fn warn(&self, text: impl Into<String>) {
        self.shared.draft.lock().add_warning(text);
    }

    /// Like [`Run::warn`], for a check that a job repeats.
    pub fn warn_once(&self, text: String) {
        self.shared.draft.lock().add_new_warning(text);
    }

    /// The diff of this run's changes so far.
    pub fn config_changes(&self) -> Vec<Change> {
        self.shared.draft.lock().changes()
    }

    /// As [`Run::config_changes`], with the changes outside the configuration that a plan shows.
    pub(crate) fn shown_changes(&self) -> Vec<Change> {
        self.shared.draft.lock().shown_changes()
    }

    /// Generates a secret for the caller, such as a new user's one-time secret, and returns its
    /// hash for storage. `purpose` and `subject`, such as `user_init` and the user's name, are
    /// inputs to the derivation of the secret. The job's output gets a placeholder under `field`,
    /// which is replaced by the secret only in the response to the caller.
    pub fn derive_output_secret(&self, field: &str, purpose: &str, subject: &str) -> String {
        self.register_derived_secret(field, purpose, subject, None)
    }

    /// Works like `derive_output_secret`, but the caller receives the secret inside a longer
    /// string, such as a token. `form` is that string, with `{}` in place of the secret.
    pub fn derive_formatted_output_secret(
        &self,
        field: &str,
        purpose: &str,
        subject: &str,
        form: &str,
    ) -> String {
        self.register_derived_secret(field, purpose, subject, Some(form.to_owned()))
    }

    fn register_derived_secret(
        &self,
        field: &str,
        purpose: &str,
        subject: &str,
        form: Option<String>,
    ) -> String {
        let derived = self.environment().secrets().derive(purpose, subject);
        self.shared.draft.lock().add_derived_secret(JobOutputSecretRef {
            field: field.to_owned(),
            purpose: purpose.to_owned(),
            subject: subject.to_owned(),
            nonce: derived.nonce,
            form,
        });
        derived.hash
    }

    /// Runs a command on a node and waits until it finishes. The call itself notes the key, because
    /// a caller may drop the future without polling it.
    pub fn run_command(
        &self,
        request: CommandRequest,
    ) -> BoxFuture<'static, Result<CommandRecord, JobError>> {
        self.shared.requested.lock().insert(request.key.clone());
        let environment = self.shared.environment.clone();
        Box::pin(async move { environment.commands().run_command(request).await })
    }

    /// Returns the value that an earlier execution of this job stored under `key`. If there is
    /// none, runs `decide` and stores its result.
    pub async fn memoize_across_reruns<T: serde::Serialize + serde::de::DeserializeOwned>(
        &self,
        key: &str,
        decide: impl Future<Output = Result<T, JobError>>,
    ) -> Result<T, JobError> {
        let value = match self.environment().recorded_value(key) {
            Some(value) => value,
            None => {
                let value = json!(decide.await?);
                self.environment().record_value(key, value).await?
            }
        };
        let unreadable = |_| JobError::Failed(format!("what is recorded as {key} cannot be read"));
        serde_json::from_value(value).map_err(unreadable)
    }

    /// Checks that this execution of the job function requested every command that its earlier
    /// executions started. A missing command means that the job's code has changed between
    /// executions, so the result would not describe what ran on the nodes.
    fn check_all_commands_replayed(&self) -> Result<(), JobError> {
        match self
            .shared
            .environment
            .commands()
            .find_command_missed_by_replay(&self.shared.requested.lock())
        {
            None => Ok(()),
            Some(key) => Err(JobError::Indeterminate(format!(
                "the job's code changed: it does not ask any more for {key}, which was recorded"
            ))),
        }
    }

    /// Converts the job's pending changes and its result into a `Plan` that can be committed. With
    /// `dry_run`, the plan contains the diff but no writes.
    pub fn into_plan(self, result: Result<Value, JobError>, dry_run: bool) -> JobFunctionResult {
        let ended = result.as_ref().map_or_else(JobError::outcome, |_| Outcome::Ok);
        let result = match ended {
            Outcome::Ok | Outcome::Failed => self.check_all_commands_replayed().and(result),
            _ => result,
        };
        let draft = self.shared.draft.lock().take();
        let validated = result.and_then(|output| {
            draft.validate_writes()?;
            Ok(output)
        });
        match validated {
            Err(error) => {
                let output = error.partial_output().cloned().map(Arc::new);
                let has_causes = draft.base_state().feature_level >= CAUSES;
                JobFunctionResult {
                    output,
                    cause: error.cause().filter(|_| has_causes),
                    ..draft.into_failed_plan(error.outcome(), error.to_string())
                }
            }
            Ok(output) if dry_run && self.is_action_dry_run() && !output.is_null() => {
                JobFunctionResult { output: Some(Arc::new(output)), ..dry_run_plan(&draft) }
            }
            Ok(_) if dry_run => dry_run_plan(&draft),
            Ok(output) => draft.into_ok_plan((!output.is_null()).then_some(output)),
        }
    }
}

fn dry_run_plan(draft: &Transaction) -> JobFunctionResult {
    let changes = draft.changes();
    let mut plan = json!({
        "base_revision": draft.base_state().revision,
        "diff": draft.shown_changes(),
        "commands": [],
        "locks": [],
    });
    let readers =
        tiebeam_core::templates::templates_affected_by(&draft.base_state().config, &changes);
    if !readers.is_empty() {
        plan["templates"] = json!(readers);
    }
    let effect = |write| super::effects::of_write(draft.base_state(), write);
    let effects = Vec::from_iter(draft.writes().iter().filter_map(effect));
    if !effects.is_empty() {
        plan["effects"] = json!(effects);
    }
    let mut done = draft.clone().into_ok_plan(None);
    // A dry run has no locks, so a busy path would make it stale again and again. Its diff stays
    // true of `base_revision`, but a new schema could make a value in it secret.
    done.reads.retain(|read| read.path.starts_with("schemas"));
    if let Some(what) = find_irreversible_effect(&done.writes, &changes) {
        plan[IRREVERSIBLE_KEY] = json!(what);
    }
    JobFunctionResult {
        writes: Vec::new(),
        member: None,
        derived: Vec::new(),
        dry_run: Some(plan),
        ..done
    }
}
