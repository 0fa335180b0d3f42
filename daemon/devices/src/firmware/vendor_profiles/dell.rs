//! The profile for Dell's iDRAC 8, 9 and 10, based on Dell's iDRAC-Redfish-Scripting and Ansible
//! modules.

use super::{BmcVendorProfile, FirmwareTransferInputs, VendorDetectionResources};
use crate::check::sanitized_string;
use crate::firmware::bmc_inventory::FirmwareInventoryItem;
use crate::firmware::bmc_task::{BmcTask, BmcTaskPhase};
use crate::firmware::image::FirmwareComponentKind;
use crate::probe_protocol::BmcComputerSystem;
use serde_json::{Value, json};

const PCI_KEYS: [&str; 4] = ["VendorID", "DeviceID", "SubVendorID", "SubDeviceID"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum IdracVendorProfile {
    V8,
    V9,
    V10,
}

pub const IDRAC_9: &dyn BmcVendorProfile = &IdracVendorProfile::V9;

pub fn detect_idrac_profile(
    resources: VendorDetectionResources<'_>,
) -> Option<&'static dyn BmcVendorProfile> {
    if !resources.is_made_by("Dell") && !resources.has_manufacturer_prefix("Dell") {
        return None;
    }
    // The manager's model begins with the server's generation: "15G Monolithic".
    let model = resources.manager["Model"].as_str().unwrap_or_default();
    Some(match model.split_once('G').and_then(|(number, _)| number.parse::<u8>().ok()) {
        Some(..=13) => &IdracVendorProfile::V8,
        Some(17..) => &IdracVendorProfile::V10,
        _ => &IdracVendorProfile::V9,
    })
}

/// Splits an item's id, such as `Installed-159-1.8.2__BIOS.Setup.1-1`, into its kind and the rest.
fn split_inventory_id(id: &str) -> (&str, &str) {
    id.split_once('-').unwrap_or(("", id))
}

