//! Admission of a job call: validation, idempotency, and the choice between running the job in a
//! single log entry and queueing it for its locks.
//!
//! The checks run in this order: validation of kwargs and parameters, authorization, and
//! idempotency. The caller of this module supplies everything that is secret or random: the nonce,
//! the salted hashes of secrets, and the encrypted parameters.

use crate::fault_injection::{FaultInjector, InjectableExecutorFault, NoFaults};
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::apply_effects::ApplyResult;
use tiebeam_core::config::general_settings;
use tiebeam_core::job::call_validation::{self, CallOptions};
use tiebeam_core::job::declaration::{Declaration, ExecutionMode, Params, Redaction};
use tiebeam_core::job::deferred::{self, StartWindow};
use tiebeam_core::job::idempotency_keys::KeyLookup;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::job::submission_options::ChangeControl;
use tiebeam_core::raft_proposal::{
    JobFunctionResult, JobIdempotencyKey, JobSubmission, RequiredJobRights, SingleEntryJobProposal,
};
use tiebeam_core::{State, feature_level};
use tiebeam_proto::limits::{REFUSED_PARAMETER_BYTES_MAX, REPLANS_MAX};
use tiebeam_proto::record::{JobRecord, Mode, RequestFacts, Stages};
use tiebeam_proto::{ErrorCode, Kind, Outcome, RpcError, canonical, time::Time};

#[derive(Clone, Debug, PartialEq)]
pub enum JobCallAdmissionError {
    /// The call's kwargs or parameters are invalid.
    Malformed(RpcError),
    /// The caller is not authorized, for this reason.
    Denied(String),
}

/// A job call that passed validation and authorization.
#[derive(Clone)]
pub struct AdmittedJobCall<F = NoFaults> {
    /// The job's declaration.
    pub declaration: &'static Declaration,
    /// The validated parameters.
    pub params: Params,
    pub kwargs: CallOptions,
    pub user: String,
    pub request: Arc<RequestFacts>,
    /// A random value from which salts are derived. The job's record stores a salted hash in place
    /// of each secret.
    pub nonce: String,
    /// The time of admission.
    pub submitted: Time,
    pub needs: Arc<RequiredJobRights>,
    pub locks: Arc<[PathLock]>,
    pub controls: ChangeControl,
    /// The parameters that the record withholds, whatever the declaration says.
    pub withheld: Vec<String>,
    /// The digest of the call, to detect a reused request id.
    call_digest: String,
    faults: F,
}

/// The calling user, and the request metadata, nonce and time that the daemon supplies for a job
/// call.
#[derive(Clone, Debug)]
pub struct JobCallContext {
    pub user: String,
    pub request: Arc<RequestFacts>,
    /// A nonce that no other call has.
    pub nonce: String,
    /// The wall-clock time at which the call was submitted.
    pub submitted: Time,
}

/// Validates and authorizes a call. `needs` returns the rights that the job requires with these
/// parameters. `digest` hashes the call, and must not reveal any password in it.
///
/// # Errors
/// [`JobCallAdmissionError`].
pub fn admit_job_call<F: FaultInjector>(
    state: &State,
    declaration: &'static Declaration,
    caller: JobCallContext,
    kwargs: CallOptions,
    needs: impl FnOnce(&Declaration, &Params) -> RequiredJobRights,
    digest: impl Fn(&Value) -> String,
    faults: F,
) -> Result<AdmittedJobCall<F>, JobCallAdmissionError> {
    call_validation::check_options_fit_job(declaration, &kwargs)
        .map_err(JobCallAdmissionError::Malformed)?;
    let params = call_validation::check_params(declaration, &kwargs.params)
        .map_err(JobCallAdmissionError::Malformed)?;
    let needs = needs(declaration, &params);
    let JobCallContext { user, request, nonce, submitted } = caller;
    state
        .authorize(&user, &needs)
        .map_err(|denied| JobCallAdmissionError::Denied(denied.to_string()))?;
    let request = match &kwargs.request_id {
        None => request,
        id => Arc::new(RequestFacts { request_id: id.clone(), ..(*request).clone() }),
    };
    let is_read_only = kwargs.dry_run && !may_await_schema(state, declaration, &params);
    let locks = if is_read_only { Vec::new() } else { declaration.required_locks(state, &params) };
    let needs = Arc::new(needs);
    let locks = locks.into();
    let call_digest = match kwargs.request_id {
        None => String::new(),
        Some(_) if faults.should_skip_step(InjectableExecutorFault::DigestCall) => String::new(),
        Some(_) => {
            let call = [json!(declaration.name), json!(params), json!(kwargs.dry_run)];
            let options = [
                kwargs.not_before.map(|time| json!(time)),
                kwargs.plan.as_ref().map(|id| json!({"plan": id})),
                kwargs.confirm_within_s.map(|seconds| json!(seconds)),
            ];
            digest(&call.into_iter().chain(options.into_iter().flatten()).collect())
        }
    };
    let saves_plan = kwargs.dry_run && declaration.kind != Kind::Read;
    let controls = ChangeControl {
        call_digest: (saves_plan || kwargs.plan.is_some())
            .then(|| digest(&json!([declaration.name, params, kwargs.confirm_within_s]))),
        confirm_within_s: kwargs.confirm_within_s,
        plugin: declaration.plugin.map(|job| job.plugin.clone()),
        ..ChangeControl::default()
    };
    Ok(AdmittedJobCall {
        declaration,
        params,
        kwargs,
        user,
        request,
        nonce,
        submitted,
        needs,
        locks,
        controls,
        withheld: Vec::new(),
        call_digest,
        faults,
    })
}

