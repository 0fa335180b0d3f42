//! Prepares a call that applies a saved plan, by taking its parameters from the history record of
//! the plan's dry run.

use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::live::parse_job_id;
use tiebeam_core::saved_plans::{self, DryRunPlanFingerprint, SavedPlanRef};
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::RpcError;
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::whole_floats::are_equivalent;

/// Completes a call that applies a saved plan (the result of an earlier dry run). Parameters that
/// the call omits are copied from the dry run's history record, and so is the option
/// `confirm_within_s`. The state machine later checks that the completed call equals the dry run's
/// call.
///
/// # Errors
/// The record is not a plan for this job, or the call omits a secret parameter.
pub fn complete_call_from_saved_plan(
    declaration: &Declaration,
    kwargs: &mut CallOptions,
    record: &JobRecord,
) -> Result<SavedPlanRef, RpcError> {
    let id = record.job.to_string();
    let expected = DryRunPlanFingerprint::from_dry_run_record(record)
        .ok_or_else(|| saved_plans::unknown_plan_error(&id))?;
    if *record.name != *declaration.name {
        return Err(saved_plans::plan_mismatch_error(&id, &format!("the job {}", record.name)));
    }
    for (name, value) in record.parameters.iter() {
        if kwargs.params.contains_key(name) {
            continue;
        }
        if saved_plans::is_redacted_secret(value) {
            let error = RpcError::invalid(name, "a plan does not keep a secret parameter");
            return Err(error.hint(format!("give `{name}` again, as in the dry run")));
        }
        kwargs.params.insert(name.clone(), value.clone());
    }
    let planned_s = || record.result.result_plan.as_ref()?["confirm_within_s"].as_u64();
    kwargs.confirm_within_s = kwargs.confirm_within_s.or_else(planned_s);
    Ok(SavedPlanRef { id, expected })
}

/// A plan from before the upgrade has `1` for `1.0`, so it must not change a number's type.
pub fn keep_stored_number_types(state: &State, plan: &JobRecord, params: &mut Params) {
    let is_typed = parse_job_id(&plan.job).is_some_and(|(_, job)| state.has_number_types_of(job));
    if !is_typed
        && &*plan.name == "config_set"
        && let Some(Ok(path)) = params.get("path").and_then(|it| it.as_str()).map(ConfigPath::parse)
        && let Some(stored) = state.config.redacted_value(&path)
        && are_equivalent(Some(&stored), params.get("value"))
    {
        params.insert("value".to_owned(), stored);
    }
}
