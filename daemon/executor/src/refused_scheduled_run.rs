//! Builds the submission of a schedule's run that the master could not admit.
//!
//! Such a run still gets a job, so that the history says why nothing happened at that time.

use crate::job_call_admission::JobCallContext;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::job::deferred::StartWindow;
use tiebeam_core::job::submission_options::ChangeControl;
use tiebeam_core::raft_proposal::JobSubmission;
use tiebeam_core::schedules::{CronRunTrigger, REASON_PREFIX};
use tiebeam_proto::record::Mode;

/// Builds the submission of a scheduled run that failed admission, so that the history records the
/// refusal. The parameters are omitted, because they were not validated and may hold a secret.
pub fn submission_for_refused_run(
    state: &State,
    declaration: &Declaration,
    caller: JobCallContext,
    (master, term): (u32, u64),
    run: CronRunTrigger,
) -> JobSubmission {
    let start = StartWindow {
        counts_wait: false,
        not_before: Some(run.due),
        within_us: 0,
        lasts_us: 0,
        is_patient: false,
        credential_revision: None,
    };
    JobSubmission {
        name: declaration.name.into(),
        kind: declaration.kind,
        credential_revision: state.user_entry_revision(&caller.user).unwrap_or(0),
        user: caller.user.into(),
        reason: Some(format!("{REASON_PREFIX}{}", run.schedule)),
        mode: Mode::Scheduled,
        parameters: Arc::default(),
        nonce: Some(caller.nonce),
        inputs: None,
        request: caller.request,
        request_key: None,
        needs: Arc::default(),
        locks: Arc::default(),
        master,
        term,
        deadline_us: 0,
        submitted: caller.submitted,
        start: Some(start),
        controls: Some(Arc::new(ChangeControl {
            scheduled: Some(run),
            ..ChangeControl::default()
        })),
    }
}
