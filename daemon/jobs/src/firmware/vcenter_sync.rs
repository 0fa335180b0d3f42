//! `vcenter_sync`: matches a vCenter's hosts to devices.
//!
//! Like `device_trust`, the job holds no lock. It is rerun if an entry that it writes has changed.

use super::options;
use crate::devices::summary::ResultSummary;
use crate::devices::{params, registry_edit, survey};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_core::path::path;
use tiebeam_devices::check::Check;
use tiebeam_devices::device_config::{Device, MachineIdentity};
use tiebeam_devices::probe_protocol::{DeviceSurvey, SurveyKind};
use tiebeam_devices::registry::DeviceRegistry;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "vcenter_sync",
        summary: "Link the hosts of a vCenter to devices",
        description: "Compares each host's UUID, and then its serial number, with the values that \
            `device_trust` recorded. Returns the host lists `{linked, kept, ambiguous, \
            unknown, summary}`.",
        params: &[Param::mandatory(
            "vcenter",
            ParamType::Line,
            "the name of a vCenter registered with vcenter_set",
        )],
        examples: &[r#"{"vcenter": "vc1"}"#],
        state_check: |state, _, params| {
            DeviceRegistry::from_config(&state.config)
                .vcenter_device("vcenter", params::text(params, "vcenter"))
                .map(drop)
        },
        ..options::ACT
    },
    run: |run| Box::pin(vcenter_sync(run)),
};

async fn vcenter_sync(run: Run) -> Result<Value, JobError> {
    let registry = DeviceRegistry::from_config(&run.state().config);
    let name = params::text(run.params(), "vcenter");
    let vcenter = [registry.vcenter_device("vcenter", name)?];
    let question = SurveyKind::Hosts(None);
    let base =
        DeviceSurvey { timeout_s: question.timeout_s(), question, ..DeviceSurvey::default() };
    let mut found =
        survey::probe_devices(&run, &registry, &vcenter, &base, &|_| vec![Check::Bmc]).await;
    let found = found.remove(name).unwrap_or_default();
    found.failures().next().map_or(Ok(()), |failure| Err(JobError::Failed(failure.to_string())))?;
    let at = path(&["vcenters", name]);
    run.revision_at(&at);
    run.set(&at.child("pin"), json!(found.pins.bmc))?;
    let devices = params::selected_devices(&registry, &Params::new())?;
    let mut tally = ResultSummary::default();
    let matches =
        Vec::from_iter(found.hosts.iter().map(|host| matching_devices(&devices, &host.is)));
    for (host, own) in found.hosts.iter().zip(&matches) {
        match own[..] {
            [] => tally.add("unknown", &host.name),
            [device] if matches.iter().filter(|other| *other == own).count() == 1 => {
                let at = path(&["devices", device]);
                let link = json!(format!("{name}/{}", host.name));
                if registry.devices[device]["host"] == link {
                    tally.add("kept", device);
                } else if registry_edit::breaks_job_hold(&run.state(), device, "host", &link) {
                    run.warn(format!(
                        "{device} is {link}, but keeps its link while a job holds it"
                    ));
                    tally.add("kept", device);
                } else {
                    run.revision_at(&at);
                    run.set(&at.child("host"), link)?;
                    tally.add("linked", device);
                }
            }
            _ => tally.add("ambiguous", &host.name),
        }
    }
    Ok(tally.output())
}

fn matching_devices<'a>(devices: &'a [Device], host: &MachineIdentity) -> Vec<&'a str> {
    let by = |fact: fn(&MachineIdentity) -> Option<&String>| {
        let is_same = |one: &&Device| {
            fact(&one.entry.is).zip(fact(host)).is_some_and(|(a, b)| a.eq_ignore_ascii_case(b))
        };
        Vec::from_iter(devices.iter().filter(is_same).map(|one| one.target.name.as_str()))
    };
    Some(by(|is| is.uuid.as_ref()))
        .filter(|all| !all.is_empty())
        .unwrap_or_else(|| by(|is| is.serial.as_ref()))
}
