//! The rows of firmware update plans and results. Machines with identical rows share one row in the
//! output. A later job reads a plan from the history, so the fields must stay compatible.

use crate::JobError;
use crate::devices::action::put_aside::Spared;
use crate::firmware::target_result::FirmwareTargetOutcome;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::config::tree::merge_patch;
use tiebeam_core::job::declaration::Params;
use tiebeam_devices::firmware::image::FirmwareComponentKind;
use tiebeam_devices::hostlist;

/// Maximum JSON size of an update plan, a status table or a firmware snapshot. Each must fit into
/// one history record.
const BYTES_MAX: usize = 256_000;
/// The target name of a row that applies to the entire machine.
pub const ANY_TARGET: &str = "*";

/// A row of an update plan: one image for one firmware target. Rows sort in the order in which a
/// machine's targets are updated.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct FirmwarePlanRow {
    /// The image's component.
    pub component: FirmwareComponentKind,
    /// The name of the firmware target, such as `BIOS`. The name stays the same across updates.
    pub target: String,
    pub result: FirmwareTargetOutcome,
    /// The version that was running when the plan was created.
    pub from: Option<String>,
    /// The image's version.
    pub to: Option<String>,
    /// The image's name.
    pub image: Option<String>,
    /// The reason for the result, or a note.
    pub why: Option<String>,
    /// Whether the firmware target is shared with the other devices behind the same BMC.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
    /// Whether a node uploads the file, because the BMC cannot download it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub upload: bool,
}

/// The rows of each device.
pub type FirmwarePlanRowsByDevice = BTreeMap<String, Vec<FirmwarePlanRow>>;

impl FirmwarePlanRow {
    /// Whether the row is waiting to be applied.
    pub fn is_ready(&self) -> bool {
        self.result == FirmwareTargetOutcome::Ready
    }

    /// Sets the row's result and reason.
    pub fn set_result(&mut self, result: FirmwareTargetOutcome, why: Option<&str>) {
        self.result = result;
        self.why = why.map(tiebeam_devices::check::sanitize_line);
    }
}

/// Merges identical rows, and lists their devices as a host list in the field `devices`.
pub fn merge_identical_rows<'a, T: Ord + Serialize>(
    rows: impl IntoIterator<Item = (&'a str, T)>,
) -> Vec<Value> {
    let mut alike: BTreeMap<T, Vec<&str>> = BTreeMap::new();
    rows.into_iter().for_each(|(device, row)| alike.entry(row).or_default().push(device));
    let with_devices = |(row, names)| {
        merge_patch(Some(json!({"devices": hostlist::compress_names(names)})), &json!(row))
    };
    alike.into_iter().map(with_devices).collect()
}

/// Expands the host list in a merged row's `devices` field into device names.
pub fn row_device_names(row: &Value) -> Vec<String> {
    hostlist::expand(row["devices"].as_str().unwrap_or_default()).unwrap_or_default()
}

/// The output of `firmware_update`: a plan, or the result of applying one. A running update also
/// memoizes its plan in this form.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FirmwareUpdateReport {
    pub summary: String,
    /// The number of rows with each result.
    pub counts: BTreeMap<String, usize>,
    /// The plan rows. Devices with identical rows share one entry.
    pub rows: Vec<Value>,
    /// The id of the job that made the plan.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// The firmware snapshot that the plan restores.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
    /// The shell command that the user runs to apply the plan.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The parameters for the child jobs. Set only in the plan that a running update memoizes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub params: Option<Params>,
    /// Set only in the plan that a running update memoizes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) spared: Option<Spared>,
    /// For each machine that is not back in service, the reason why. Set only after a plan has been
    /// applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held: Option<BTreeMap<String, String>>,
}

impl FirmwareUpdateReport {
    pub fn from_rows(rows: &FirmwarePlanRowsByDevice) -> FirmwareUpdateReport {
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for row in rows.values().flatten() {
            *counts.entry(row.result.as_str().to_owned()).or_default() += 1;
        }
        let summary =
            Vec::from_iter(counts.iter().rev().map(|(word, count)| format!("{word} {count}")));
        let each =
            rows.iter().flat_map(|(device, rows)| rows.iter().map(|row| (device.as_str(), row)));
        FirmwareUpdateReport {
            summary: summary.join(", "),
            counts,
            rows: merge_identical_rows(each),
            ..FirmwareUpdateReport::default()
        }
    }

    /// Expands the merged rows into a list of rows for each device.
    pub fn rows_by_device(&self) -> FirmwarePlanRowsByDevice {
        let mut rows = FirmwarePlanRowsByDevice::new();
        for folded in &self.rows {
            for device in row_device_names(folded) {
                rows.entry(device).or_default().extend(FirmwarePlanRow::deserialize(folded));
            }
        }
        rows
    }
}

/// Returns the value, or an error if it is too large for a history record.
pub fn check_output_size<T: Serialize>(value: T) -> Result<T, JobError> {
    let why = "the rows have more than 256 KB; take the devices in groups, or name `targets`";
    if json!(value).to_string().len() > BYTES_MAX { Err(JobError::failed(why)) } else { Ok(value) }
}
