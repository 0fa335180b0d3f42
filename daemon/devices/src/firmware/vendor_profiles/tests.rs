use super::*;
use crate::firmware::bmc_task::BmcTaskPhase;

const ITEMS: &str = "/redfish/v1/UpdateService/FirmwareInventory";

fn with_profile<T>(
    all: &Value,
    ask: impl FnOnce(&'static dyn BmcVendorProfile, VendorDetectionResources<'_>) -> T,
) -> T {
    let resources = VendorDetectionResources {
        root: &all["root"],
        system: &all["system"],
        service: &all["service"],
        manager: &all["manager"],
        enclosure: &all["enclosure"],
    };
    ask(detect_profile(resources), resources)
}

#[test]
fn a_bmc_is_recognised_by_its_own_resources() {
    let dell = |model| json!({"root": {"Vendor": "Dell"}, "manager": {"Model": model}});
    for (all, name) in [
        (dell("13G Monolithic"), "Dell iDRAC 8"),
        (dell("15G Monolithic"), "Dell iDRAC 9"),
        (dell("17G Monolithic"), "Dell iDRAC 10"),
        (json!({"root": {"Vendor": "HPE", "Oem": {"Hpe": {}}}}), "HPE iLO"),
        (
            json!({"system": {"Manufacturer": "HPE"}, "enclosure": {"Manufacturer": "HPE"}}),
            "HPE Cray EX",
        ),
        (json!({"root": {"Vendor": "AMI"}, "system": {"Manufacturer": "Supermicro"}}), "AMI"),
        (json!({"root": {"Oem": {"Supermicro": {}}}}), "Supermicro"),
        (json!({"root": {"Vendor": "Lenovo"}}), "Lenovo XCC"),
        (json!({"manager": {"Model": "OpenBmc"}}), "OpenBMC"),
        (json!({"system": {"Manufacturer": "Contoso"}}), "Redfish"),
    ] {
        assert_eq!(with_profile(&all, |profile, _| profile.name()), name);
    }
}

#[test]
fn update_targets_use_the_vendor_format() {
    let system = json!({"@odata.id": "/s", "Links": {"ManagedBy": [{"@odata.id": "/m"}]}});
    for (vendor, id, is_upload, targets) in [
        ("Dell", "Installed-159-1", false, json!(null)),
        ("Lenovo", "UEFI", true, json!([])),
        ("Lenovo", "BMC-Primary", false, json!(null)),
        ("Lenovo", "BMC-Backup", true, json!([format!("{ITEMS}/BMC-Backup")])),
        ("Supermicro", "BMC", false, json!(["/m"])),
        ("Supermicro", "BIOS", false, json!(["/s"])),
        ("Supermicro", "BIOS", true, json!(["/s/Bios"])),
        ("Other", "BIOS", false, json!([format!("{ITEMS}/BIOS")])),
    ] {
        let all = json!({"root": {"Vendor": vendor}, "system": system});
        let item_path = &format!("{ITEMS}/{id}");
        let parameters = with_profile(&all, |profile, resources| {
            let item = &Value::Null;
            profile.build_update_target_parameters(FirmwareTransferInputs {
                resources,
                item_path,
                item,
                allowed_targets: &[],
                is_upload,
            })
        });
        assert_eq!(parameters.unwrap()["Targets"], targets, "{vendor} {id}");
    }
}

#[test]
fn an_idrac_task_phase_follows_the_dell_job_state() {
    for (state, job_state, message, phase, is_unclear, needs_ac_cycle) in [
        ("Completed", "Failed", "Wrong system.", BmcTaskPhase::Failed, false, false),
        ("Completed", "Completed", "Job completed.", BmcTaskPhase::Done, false, false),
        ("Completed", "Downloading", "", BmcTaskPhase::Running, false, false),
        ("Starting", "Scheduled", "", BmcTaskPhase::Staged, false, false),
        ("UserIntervention", "", "Reboot the server.", BmcTaskPhase::Staged, false, false),
        ("UserIntervention", "", "Do a virtual AC cycle.", BmcTaskPhase::Staged, false, true),
        ("UserIntervention", "", "Call us.", BmcTaskPhase::Running, true, false),
    ] {
        let resource = json!({"TaskState": state, "TaskStatus": "Warning",
                              "Oem": {"Dell": {"JobState": job_state, "Message": message}}});
        let all = json!({"root": {"Vendor": "Dell"}});
        let task = with_profile(&all, |profile, _| profile.parse_task("/1", &resource)).unwrap();
        let found = (task.phase, task.is_unclear, task.needs_ac_cycle);
        assert_eq!(found, (phase, is_unclear, needs_ac_cycle), "{state} {message}");
    }
}

#[test]
fn an_unknown_ilo_state_counts_as_failed() {
    for (state, expected) in [
        ("Idle", None),
        ("Writing", Some((BmcTaskPhase::Running, false))),
        ("Complete", Some((BmcTaskPhase::Done, false))),
        ("Error", Some((BmcTaskPhase::Failed, false))),
        ("Broken", Some((BmcTaskPhase::Failed, true))),
    ] {
        let all = json!({"service": {"Oem": {"Hpe": {"State": state}}}});
        let task = with_profile(&all, |profile, resources| {
            profile.parse_update_service_status(resources.service)
        });
        assert_eq!(task.map(|task| (task.phase, task.is_unclear)), expected, "{state}");
    }
}
