//! `firmware_full_update`: takes one machine out of service, and updates its targets in order.

use super::maintenance;
use super::options::{self, CALL, DEVICE, LIMIT_S, WEEK_S};
use super::plan_rows::{self, PlanRow};
use crate::devices::act::device_handle::DeviceHandle;
use crate::world::{ChildJob, ChildOptions};
use crate::{Job, JobError, Run};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_core::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_core::lock::Lock;
use tiebeam_devices::firmware::image::{Component, images};
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::{Outcome, RpcError};

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "firmware_full_update",
        summary: "Update the targets of one machine; a part of firmware_update",
        description: "Holds the machine, takes it out of service, and starts a firmware_flash for \
                      each row. The master brings the machine back afterwards, by device_return. \
                      Returns `{target: {result, job, why}}`.",
        params: &options::with_handed_down::<12>(&[
            DEVICE,
            Param::mandatory(
                "rows",
                ParamType::List,
                "rows of a plan: {target, image, component, from}",
            ),
            Param::optional("neighbours", ParamType::Lines, "the devices that share a row with it"),
        ]),
        examples: &[r#"{"device": "web-04", "rows": [{"target": "BIOS", "image": "bios-2"}]}"#],
        locks: |state, params| options::service_locks(state, params, Lock::write),
        precheck: |params| rows(params).and(options::check(params)),
        state_check: |state, _, params| options::device(state, params).map(drop),
        deadline_s: Some(WEEK_S),
        ..options::ACT
    },
    run: |run| Box::pin(firmware_full_update(run)),
};

/// How one target ended. This is recorded: the history may drop the part's own record.
#[derive(Default, Serialize, Deserialize)]
struct End {
    result: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<String>,
    /// The permit of which the part has counted a use.
    #[serde(skip_serializing_if = "Option::is_none")]
    permit: Option<u64>,
}

impl End {
    fn of(record: &JobRecord) -> End {
        let own = record.result.result_output.as_ref().and_then(|output| output["result"].as_str());
        let result = own.unwrap_or(match record.outcome {
            None => "running",
            Some(Outcome::Indeterminate) => "unknown",
            Some(_) => "declined",
        });

        End {
            result: result.to_owned(),
            job: Some(record.job.to_string()),
            why: record.result.result_desc.clone(),
            permit: record.permit().filter(|_| !record.commands.is_empty()),
        }
    }

    fn unbegun(result: &str, why: impl ToString) -> End {
        End { result: result.to_owned(), why: Some(why.to_string()), ..End::default() }
    }

    fn is_well(&self) -> bool {
        plan_rows::is_up_to_date(&self.result)
    }
}

fn rows(params: &Params) -> Result<Vec<PlanRow>, RpcError> {
    let rows = params.get("rows").and_then(|rows| Vec::<PlanRow>::deserialize(rows).ok());
    let is_whole = |row: &PlanRow| row.image.is_some() && !row.target.is_empty();
    let rows = rows.filter(|rows| !rows.is_empty() && rows.iter().all(is_whole));
    let mut rows =
        rows.ok_or_else(|| RpcError::invalid("rows", "give a list of {target, image}"))?;
    rows.sort();
    Ok(rows)
}

async fn firmware_full_update(run: Run) -> Result<Value, JobError> {
    let ((registry, device), rows) =
        (options::device(&run.state(), run.params())?, rows(run.params())?);
    let machine = DeviceHandle::new(&run, &registry, &CALL, &device);
    let permits =
        machine.job()?.needs.scope.iter().flat_map(|scope| scope.permits.clone()).collect();
    let mut child_options = ChildOptions { goes_on: true, permits, paid: None };
    let mut stop =
        Box::pin(maintenance::take_out(&machine, &rows, &child_options)).await.err().map(|error| {
            let is_stopped = matches!(error.outcome(), Outcome::Cancelled | Outcome::Timeout);
            (if is_stopped { "not_run" } else { "declined" }, error.to_string())
        });
    let mut ends = Vec::new();
    let images = images(&run.state().config);
    // A catalog's package writes every port or drive that it fits, so it is sent only once.
    let mut failed_packages = BTreeSet::new();
    for row in &rows {
        let text = format!("{}: {} of {} targets done", machine.name(), ends.len(), rows.len());
        run.progress(ends.len(), rows.len(), &text);
        let end = match &stop {
            Some((result, why)) => End::unbegun(result, why),
            None if failed_packages.contains(&row.image) => {
                End::unbegun("not_run", "its image has just failed on another target")
            }
            None => {
                machine
                    .memoize(&format!("end {}", row.target), flash(&machine, row, &child_options))
                    .await?
            }
        };
        // A BMC that may still write gets nothing more, whatever it writes.
        if !end.is_well() && (row.component <= Component::Bios || end.result == "unknown") {
            stop.get_or_insert(("not_run", format!("{} did not end well", row.target)));
        }
        let image = row.image.as_ref().and_then(|name| images.get(name));
        if end.result == "failed" && image.is_some_and(|image| image.catalog.is_some()) {
            failed_packages.insert(&row.image);
        }
        child_options.paid = child_options.paid.or(end.permit);
        ends.push((&row.target, end));
    }
    let output = Value::from_iter(ends.iter().map(|(target, end)| (*target, json!(end))));
    let Some((target, first)) = ends.iter().find(|(_, end)| !end.is_well()) else {
        return Ok(output);
    };
    let has = |result: &str| ends.iter().any(|(_, end)| end.result == result);
    let outcome = match () {
        () if has("unknown") => Outcome::Indeterminate,
        () if has("failed") || has("updated") || has("running") => Outcome::Failed,
        () => Outcome::Declined,
    };
    let text = format!("{target}: {}", first.why.as_ref().unwrap_or(&first.result));
    Err(JobError::Partly { outcome, text, output })
}

async fn flash(
    machine: &DeviceHandle<'_>,
    row: &PlanRow,
    child_options: &ChildOptions,
) -> Result<End, JobError> {
    let own = json!({
        "device": machine.name(),
        "target": row.target,
        "image": row.image,
        "from": row.from,
    });
    let part = ChildJob {
        job: "firmware_flash",
        params: options::hand_down(machine.run.params(), own),
        key: format!("flash {}", row.target),
        deadline_s: 2 * LIMIT_S.1,
        child_options: child_options.clone(),
    };
    Ok(match machine.run.world().run_child(part).await {
        Ok(record) => End::of(&record),
        Err(error @ (JobError::Cancelled(_) | JobError::Timeout(_))) => {
            End::unbegun("not_run", error)
        }
        Err(error @ JobError::Indeterminate(_)) => End::unbegun("unknown", error),
        Err(error) => End::unbegun("declined", error),
    })
}