impl BmcVendorProfile for IdracVendorProfile {
    fn name(&self) -> &'static str {
        match self {
            IdracVendorProfile::V8 => "Dell iDRAC 8",
            IdracVendorProfile::V9 => "Dell iDRAC 9",
            IdracVendorProfile::V10 => "Dell iDRAC 10",
        }
    }

    fn add_oem_system_details(
        &self,
        resources: VendorDetectionResources<'_>,
        system: &mut BmcComputerSystem,
    ) {
        let id = resources.system["Oem"]["Dell"]["DellSystem"]["SystemID"].as_u64();
        system.system_id = id.map(|id| format!("{id:04X}"));
        // Dell reuses software ids across models. For example, the BIOS of nearly every PowerEdge
        // has the id 159.
        system.models_share_ids = true;
    }

    /// Skips `Previous-` and `Available-` items, which are not running, and `Current-` items that
    /// duplicate an `Installed-` one.
    fn should_fetch_inventory_item(&self, id: &str, all: &[&str]) -> bool {
        match split_inventory_id(id) {
            ("Previous" | "Available", _) => false,
            ("Current", rest) => {
                !all.iter().any(|other| split_inventory_id(other) == ("Installed", rest))
            }
            _ => true,
        }
    }

    fn add_oem_item_details(&self, resource: &Value, item: &mut FirmwareInventoryItem) {
        let own = &resource["Oem"]["Dell"]["DellSoftwareInventory"];
        let ids: Option<Vec<String>> =
            PCI_KEYS.iter().map(|key| sanitized_string(&own[key])).collect();
        item.pci = ids.map(|ids| ids.join(":"));
        let (kind, rest) = split_inventory_id(&item.id);
        if !["Installed", "Current"].contains(&kind) {
            return;
        }
        item.is_repeated = kind == "Current";
        item.target = match rest.split_once("__") {
            Some((_, place)) => place.to_owned(),
            // Some names include the version: "Dell OS Driver Pack, 21.03.10, A00".
            None => match item.name.split_once(',') {
                Some((name, details)) if details.contains(&item.version) => name.to_owned(),
                _ if item.name.is_empty() => item.id.clone(),
                _ => item.name.clone(),
            },
        };
    }

    fn reason_update_unsupported(&self, protocols: &[String]) -> Option<&'static str> {
        let has_http = protocols.iter().any(|protocol| protocol == "HTTP");
        (*self == IdracVendorProfile::V8 && !has_http).then_some(
            "this iDRAC 8 does not fetch images; update it by other means to a version that lists \
             the protocol HTTP",
        )
    }

    /// No target is sent, because a Dell package specifies its own targets.
    fn build_update_target_parameters(
        &self,
        transfer: FirmwareTransferInputs<'_>,
    ) -> Result<Value, String> {
        Ok(if transfer.is_upload { json!({"Targets": [], "Oem": {}}) } else { json!({}) })
    }

    fn restarts_host_itself(&self) -> bool {
        true
    }

    fn components_flashed_on_reboot(&self) -> &'static [FirmwareComponentKind] {
        &[FirmwareComponentKind::Psu]
    }

    /// Parses a task, and corrects its phase from Dell's OEM field `JobState`. The standard Redfish
    /// status does not reveal most failures, because iDRAC reports them only as `Warning`.
    fn parse_task(&self, path: &str, resource: &Value) -> Option<BmcTask> {
        let mut task = BmcTask::from_resource(path, resource)?;
        let own = &resource["Oem"]["Dell"];
        if let Some(message) =
            sanitized_string(&own["Message"]).filter(|message| !task.said.contains(message))
        {
            task.said = format!("{}: {message}", task.said);
        }
        let words = format!("{} {}", task.said, BmcTask::last_message_id(resource)).to_lowercase();
        let has = |signs: &[&str]| signs.iter().any(|sign| words.contains(sign));
        let state = own["JobState"].as_str().or(resource["JobState"].as_str()).unwrap_or_default();
        let is_waiting = state == "UserIntervention" || resource["TaskState"] == "UserIntervention";
        let is_completed = resource["TaskState"] == "Completed";
        match state {
            "Failed" | "RebootFailed" | "CompletedWithErrors" => {
                task.set_phase(BmcTaskPhase::Failed)
            }
            _ if has(&["sup0545"]) || is_waiting && has(&["virtual", "ac cycle"]) => {
                task.set_phase(BmcTaskPhase::Staged);
                task.needs_ac_cycle = true;
            }
            _ if is_waiting && has(&["reboot", "restart"]) => task.set_phase(BmcTaskPhase::Staged),
            _ if is_waiting => task.is_unclear = true,
            "Completed" if resource["TaskStatus"] != "Critical" && !has(&["fail", "unable"]) => {
                task.set_phase(BmcTaskPhase::Done);
            }
            "Completed" if task.phase == BmcTaskPhase::Done => {
                task.set_phase(BmcTaskPhase::Failed);
                task.is_unclear = true;
            }
            "Scheduled" => task.set_phase(BmcTaskPhase::Staged),
            // The Redfish task may complete while the corresponding iDRAC job is still running.
            open if !["", "Completed"].contains(&open) && !task.is_unfinished() && is_completed => {
                task.set_phase(BmcTaskPhase::Running);
            }
            _ if task.is_unfinished() && has(&[".pr35", " pr35", "sup0200"]) => {
                task.set_phase(BmcTaskPhase::Staged)
            }
            _ => {}
        }
        Some(task)
    }

    fn job_collection_paths(&self, resources: VendorDetectionResources<'_>) -> Vec<String> {
        let service = sanitized_string(&resources.root["JobService"]["@odata.id"]);
        let manager = resources.manager_path();
        let below = |base: &Option<String>, name: &str| {
            base.as_ref().map(|base| format!("{}/{name}", base.trim_end_matches('/')))
        };
        let lists =
            [below(&service, "Jobs"), below(&manager, "Oem/Dell/Jobs"), below(&manager, "Jobs")];
        lists.into_iter().flatten().collect()
    }

    /// Returns `None` for iDRAC 8, whose job queue can be cleared only through WS-Management and
    /// not through Redfish.
    fn build_clear_job_queue_request(
        &self,
        resources: VendorDetectionResources<'_>,
        force: bool,
    ) -> Option<(String, Value)> {
        let manager = resources.manager_path().filter(|_| *self != IdracVendorProfile::V8)?;
        let action = "Oem/Dell/DellJobService/Actions/DellJobService.DeleteJobQueue";
        let jobs = if force { "JID_CLEARALL_FORCE" } else { "JID_CLEARALL" };
        Some((format!("{}/{action}", manager.trim_end_matches('/')), json!({"JobID": jobs})))
    }
}
