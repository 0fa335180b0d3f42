//! Decides the outcome of a firmware write from polls of the BMC. Timeouts are counted in polls,
//! which are 30 seconds apart by default.

use super::bmc_inventory::BmcFirmwareInventory;
use super::image::FirmwareImageMetadata;
use super::image_store_protocol::FirmwareTransferCompleteness;
use super::version_ordering::means_no_firmware_installed;
use serde::{Deserialize, Serialize};

/// The number of BMC polls for which a result, such as a firmware version, must stay the same
/// before a job relies on it.
pub const AGREEING_POLLS: u32 = 3;
/// The number of polls that may still show the old version. BMCs refresh their inventory with a
/// delay after a restart.
pub const STALE_VERSION_POLLS: u32 = 20;
/// The number of polls within which a BMC must start downloading the image.
pub const FETCH_POLLS: u32 = 10;
/// The number of polls for which a BMC may be unresponsive or show no task. Many BMCs restart
/// during an update and lose the task.
pub const UNRESPONSIVE_POLLS: u32 = 60;

/// The observed outcome of flashing firmware. Jobs store this value in the log, so the variant
/// names must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FirmwareWriteOutcome {
    /// The BMC has written or staged the image. A restart may still be needed to activate it.
    Yes,
    /// The BMC rejected the request permanently.
    Refused(String),
    /// The BMC was busy, or shows no sign of the request.
    NotTaken(String),
    /// The BMC says that its task failed.
    Failed(String),
}

/// The next step of a firmware update after an attempt to transfer the image has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirmwareTransferRetryDecision {
    /// Try again, because this attempt has written no firmware and cannot write any later.
    Retry,
    /// The update has failed.
    GiveUp,
    /// The BMC may have the image, so further polls determine the outcome.
    Watch,
}

impl FirmwareWriteOutcome {
    /// Decides whether to retry, give up or keep polling after an attempt to transfer a firmware
    /// image, such that the BMC never writes the image twice. `transfer` says how much of the file
    /// a node sent to the BMC, and is `None` if that node did not respond.
    pub fn next_step(
        &self,
        transfer: Option<FirmwareTransferCompleteness>,
    ) -> FirmwareTransferRetryDecision {
        match (self, transfer) {
            (FirmwareWriteOutcome::Failed(_), Some(FirmwareTransferCompleteness::Whole)) => {
                FirmwareTransferRetryDecision::GiveUp
            }
            (FirmwareWriteOutcome::Failed(_), _) => FirmwareTransferRetryDecision::Retry,
            (FirmwareWriteOutcome::Yes, _)
            | (_, Some(FirmwareTransferCompleteness::Whole) | None) => {
                FirmwareTransferRetryDecision::Watch
            }
            (FirmwareWriteOutcome::Refused(_), _) => FirmwareTransferRetryDecision::GiveUp,
            (FirmwareWriteOutcome::NotTaken(_), _) => FirmwareTransferRetryDecision::Retry,
        }
    }
}

/// Infers from the HTTP status whether the BMC may have stored an uploaded image. An upload cannot
/// be taken back once sent, so only a clear refusal counts as not stored. A 5xx status is not such
/// a refusal, because it may come from a proxy that has already passed the file on to the BMC.
pub fn upload_completeness_from_status(status: Option<u16>) -> FirmwareTransferCompleteness {
    if matches!(status, Some(300..500)) {
        FirmwareTransferCompleteness::Nothing
    } else {
        FirmwareTransferCompleteness::Whole
    }
}

/// The firmware version that the updated component reports in one poll.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ObservedFirmwareVersion {
    /// The image's version, as the BMC reports it.
    New(String),
    /// The version from before the update.
    Old,
    /// The component has an unexpected version, or another component's version changed.
    Other(String),
}

impl ObservedFirmwareVersion {
    /// Classifies the component's version by comparing the polls before and after the update;
    /// `None` if the later poll lacks the component.
    pub fn from_polls(
        image: &FirmwareImageMetadata,
        target: &str,
        before: &BmcFirmwareInventory,
        now: &BmcFirmwareInventory,
    ) -> Option<ObservedFirmwareVersion> {
        // An update of the BMC may rename its own item.
        let renamed = || {
            let mut added = now.items.iter().filter(|item| {
                image.matches_version(&item.version)
                    && before.find_item_by_target(&item.target).is_none()
            });
            added.next().filter(|_| added.next().is_none())
        };
        let old = before.find_item_by_target(target).map(|item| &item.version);
        let version = &now
            .find_item_by_target(target)
            .or_else(renamed)
            .filter(|item| {
                !means_no_firmware_installed(&item.version) || Some(&item.version) == old
            })?
            .version;
        if image.matches_version(version) {
            return Some(ObservedFirmwareVersion::New(version.clone()));
        }
        if version != old? {
            return Some(ObservedFirmwareVersion::Other(format!(
                "a third version runs: {version}"
            )));
        }
        let changed = now.items.iter().find(|item| {
            let old = before
                .find_item_by_target(&item.target)
                .filter(|old| !means_no_firmware_installed(&old.version));
            !means_no_firmware_installed(&item.version)
                && old.is_some_and(|old| old.version != item.version)
        });
        Some(changed.map_or(ObservedFirmwareVersion::Old, |item| {
            ObservedFirmwareVersion::Other(format!(
                "another target has changed: {} runs {}",
                item.target, item.version
            ))
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fully_transferred_image_is_never_sent_again() {
        use FirmwareTransferRetryDecision::{GiveUp, Retry, Watch};
        let words = [
            Some(FirmwareTransferCompleteness::Nothing),
            Some(FirmwareTransferCompleteness::Part),
            Some(FirmwareTransferCompleteness::Whole),
            None,
        ];
        for (written, next) in [
            (FirmwareWriteOutcome::Yes, [Watch, Watch, Watch, Watch]),
            (FirmwareWriteOutcome::Refused(String::new()), [GiveUp, GiveUp, Watch, Watch]),
            (FirmwareWriteOutcome::NotTaken(String::new()), [Retry, Retry, Watch, Watch]),
            (FirmwareWriteOutcome::Failed(String::new()), [Retry, Retry, GiveUp, Retry]),
        ] {
            assert_eq!(words.map(|given| written.next_step(given)), next, "{written:?}");
        }
    }
}
