//! `permit_revoke`: revokes a permit, which delegates rights on devices or config paths.

use super::permit_list::permit_to_json;
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    /// the number of the permit, as listed by permit_list
    permit: Option<i64> = mandatory(Int).with_alternative_params(&["by"]);
    /// revoke all permits that this user has issued, and return them as a list
    by: Option<&'a str> = optional(Line);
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
        examples: &[r#"{"permit": 7}"#, r#"{"by": "carol"}"#],
        precheck: |params| match Args::read(params) {
            Args { permit: Some(_), by: Some(_) } => {
                Err(RpcError::invalid("by", "give either `permit` or `by`"))
            }
            _ => Ok(()),
        },
        locks: |_, _| vec![PathLock::write("permits")],
        since_level: feature_level::ACTS,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(permit_revoke(run)),
};

async fn permit_revoke(run: Run) -> Result<Value, JobError> {
    let permits = &run.state().permits;
    let Args { permit, by } = Args::read(run.params());
    if let Some(issuer) = by {
        let issued = Vec::from_iter(permits.issued.iter().filter(|(_, it)| it.by == issuer));
        if issued.is_empty() {
            return Err(JobError::Failed(format!("no permit is by {issuer}; see permit_list")));
        }
        issued
            .iter()
            .for_each(|(id, _)| run.add_state_write(PlannedStateWrite::PermitRevoke { id: **id }));
        return Ok(issued.into_iter().map(permit_to_json).collect());
    }
    let id = u64::try_from(permit.unwrap_or(0)).ok().filter(|id| (1..=permits.last).contains(id));
    let id = id.ok_or_else(|| JobError::failed("there is no such `permit`; see permit_list"))?;
    run.add_state_write(PlannedStateWrite::PermitRevoke { id });
    Ok(permits.issued.get_key_value(&id).map(permit_to_json).unwrap_or_default())
}
