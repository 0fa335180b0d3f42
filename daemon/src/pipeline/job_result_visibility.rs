//! Decides what a caller may see of a job. Hides the jobs that the caller has no right to see, and
//! adds one-time secrets, such as join tokens, to the results of the caller's own jobs.

use crate::engine::record_lookup::HistoryUnreadableError;
use crate::engine::{Engine, login_validity};
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::access::user_name_reuse::Visibility;
use tiebeam_core::job::declaration::Caller;
use tiebeam_core::raft_proposal::JobOutputSecretRef;
use tiebeam_core::{State, job};
use tiebeam_jobs::Redactor;
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::{ErrorCode, ResultObject, RpcError};
use tiebeamd_front::service_trait::{AuthenticatedCaller, RpcCallContext, WebSocketLoginValidity};

/// The record of a job and whether it ended.
type ScannedHistoryRecord = Option<(Arc<JobRecord>, bool)>;

/// The record of a job that `user` may see, and whether it ended.
///
/// # Errors
/// `unknown_job_id` for both a hidden and a nonexistent job. A user who may see all jobs gets
/// `internal` if the record may be in a gap or a damaged part of the history.
pub fn visible_job_record(
    engine: &Arc<Engine>,
    user: &str,
    id: &str,
) -> Result<(Arc<JobRecord>, bool), RpcError> {
    let viewer = engine.job_visibility_for_user(user);
    let found = engine.job_record(id);
    if let Ok(Some((record, ended))) = &found
        && !viewer.can_see(record)
        && super::approval::may_decide(engine, user, record)
    {
        let mut shown = redactor_for(engine, user).shared_record(&viewer, record.clone());
        // An administrator's warnings may quote templates, which read other paths too.
        let warnings = &mut Arc::make_mut(&mut shown).result.result_warnings;
        if !warnings.is_empty() {
            *warnings = vec![format!(
                "the plan has {} warnings, which only its author and auditors see",
                warnings.len()
            )];
        }
        return Ok((shown, *ended));
    }
    let (record, ended) = hide_job_unless_visible(&viewer, id, found)?;
    Ok((redact_shared(engine, user, record), ended))
}

/// A record without the values that a colleague's job must not show to `user`.
pub fn redact_shared(engine: &Engine, user: &str, record: Arc<JobRecord>) -> Arc<JobRecord> {
    if record.team.is_none() {
        return record;
    }
    redactor_for(engine, user).shared_record(&engine.job_visibility_for_user(user), record)
}

pub fn redactor_for(engine: &Engine, user: &str) -> Redactor {
    Redactor::of(&engine.applied.state(), Caller { user, now: engine.now_for_expiry() })
}

/// Hides a looked-up job record if the viewer may not see it. A user who cannot see all jobs gets
/// the same error for hidden, missing and unreadable jobs, so that the three cases cannot be
/// distinguished.
fn hide_job_unless_visible(
    viewer: &Visibility,
    id: &str,
    found: Result<ScannedHistoryRecord, HistoryUnreadableError>,
) -> Result<(Arc<JobRecord>, bool), RpcError> {
    match found {
        Ok(Some((record, ended))) if viewer.can_see(&record) => Ok((record, ended)),
        Err(unreadable) if viewer.sees_all => {
            Err(RpcError::new(ErrorCode::Internal, unreadable.to_string()))
        }
        _ => Err(RpcError::unknown_job_id(id)),
    }
}

/// Builds the result of an ended job. The job's owner gets its one-time secrets, unless the call
/// came with an API token.
pub fn job_result_for_user(
    engine: &Engine,
    call: &RpcCallContext,
    record: &JobRecord,
) -> ResultObject {
    let mut result = job::live::result_object(record);
    if let Some(caller) = call.caller.as_ref().filter(|caller| !caller.has_api_token()) {
        add_one_time_secrets(engine, caller, record, &mut result);
    }
    result
}

