//! Rows of plans and results. Machines with identical rows share one row in the output. A later job
//! reads a plan from the history, so the fields must stay compatible.

use crate::JobError;
use crate::firmware::row_result::RowResult;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::tree::merge_patch;
use tiebeam_devices::firmware::image::Component;
use tiebeam_devices::hostlist;

/// A plan, a status or a snapshot must fit into one record.
const BYTES_MAX: usize = 256_000;
/// The target name of a row that applies to the entire machine.
pub const ANY_TARGET: &str = "*";

/// One image on one target. Rows sort in the order in which a machine is updated.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanRow {
    /// The image's component.
    pub component: Component,
    /// The stable name of the firmware item.
    pub target: String,
    pub result: RowResult,
    /// The version that was running when the plan was created.
    pub from: Option<String>,
    /// The image's version.
    pub to: Option<String>,
    /// The image's name.
    pub image: Option<String>,
    /// The reason for the result, or a note.
    pub why: Option<String>,
    /// Whether the target also belongs to the other devices behind the BMC.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
    /// Whether a node uploads the file, because the BMC cannot download it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub upload: bool,
}

/// The rows of each device.
pub type PlanRows = BTreeMap<String, Vec<PlanRow>>;

impl PlanRow {
    /// Whether the row is waiting to be applied.
    pub fn is_ready(&self) -> bool {
        self.result == RowResult::Ready
    }

    /// Sets the row's result and reason.
    pub fn set_result(&mut self, result: RowResult, why: Option<&str>) {
        self.result = result;
        self.why = why.map(tiebeam_devices::check_result::sanitize_line);
    }
}

/// Merges identical rows, and lists their devices as a host list in the field `devices`.
pub fn fold_rows<'a, T: Ord + Serialize>(
    rows: impl IntoIterator<Item = (&'a str, T)>,
) -> Vec<Value> {
    let mut alike: BTreeMap<T, Vec<&str>> = BTreeMap::new();
    rows.into_iter().for_each(|(device, row)| alike.entry(row).or_default().push(device));
    let with_devices =
        |(row, names)| merge_patch(Some(json!({"devices": hostlist::fold(names)})), &json!(row));
    alike.into_iter().map(with_devices).collect()
}

/// The devices of a folded row.
pub fn devices_of(row: &Value) -> Vec<String> {
    hostlist::expand(row["devices"].as_str().unwrap_or_default()).unwrap_or_default()
}

/// Expands the folded `rows` of a job's output into rows for each device.
pub fn unfold_rows(output: &Value) -> PlanRows {
    let mut rows = PlanRows::new();
    for folded in output["rows"].as_array().into_iter().flatten() {
        for device in devices_of(folded) {
            rows.entry(device).or_default().extend(PlanRow::deserialize(folded));
        }
    }
    rows
}

/// Builds the job output `{summary, counts, rows}`.
pub fn to_output(rows: &PlanRows) -> Value {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    rows.values().flatten().for_each(|row| *counts.entry(row.result.as_str()).or_default() += 1);
    let summary =
        Vec::from_iter(counts.iter().rev().map(|(word, count)| format!("{word} {count}")));
    let each = rows.iter().flat_map(|(device, rows)| rows.iter().map(|row| (device.as_str(), row)));
    json!({"summary": summary.join(", "), "counts": counts, "rows": fold_rows(each)})
}

/// Returns the value, or an error if it is too large for a history record.
pub fn check_size(value: Value) -> Result<Value, JobError> {
    let why = "the rows have more than 256 KB; take the devices in groups, or name `targets`";
    if value.to_string().len() > BYTES_MAX { Err(JobError::failed(why)) } else { Ok(value) }
}
