//! Tests of the device registry's rules, and of how `device_power` handles each response.

use super::cluster::{Cluster, command_record};
use crate::{CommandRequest, JobError};
use serde_json::{Value, json};
use tiebeam_core::{Job, device_action_state, feature_level, fixture};
use tiebeam_devices::check::FailureKind;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::probe_protocol::{BmcComputerSystem, DeviceCheckReport};
use tiebeam_proto::Outcome::{self, Declined, Failed, Indeterminate};
use tiebeam_proto::record::CommandRecord;
use tiebeam_proto::time::Time;

/// Creates a cluster with the devices `d1` to `d3`, each with a BMC.
fn cluster_with_devices() -> Cluster {
    let mut cluster = Cluster::new();
    let fields = json!({"bmc": {"address": "{name}-bmc", "credential": "a"}, "down_s": 1});
    for (job, params) in [
        ("credential_set", json!({"name": "a", "user": "ops", "secret": "canary"})),
        ("device_define", json!({"what": "profile", "name": "r750", "as": fields})),
        ("device_set", json!({"devices": "d[1-3]", "profile": "r750", "labels": {"rack": 7}})),
    ] {
        let ended = cluster.exec("root", job, params).assert_ok();
        assert!(!format!("{ended:?}").contains("canary"), "{ended:?}");
    }
    cluster
}

#[test]
fn device_set_merges_fields_and_returns_host_lists() {
    let mut cluster = cluster_with_devices();
    let mut set = |params: Value| cluster.exec("root", "device_set", params).assert_ok().output;
    let output = set(json!({"devices": "d[2-5]", "labels": {"rack": "7"}}));
    assert_eq!(output, json!({"added": "d[4-5]", "kept": "d[2-3]", "summary": "added 2, kept 2"}));
    set(json!({"devices": "rack=7,!d2", "labels": {"rack": null, "row": "b"}, "unset": "profile"}));
    assert_eq!(cluster.value("devices/d1"), Some(json!({"labels": {"row": "b"}})));
    assert_eq!(cluster.value("devices/d2/profile"), Some(json!("r750")));
}

#[test]
fn an_invalid_registry_change_is_rejected_with_a_reason() {
    let mut cluster = cluster_with_devices();
    for (fields, why) in [
        (json!({"devices": "D1"}), "case aside"),
        (json!({"devices": "d9", "also": "d2"}), "both called d2"),
        (json!({"devices": "sinfo"}), "reserved"),
        (json!({"devices": "d1", "profile": "r75"}), "did you mean `r750`"),
        (json!({"devices": "d1", "bmc": {"address": "d2-bmc:443"}}), "one BMC"),
        (json!({"devices": "d1", "bmc": {"password": "x"}}), "`bmc`: unknown field"),
        (json!({"devices": "d1", "bmc": {"kind": "ipmi"}}), "ipmi: true"),
        (json!({"devices": "d1", "address": "-oProxyCommand=x"}), "`address`"),
        (json!({"devices": "d1", "address": "{label:ip}"}), "has no label:ip"),
        (json!({"devices": "d1", "labels": {"maker": "x"}}), "`labels`"),
        (json!({"devices": "d1", "checks": "df:scratch"}), "no check"),
    ] {
        cluster.exec("root", "device_set", fields).assert_outcome(Failed, why);
    }
    cluster
        .exec("root", "credential_remove", json!({"name": "a"}))
        .assert_outcome(Failed, "in use");
    let profile = json!({"what": "profile", "name": "r750"});
    cluster.exec("root", "device_undefine", profile.clone()).assert_outcome(Failed, "in use");
    cluster.exec("root", "device_remove", json!({"devices": "all"})).assert_ok();
    cluster.exec("root", "device_undefine", profile).assert_ok();
    cluster.exec("root", "credential_remove", json!({"name": "a"})).assert_ok();
}