/// Adds the job's one-time secrets to the result, if the caller owns the job. The secrets are not
/// stored anywhere, so they are derived again from the cluster key.
fn add_one_time_secrets(
    engine: &Engine,
    caller: &AuthenticatedCaller,
    record: &JobRecord,
    result: &mut ResultObject,
) {
    let state = engine.applied.state();
    let Some(Value::Object(output)) = &mut result.result_output else { return };
    let secrets = unexpired_secrets(&state, &record.job, engine.applied.cluster_time_us());
    if secrets.is_empty()
        || !engine.job_visibility_for_user(&caller.user).owns_job(&record.user, &record.job)
    {
        return;
    }
    // A wait for a job outlasts a rotation that revokes its login.
    if login_validity::login_status(engine, caller) == WebSocketLoginValidity::Revoked {
        result.result_warnings.push(format!(
            "this login was revoked, so it gets no one-time secret: log in again, and fetch the \
             result of job {}",
            record.job
        ));
        return;
    }
    let until =
        record.stages.finished.map(|end| end.0.saturating_add_unsigned(job::live::DERIVED_US));
    if until.is_some_and(|until| until < engine.now_for_expiry().wall.0) {
        return;
    }
    for secret in secrets {
        let derived = engine.keys.cluster.derive_one_time_secret(
            &secret.purpose,
            &secret.subject,
            &secret.nonce,
        );
        if let Ok(derived) = derived {
            output.insert(secret.field.clone(), json!(secret.render_secret(derived.expose())));
        }
    }
}

/// Returns the job's one-time secrets, such as join tokens, that have not expired at `clock_us`.
/// That time is on the clock that the raft log carries (cluster time). The caller supplies the
/// current value, because `state.clock_us` advances only when a log entry is applied.
fn unexpired_secrets<'a>(state: &'a State, id: &str, clock_us: u64) -> &'a [JobOutputSecretRef] {
    let derived =
        job::live::parse_job_id(id).and_then(|(_, sequence)| state.derived.get(&sequence));
    let derived = derived.filter(|(until, _)| clock_us <= *until);
    derived.map_or(&[][..], |(_, secrets)| secrets.as_slice())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_expires_while_the_cluster_is_idle() {
        let secret = JobOutputSecretRef {
            field: "token".into(),
            purpose: "join".into(),
            subject: "12".into(),
            nonce: "n".into(),
            form: None,
        };
        let mut state = State::default();
        state.derived.insert(7, (600, vec![secret.clone()]));
        // No entry has advanced State's clock.
        assert_eq!(state.clock_us, 0);
        assert_eq!(unexpired_secrets(&state, "11.7", 600), [secret]);
        assert!(unexpired_secrets(&state, "11.7", 601).is_empty());
        assert!(unexpired_secrets(&state, "11.8", 1).is_empty());
    }

    #[test]
    fn hidden_missing_and_unreadable_jobs_are_indistinguishable() {
        let state = tiebeam_core::fixture::single_node_state();
        let record = serde_json::from_value(tiebeamd_store::history::fixture::sample_job_record(3))
            .expect("a record");
        let record: Arc<JobRecord> = Arc::new(record);
        let lookup = |user: &str, found: Result<ScannedHistoryRecord, HistoryUnreadableError>| {
            hide_job_unless_visible(&Visibility::new(&state, user, 0), "11.7", found)
                .map(drop)
                .map_err(|error| error.code)
        };
        let hidden = || Ok(Some((record.clone(), true)));
        let unknown = Err(ErrorCode::UnknownJobId);
        assert_eq!(lookup("eve", hidden()), unknown);
        assert_eq!(lookup("eve", Ok(None)), unknown);
        assert_eq!(
            lookup("eve", Err(HistoryUnreadableError)),
            unknown,
            "it may be one that never was"
        );
        assert_eq!(
            lookup("admin", Err(HistoryUnreadableError)),
            Err(ErrorCode::Internal),
            "nothing is hidden"
        );
        assert_eq!(lookup("admin", Ok(None)), unknown);
        assert_eq!(lookup("admin", hidden()), Ok(()));
    }
}
