//! Completes a call that names a saved plan, from the record of the plan's dry run.

use tiebeam_core::job_call_validation::JobCallOptions;
use tiebeam_core::job_declaration::JobDeclaration;
use tiebeam_core::saved_plans::{self, PlanFingerprint, PlanToApply};
use tiebeam_proto::RpcError;
use tiebeam_proto::record::JobRecord;

/// Fills in the parameters and the `confirm_within_s` that the call leaves out. Apply compares the
/// completed call with the planned one.
///
/// # Errors
/// The record is no plan for this job, or the call lacks a secret parameter.
pub fn bind_call_to_plan(
    declaration: &JobDeclaration,
    kwargs: &mut JobCallOptions,
    record: &JobRecord,
) -> Result<PlanToApply, RpcError> {
    let id = record.job.to_string();
    let expected = PlanFingerprint::from_dry_run_record(record)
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
    Ok(PlanToApply { id, expected })
}