#[test]
fn an_import_fills_missing_fields_and_is_idempotent() {
    let mut cluster = cluster_with_devices();
    let mut import = |format: &str, text: &str| {
        cluster.exec("root", "device_import", json!({"format": format, "text": text})).assert_ok()
    };
    for (format, text) in [("hosts", "10.0.0.1 d1.lab d1"), ("genders", "d[1,4] gpu,rack=8")] {
        assert!(import(format, text).revision.is_some() && import(format, text).revision.is_none());
    }
    assert!(import("genders", "d1 rack=8").warnings[0].starts_with("d1: the stored labels.rack"));
    let entry = json!({"address": "10.0.0.1", "also": ["d1.lab"], "groups": ["gpu"],
        "labels": {"rack": "7"}, "profile": "r750"});
    assert_eq!(cluster.value("devices/d1"), Some(entry));
}

#[test]
fn devices_are_not_rolled_back_and_need_their_feature_level() {
    let ended =
        cluster_with_devices().exec("root", "config_rollback", json!({"revision": 1})).assert_ok();
    assert!(ended.change.is_empty() && ended.warnings.concat().contains("devices: is not rolled"));
    let mut cluster = Cluster::new();
    cluster.state.feature_level = feature_level::DEVICES - 1;
    cluster
        .exec("root", "device_set", json!({"devices": "d1"}))
        .assert_outcome(Declined, "no section");
}

fn power_report(power: &str) -> DeviceCheckReport {
    if power == "silent" {
        return DeviceCheckReport::with_all_checks_failed(
            &[CheckKind::Power],
            &FailureKind::Silent.into_failure("no answer"),
        );
    }
    let systems =
        vec![BmcComputerSystem { power: Some(power.into()), ..BmcComputerSystem::default() }];
    DeviceCheckReport {
        cells: [(CheckKind::Power, Ok(power.into()))].into(),
        systems,
        ..DeviceCheckReport::default()
    }
}

#[test]
fn the_polled_power_state_decides_the_outcome_and_reruns_match() {
    let ran = |result, status| {
        Ok(CommandRecord { started: Some(Time(1)), status, ..command_record("", 11, result, "") })
    };
    let lost = || Err(JobError::Silent(String::new()));
    for (readings, request, outcome, sent) in [
        ("off", ran("ok", Some(0)), Outcome::Ok, 0),
        ("silent", ran("ok", Some(0)), Failed, 0),
        ("on off", ran("timeout", None), Outcome::Ok, 1),
        ("on on off", ran("ok", Some(0)), Outcome::Ok, 2),
        ("on on on on on on", ran("ok", Some(0)), Failed, 5),
        ("on", ran("failed", Some(3)), Failed, 1),
        ("on silent", ran("ok", Some(0)), Indeterminate, 1),
        ("on off", lost(), Outcome::Ok, 1),
        ("on on", lost(), Indeterminate, 1),
    ] {
        let cluster = cluster_with_devices();
        let job = Job::from_submission(&fixture::config_set_submission(&cluster.state), 1, 0);
        let job = Job {
            locks: [device_action_state::device_action_lock("d1")].into(),
            deadline_us: u64::MAX,
            ..job
        };
        *cluster.environment.own_job.lock().unwrap() = Some(job.into());
        *cluster.environment.newest.lock().unwrap() = cluster.state.clone().into();
        *cluster.environment.findings.lock().unwrap() =
            readings.split(' ').map(power_report).collect();
        (1..=5)
            .for_each(|nth| cluster.environment.script(&format!("power-{nth}"), request.clone()));
        let job = crate::find_job("device_power").unwrap();
        let off = json!({"devices": "d1", "to": "off"});
        let run = || {
            (
                cluster.plan("root", job, off.clone(), false).outcome,
                cluster.environment.take_requests(),
            )
        };
        let first = run();
        assert_eq!((first.0, first.1.len()), (outcome, sent), "{readings}");
        assert_eq!(run(), first, "{readings}");
    }
}

/// A journal intent stores the digest of this JSON. An extra field would change the digest, so
/// every command that runs during an upgrade would end as indeterminate.
#[test]
fn a_command_without_an_act_serializes_as_in_the_first_release() {
    let released = json!({"key": "", "node": 0, "argv": [], "user": null, "cwd": null, "env": {},
        "stdin": "", "timeout_s": 0, "output_bytes_max": null, "own": false});
    assert_eq!(json!(CommandRequest::default()), released);
}
