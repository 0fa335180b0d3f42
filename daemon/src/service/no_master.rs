//! Answers `what_happened` from this node's own disk while there is no master, which is when people
//! ask it most.

use super::methods::arguments::Arguments;
use crate::engine::Engine;
use crate::pipeline::execute;
use crate::pipeline::world::WorldFacts;
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::admit::check_params;
use tiebeam_proto::{ErrorCode, Params, ResultObject, RpcError};
use tiebeamd_front::service::Call;

/// The job that is answered.
const JOB: &str = "what_happened";

/// Whether a call asks what happened.
pub fn is_asked(method: &str, params: &Params) -> bool {
    let name = match params {
        Params::Positional(list) => list.first(),
        Params::Named(map) => map.get("name"),
    };
    method == "job_exec" && name.is_some_and(|name| name == JOB)
}

/// The answer of this member to a call that found no master; `None` if it is another call, or
/// another master's to answer.
pub async fn answer(
    engine: &Arc<Engine>,
    call: &Call,
    method: &str,
    params: Params,
) -> Option<Result<Value, RpcError>> {
    if !is_asked(method, &params) {
        return None;
    }
    let arguments = Arguments::read("job_exec", &["name", "kwargs"], params).ok()?;
    let job = tiebeam_jobs::find(JOB)?;
    let user = call.caller.as_ref()?.user.clone();
    let state = engine.applied.state();
    if !state.sees_every_job(&user) {
        let text = "without a master only root, exaadm and auditor are answered";
        return Some(Err(RpcError::new(ErrorCode::NoMaster, text)));
    }
    let given = arguments.value(1)["params"].as_object().cloned().unwrap_or_default();
    let given = match check_params(&job.declaration, &given) {
        Ok(given) => given,
        Err(error) => return Some(Err(error)),
    };
    let (applied, seen) = (state.applied, state.wall);
    engine.auth.note_auditor_read(&user, &crate::pipeline::submit::source_text(call.source), JOB);
    let facts = WorldFacts { nonce: String::new(), live: None };
    let plan = execute::once(engine, job, &user, &given, state, facts, false).await;
    let mut result = ResultObject::finished("", plan.outcome, plan.error.as_deref());
    result.result_output = plan.output.map(Arc::unwrap_or_clone);
    result.result_warnings = plan.warnings;
    result.result_warnings.push(format!(
        "there is no master: node {} answers from its own disk, as of {seen} (entry {applied})",
        engine.identity.node_id
    ));
    Some(Ok(json!(result)))
}
