//! `vcenter_sync`: matches a vCenter's hosts to devices.
//!
//! The job holds no lock. If another job changes a config entry that this job is about to write,
//! the job function runs again.

use super::shared_job_params;
use crate::devices::result_summary::MultiDeviceResultSummary;
use crate::devices::{probe_requests, registry_edit, shared_params};
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::config::{Device, HardwareIdentity};
use tiebeam_devices::probe_protocol::{DevicePollRequest, DeviceProbeOperation};
use tiebeam_devices::registry::DeviceRegistry;

params! { struct Args<'a> {
    /// the name of a vCenter registered with vcenter_set
    vcenter: &'a str = mandatory(Line);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "vcenter_sync",
        summary: "Link the hosts of a vCenter to devices",
        description: "Compares each host's UUID, and then its serial number, with the values that \
            `device_trust` recorded. Returns the host lists `{linked, kept, ambiguous, \
            unknown, summary}`.",
        params: Args::PARAMS,
        examples: &[r#"{"vcenter": "vc1"}"#],
        state_check: |state, _, params| {
            DeviceRegistry::from_config(&state.config)
                .vcenter_as_device("vcenter", Args::read(params).vcenter)
                .map(drop)
        },
        ..shared_job_params::ACT
    },
    run: |run| Box::pin(vcenter_sync(run)),
};

async fn vcenter_sync(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let registry = DeviceRegistry::from_config(&run.state().config);
    let name = args.vcenter;
    let vcenter = [registry.vcenter_as_device("vcenter", name)?];
    let question = DeviceProbeOperation::Hosts(None);
    let base = DevicePollRequest {
        timeout_s: question.timeout_s(),
        question,
        ..DevicePollRequest::default()
    };
    let mut found =
        probe_requests::probe_devices(&run, &registry, &vcenter, &base, &|_| vec![CheckKind::Bmc])
            .await;
    let found = found.remove(name).unwrap_or_default();
    found.failures().next().map_or(Ok(()), |failure| Err(JobError::Failed(failure.to_string())))?;
    let at = path(&["vcenters", name]);
    run.depend_on(&at);
    run.set_config(&at.child("pin"), json!(found.pins.bmc))?;
    let devices = shared_params::selected_devices(&registry, &Params::new())?;
    let mut tally = MultiDeviceResultSummary::default();
    let matches =
        Vec::from_iter(found.hosts.iter().map(|host| devices_matching_host(&devices, &host.is)));
    for (host, own) in found.hosts.iter().zip(&matches) {
        match own[..] {
            [] => tally.add_device("unknown", &host.name),
            [device] if matches.iter().filter(|other| *other == own).count() == 1 => {
                let at = path(&["devices", device]);
                let link = json!(format!("{name}/{}", host.name));
                if registry.devices[device]["host"] == link {
                    tally.add_device("kept", device);
                } else if registry_edit::conflicts_with_job_hold(
                    &run.state(),
                    device,
                    "host",
                    &link,
                ) {
                    run.warn(format!(
                        "{device} is {link}, but keeps its link while a job holds it"
                    ));
                    tally.add_device("kept", device);
                } else {
                    run.depend_on(&at);
                    run.set_config(&at.child("host"), link)?;
                    tally.add_device("linked", device);
                }
            }
            _ => tally.add_device("ambiguous", &host.name),
        }
    }
    Ok(tally.to_job_output())
}

fn devices_matching_host<'a>(devices: &'a [Device], host: &HardwareIdentity) -> Vec<&'a str> {
    let by = |fact: fn(&HardwareIdentity) -> Option<&String>| {
        let is_same = |one: &&Device| {
            fact(&one.entry.is).zip(fact(host)).is_some_and(|(a, b)| a.eq_ignore_ascii_case(b))
        };
        Vec::from_iter(devices.iter().filter(is_same).map(|one| one.target.name.as_str()))
    };
    Some(by(|is| is.uuid.as_ref()))
        .filter(|all| !all.is_empty())
        .unwrap_or_else(|| by(|is| is.serial.as_ref()))
}