/// Whether an unfinished job may mark a value of this call as secret. A dry run must not overtake
/// that job, because its recorded diff would have the value in clear.
fn may_await_schema(state: &State, declaration: &Declaration, params: &Params) -> bool {
    let hidden = [declaration.extra_secrets, declaration.suspect_params];
    declaration.kind == Kind::Modify
        && state.has_lock_conflict(&[PathLock::read("schemas")])
        && hidden.iter().any(|names| !names(state, params).is_empty())
}

/// A refused change keeps only the size and digest of a large parameter. Otherwise a client that
/// retries it would push the real changes out of the history.
fn without_large_values(params: &Params) -> Arc<Params> {
    let shortened = params.iter().map(|(name, value)| {
        let bytes = canonical::to_vec(value).len();
        let summary =
            || json!({"bytes": bytes, "sha256": canonical::hex(&canonical::digest(value))});
        (name.clone(), if bytes > REFUSED_PARAMETER_BYTES_MAX { summary() } else { value.clone() })
    });
    Arc::new(shortened.collect())
}

impl<F: FaultInjector> AdmittedJobCall<F> {
    /// The idempotency key, with the digest of the job's name and parameters.
    pub fn idempotency_key(&self) -> Option<JobIdempotencyKey> {
        let key = self.kwargs.request_id.clone()?;
        if self.faults.should_skip_step(InjectableExecutorFault::SendRequestId) {
            return None;
        }
        Some(JobIdempotencyKey { key, digest: self.call_digest.clone() })
    }

    /// The id of the job that an earlier identical call started.
    pub fn existing_job_id(&self, state: &State) -> Option<String> {
        match state.requests.look_up(&self.user, &self.idempotency_key()?) {
            KeyLookup::Same(id) => Some(id),
            _ => None,
        }
    }

    /// The job's parameters as shown in its history record, with secrets redacted. `commit`
    /// computes the salted hash that replaces a secret parameter's value.
    ///
    /// # Errors
    /// Returns the error of `commit`.
    pub fn redacted_params<E>(
        &self,
        state: &State,
        commit: impl Fn(&str, &[u8]) -> Result<String, E>,
    ) -> Result<Params, E> {
        let mut concealed = (self.declaration.extra_secrets)(state, &self.params);
        if concealed.is_empty() {
            concealed = (self.declaration.suspect_params)(state, &self.params);
        }
        let mut redacted = Params::new();
        for (name, value) in &self.params {
            let param = self.declaration.find_param(name);
            let value = match param.map_or(Redaction::Open, |param| param.secrecy) {
                _ if self.withheld.contains(name) => json!({"secret": "withheld"}),
                Redaction::Open if !concealed.contains(&name.as_str()) => value.clone(),
                Redaction::Password => json!({"secret": "withheld"}),
                Redaction::Open | Redaction::Secret => {
                    json!({"secret": commit(name, &canonical::to_vec(value))?})
                }
            };
            redacted.insert(name.clone(), value);
        }
        Ok(redacted)
    }

