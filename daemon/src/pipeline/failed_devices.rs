//! Resolves `failed:JOB` at admission, so that rights, locks, plans and the record all have names.

use super::submit::calling_user_and_time;
use crate::engine::Engine;
use std::sync::Arc;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_executor::job_call_admission::JobCallContext;
use tiebeam_jobs::failed_selector;
use tiebeam_proto::RpcError;

pub(super) fn resolve(
    engine: &Engine,
    call: &mut JobCallContext,
    job: &Declaration,
    params: &mut Params,
) -> Result<(), RpcError> {
    let find = |id: &str| {
        let (record, _) = engine.job_record(id).ok()??;
        let sight = engine.job_visibility_for_user(&call.user);
        sight.can_see(&record).then_some(record)
    };
    let caller = calling_user_and_time(engine, &call.user);
    let warnings = failed_selector::resolve(&engine.applied.state(), caller, (job, params), find)?;
    if !warnings.is_empty() {
        Arc::make_mut(&mut call.request)
            .headers
            .insert(tiebeam_proto::request_headers::WARNING.into(), warnings.join("; "));
    }
    Ok(())
}
