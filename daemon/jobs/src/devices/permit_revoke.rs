//! `permit_revoke`: revokes a permit, which delegates rights on devices or config paths.

use super::permit_list::permit_to_json;
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::raft_proposal::PlannedStateWrite;

params! { struct Args {
    /// the number of the permit, as listed by permit_list
    permit: i64 = mandatory(Int);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "permit_revoke",
        group: "devices",
        summary: "Revoke a permit",
        description: "An action finishes on devices that have already received their first \
            request. All other devices are declined. Returns the permit, unless it had \
            already ended.",
        params: Args::PARAMS,
        examples: &[r#"{"permit": 7}"#],
        locks: |_, _| vec![PathLock::write("permits")],
        since_level: feature_level::ACTS,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(permit_revoke(run)),
};

async fn permit_revoke(run: Run) -> Result<Value, JobError> {
    let permits = &run.state().permits;
    let id = u64::try_from(Args::read(run.params()).permit)
        .ok()
        .filter(|id| (1..=permits.last).contains(id));
    let id = id.ok_or_else(|| JobError::failed("there is no such `permit`; see permit_list"))?;
    run.add_state_write(PlannedStateWrite::PermitRevoke { id });
    Ok(permits.issued.get_key_value(&id).map(permit_to_json).unwrap_or_default())
}