    /// Builds the submission for this master and term. `inputs` are the encrypted parameters of a
    /// queued job.
    pub fn build_submission(
        &self,
        state: &State,
        (master, term): (u32, u64),
        redacted: Params,
        inputs: Option<String>,
    ) -> JobSubmission {
        let declaration = self.declaration;
        let default_s = || general_settings::integer_setting(&state.config, "jobs", "deadline_s");
        let declared_s = declaration.declared_deadline_s(state, &self.params);
        let deadline_s = self.kwargs.deadline_s.or(declared_s).unwrap_or_else(default_s);
        JobSubmission {
            name: Arc::from(declaration.name),
            kind: declaration.kind,
            user: Arc::from(self.user.as_str()),
            credential_revision: state.user_entry_revision(&self.user).unwrap_or(0),
            reason: self.kwargs.reason.clone(),
            mode: self.mode(),
            parameters: Arc::new(redacted),
            // A pruned record keeps its hash. Without a random part, somebody could recover a short
            // record by hashing guesses until one matches.
            nonce: Some(self.nonce.clone()),
            inputs,
            request: self.request.clone(),
            request_key: self.idempotency_key(),
            needs: self.needs.clone(),
            locks: self.locks.clone(),
            master,
            term,
            deadline_us: deadline_s.saturating_mul(1_000_000),
            submitted: self.submitted,
            start: self.build_start_window(state, deadline_s),
            controls: (self.controls != ChangeControl::default())
                .then(|| Arc::new(self.controls.clone())),
        }
    }

    fn mode(&self) -> Mode {
        match self.controls.scheduled {
            Some(_) => Mode::Scheduled,
            None if self.kwargs.dry_run => Mode::DryRun,
            None => Mode::Immediate,
        }
    }

    fn build_start_window(&self, state: &State, deadline_s: u64) -> Option<StartWindow> {
        let CallOptions { not_before, start_within_s, .. } = self.kwargs;
        let is_patient = self.declaration.is_patient;
        let counts_wait = self.kwargs.deadline_s.is_some() && not_before.is_none() && !is_patient;
        let lasts_us = deadline_s.saturating_mul(1_000_000);
        let given_s = start_within_s.or(not_before.map(|_| deferred::START_WINDOW_S));
        let within_us = match given_s {
            Some(seconds) if counts_wait => lasts_us.min(seconds * 1_000_000),
            Some(seconds) => seconds * 1_000_000,
            None if is_patient => deferred::QUEUE_WAIT_MAX_US,
            None if counts_wait
                || self.declaration.execution == ExecutionMode::Once
                || state.feature_level < feature_level::QUEUES =>
            {
                return None;
            }
            None => lasts_us,
        };
        let credential_revision = given_s.and(state.user_entry_revision(&self.user));
        Some(StartWindow {
            not_before,
            within_us,
            lasts_us,
            is_patient,
            credential_revision,
            counts_wait,
        })
    }

    /// Builds the single log entry that holds a job's submission and result. `scheduled` and
    /// `finished` are the wall-clock times at which the job function started and returned.
    pub fn build_single_entry_job(
        &self,
        mut submission: JobSubmission,
        mut plan: JobFunctionResult,
        (scheduled, finished): (Time, Time),
    ) -> SingleEntryJobProposal {
        if plan.outcome != Outcome::Ok && self.declaration.takes_configuration {
            submission.parameters = without_large_values(&submission.parameters);
        }
        if self.faults.should_skip_step(InjectableExecutorFault::SendReads) {
            plan.reads.clear();
        }
        let times = Stages {
            submitted: Some(self.submitted),
            scheduled: Some(scheduled),
            executed: Some(scheduled),
            finished: Some(finished),
            committed: None,
        };
        SingleEntryJobProposal { submission, plan, times }
    }

    /// The lock with which this call can try to be an overwrite. It lies below the call's path, so
    /// it conflicts with the same locks as that path, but not with those of other overwrites.
    ///
    /// A permit's size limit, a plan and a confirmation all depend on the old value.
    pub fn overwrite_lock(&self, state: &State) -> Option<Arc<[PathLock]>> {
        let [lock] = &*self.locks else { return None };
        let mut permits = self.needs.scope.iter().flat_map(|scope| &scope.permits);
        let has_size_limit =
            |id| state.permits.issued.get(id).is_some_and(|it| it.bytes_max.is_some());
        let is_plain = self.controls == ChangeControl::default()
            && self.kwargs.base_revision.is_none()
            && !permits.any(has_size_limit);
        (is_plain && (self.declaration.may_overwrite)(state, &self.params))
            .then(|| [PathLock::write(format!("{}/{}", lock.path, self.nonce))].into())
    }

