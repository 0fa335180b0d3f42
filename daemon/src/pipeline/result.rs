//! Builds a caller's view of a job: the result object with the caller's own secrets. Jobs that the
//! caller may not see stay hidden.

use crate::engine::Engine;
use crate::engine::records::Unreadable;
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::account::Viewer;
use tiebeam_core::proposal::DerivedSecretRef;
use tiebeam_core::{State, job};
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::{ErrorCode, ResultObject, RpcError};

/// The record of a job and whether it ended.
type FoundRecord = Option<(Arc<JobRecord>, bool)>;

/// The record of a job that `user` may see, and whether it ended.
///
/// # Errors
/// `unknown_job_id`, the same for a job that is hidden and one that never was; `internal` for who
/// sees every job, if the history is not whole where the record would be.
pub fn visible(engine: &Engine, user: &str, id: &str) -> Result<(Arc<JobRecord>, bool), RpcError> {
    shown(&engine.viewer(user), id, engine.job(id))
}

/// Filters a lookup for `user`. A user who cannot see all jobs gets one response for hidden,
/// missing and unreadable jobs, so that none can be told apart.
fn shown(
    viewer: &Viewer,
    id: &str,
    found: Result<FoundRecord, Unreadable>,
) -> Result<(Arc<JobRecord>, bool), RpcError> {
    match found {
        Ok(Some((record, ended))) if viewer.sees(&record.user, &record.job) => Ok((record, ended)),
        Err(unreadable) if viewer.sees_all => {
            Err(RpcError::new(ErrorCode::Internal, unreadable.to_string()))
        }
        _ => Err(RpcError::unknown_job_id(id)),
    }
}

/// The result object of a record for `user`.
pub fn object(engine: &Engine, user: &str, record: &JobRecord, ended: bool) -> ResultObject {
    if !ended {
        return ResultObject::unfinished(&record.job);
    }
    let mut result = job::result_of(record);
    fill_in_secrets(engine, user, record, &mut result);
    result
}

/// Derives the secrets of a result again for the user whose job it was.
fn fill_in_secrets(engine: &Engine, user: &str, record: &JobRecord, result: &mut ResultObject) {
    let state = engine.applied.state();
    let Some(Value::Object(output)) = &mut result.result_output else { return };
    let secrets = shown_still(&state, &record.job, engine.applied.clock_us());
    if secrets.is_empty() || !engine.viewer(user).owns(&record.user, &record.job) {
        return;
    }
    let until = record.stages.finished.map(|end| end.0.saturating_add_unsigned(job::DERIVED_US));
    if until.is_some_and(|until| until < engine.expiry_clock().wall.0) {
        return;
    }
    for secret in secrets {
        let made = engine.keys.cluster.derive(&secret.purpose, &secret.subject, &secret.nonce);
        if let Ok(made) = made {
            output.insert(secret.field.clone(), json!(secret.shown(made.expose())));
        }
    }
}

/// The secrets that the result of this job shows at this cluster time. State's own clock stands
/// while nothing is entered, and would show them for as long.
fn shown_still<'a>(state: &'a State, id: &str, clock_us: u64) -> &'a [DerivedSecretRef] {
    let derived = job::parse_job_id(id).and_then(|(_, sequence)| state.derived.get(&sequence));
    let derived = derived.filter(|(until, _)| clock_us <= *until);
    derived.map_or(&[][..], |(_, secrets)| secrets.as_slice())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_shown_no_longer_because_the_cluster_is_idle() {
        let secret = DerivedSecretRef {
            field: "token".into(),
            purpose: "join".into(),
            subject: "12".into(),
            nonce: "n".into(),
            form: None,
        };
        let mut state = State::default();
        state.derived.insert(7, (600, vec![secret.clone()]));
        // No entry has moved State's clock on since.
        assert_eq!(state.clock_us, 0);
        assert_eq!(shown_still(&state, "11.7", 600), [secret]);
        assert!(shown_still(&state, "11.7", 601).is_empty());
        assert!(shown_still(&state, "11.8", 1).is_empty());
    }

    #[test]
    fn a_history_that_is_not_whole_tells_no_hidden_job_from_one_that_never_was() {
        let state = tiebeam_core::fixture::state();
        let record =
            serde_json::from_value(tiebeamd_store::history::fixture::job(3)).expect("a record");
        let record: Arc<JobRecord> = Arc::new(record);
        let told = |user: &str, found: Result<FoundRecord, Unreadable>| {
            shown(&Viewer::new(&state, user, 0), "11.7", found)
                .map(drop)
                .map_err(|error| error.code)
        };
        let hidden = || Ok(Some((record.clone(), true)));
        let unknown = Err(ErrorCode::UnknownJobId);
        assert_eq!(told("eve", hidden()), unknown);
        assert_eq!(told("eve", Ok(None)), unknown);
        assert_eq!(told("eve", Err(Unreadable)), unknown, "it may be one that never was");
        assert_eq!(told("admin", Err(Unreadable)), Err(ErrorCode::Internal), "nothing is hidden");
        assert_eq!(told("admin", Ok(None)), unknown);
        assert_eq!(told("admin", hidden()), Ok(()));
    }
}
