//! `device_repin`: an internal child job that pins a device's new key. `job_list` omits this job.

use super::shared_job_params::{self, DEVICE};
use crate::devices::shared_params;
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_devices::config::Device;
use tiebeam_devices::registry::DeviceRegistry;

params! { struct Args<'a> {
    device: &'a str = DEVICE;
    /// the pin of the new key
    pin: Option<&'a str> = mandatory(Line);
    /// it is the ssh host key, and not the BMC's key
    ssh: bool = optional(Bool);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_repin",
        params: Args::PARAMS,
        locks: |_, _| vec![PathLock::write("devices")],
        ..shared_job_params::MODIFY
    },
    run: |run| Box::pin(device_repin(run)),
};

async fn device_repin(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let registry = DeviceRegistry::from_config(&run.state().config);
    let bmc = |device: &Device| device.target.bmc.as_ref().map(|bmc| bmc.address.clone());
    let own = bmc(&registry.resolve_device(args.device)?);
    if args.ssh {
        run.set_config(&path(&["devices", args.device, "pins", "ssh"]), json!(args.pin))?;
        return Ok(Value::Null);
    }
    for device in shared_params::selected_devices(&registry, &Params::new())?
        .iter()
        .filter(|one| bmc(one) == own)
    {
        run.set_config(&path(&["devices", &device.target.name, "pins", "bmc"]), json!(args.pin))?;
    }
    Ok(Value::Null)
}