    /// Whether the job can run in a single log entry, once it has its locks from the
    /// [`crate::lock_queue`].
    pub fn fits_single_entry(&self, state: &State) -> bool {
        self.declaration.execution == ExecutionMode::Once
            && self.kwargs.not_before.is_none()
            && !state.has_lock_conflict(&self.locks)
    }
}

/// A job that was accepted and assigned an id.
#[derive(Clone, Debug, PartialEq)]
pub struct AcceptedJob {
    pub id: String,
    /// The job's record, if the job has already ended.
    pub record: Option<Arc<JobRecord>>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum JobSubmitOutcome {
    /// The job was accepted and has an id.
    Started(AcceptedJob),
    /// A configuration path that the job function read has changed since the read.
    Stale,
    /// The call was refused, and no job was created.
    Refused(RpcError),
}

/// Converts the result of applying a job submission into the outcome for the caller.
pub fn to_submit_outcome(answer: ApplyResult) -> JobSubmitOutcome {
    match answer {
        ApplyResult::Job { id, record } => JobSubmitOutcome::Started(AcceptedJob { id, record }),
        ApplyResult::Existing { id } => JobSubmitOutcome::Started(AcceptedJob { id, record: None }),
        ApplyResult::Stale => JobSubmitOutcome::Stale,
        ApplyResult::Refused(error) => JobSubmitOutcome::Refused(error),
        ApplyResult::Done | ApplyResult::Cancel(_) | ApplyResult::Lease(_) => {
            let text = "the log gave an answer that does not fit";
            JobSubmitOutcome::Refused(RpcError::new(ErrorCode::Internal, text))
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobConflictRetryDecision {
    /// Run the job function again, against the newest replicated state.
    Replan,
    /// Discard the job function's result and queue the job for its locks. Either another job took
    /// the locks first, or every attempt conflicted with a concurrent change.
    Queue,
}

/// Counts how often a job was run again because a concurrent change invalidated its result. This
/// applies to jobs that run without queueing and are stored as one raft log entry.
#[derive(Clone, Copy, Debug, Default)]
pub struct JobReplanCounter(u32);

impl JobReplanCounter {
    /// Returns a result with the outcome `conflict` if the job has used up its retries; `None` if
    /// the job function may run.
    pub fn replans_exhausted_result(&self, revision: u64) -> Option<JobFunctionResult> {
        (self.0 >= REPLANS_MAX).then(|| {
            let why =
                format!("what the job looked at changed {REPLANS_MAX} times while it was planned");
            JobFunctionResult::unsuccessful(revision, Outcome::Conflict, why)
        })
    }

    /// Decides how to retry a job whose result conflicted with a concurrent change. `newest` is the
    /// current replicated state.
    pub fn decide_retry_after_conflict(
        &mut self,
        newest: &State,
        locks: &[PathLock],
    ) -> JobConflictRetryDecision {
        if self.0 >= REPLANS_MAX || newest.has_lock_conflict(locks) {
            return JobConflictRetryDecision::Queue;
        }
        self.0 += 1;
        JobConflictRetryDecision::Replan
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeatedly_stale_job_ends_as_a_conflict() {
        let state = State::default();
        let mut attempts = JobReplanCounter::default();
        for _ in 0..REPLANS_MAX {
            assert!(attempts.replans_exhausted_result(1).is_none());
            assert_eq!(
                attempts.decide_retry_after_conflict(&state, &[]),
                JobConflictRetryDecision::Replan
            );
        }
        let plan = attempts.replans_exhausted_result(1).unwrap();
        assert_eq!(plan.outcome, Outcome::Conflict);
        assert_eq!(
            attempts.decide_retry_after_conflict(&state, &[]),
            JobConflictRetryDecision::Queue
        );
    }

    #[test]
    fn unexpected_apply_result_is_an_error() {
        let existing = ApplyResult::Existing { id: "11.4".to_owned() };
        let started = AcceptedJob { id: "11.4".to_owned(), record: None };
        assert_eq!(to_submit_outcome(existing), JobSubmitOutcome::Started(started));
        assert_eq!(to_submit_outcome(ApplyResult::Stale), JobSubmitOutcome::Stale);
        assert!(matches!(to_submit_outcome(ApplyResult::Done), JobSubmitOutcome::Refused(_)));
    }
}
