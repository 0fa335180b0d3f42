//! Runs the demo's simulated machines: the embedded Python package `bmc_simulator`, as a child
//! process. The package is embedded so that an installed `tiebeamd` needs no checkout.

use super::node_process::DevClusterStopSignals;
use super::{DevClusterError, POLL_INTERVAL, io_error};
use serde::Deserialize;
use serde_json::{Map, Value};
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tiebeamd_store::durable_file;

const PYTHON: &str = "python3";
const PACKAGE: &str = "bmc_simulator";
const START_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

macro_rules! embedded {
    ($($name:literal)*) => { &[$(($name, include_str!(concat!("bmc_simulator/", $name)))),*] };
}

static SOURCES: &[(&str, &str)] = embedded! {
    "__init__.py" "bmc.py" "chat.py" "dell.py" "dell_catalog.py" "demo.py" "farm.py" "host.py"
    "thread.py" "tree.py" "update.py" "wire.py"
};

/// The description of the simulated machines, which the simulator prints once they accept
/// connections.
#[derive(Debug, Deserialize)]
pub struct SimulatedMachinesInfo {
    /// The fields of each device, as `device_import` takes them.
    pub devices: Map<String, Value>,
    /// The user of every BMC.
    pub user: String,
    pub password: String,
    /// The port on which a running machine accepts connections.
    pub service_port: u16,
    /// The name of the machine that starts powered off.
    pub powered_off: String,
    /// The name of the machine whose BMC rejects every image.
    pub fails_updates: String,
    pub chat_url: String,
}

/// The simulator's process. It is stopped on drop.
pub struct DeviceSimulatorProcess(Child);

/// Whether this machine has a Python that can run the simulator.
pub fn is_python_installed() -> bool {
    let check = "import ssl, sys; sys.exit(sys.version_info < (3, 9))";
    let mut python = Command::new(PYTHON);
    python.args(["-c", check]).stdin(Stdio::null()).stderr(Stdio::null());
    python.status().is_ok_and(|status| status.success())
}

impl DeviceSimulatorProcess {
    /// Starts the simulated machines on addresses in the /24 prefix `network`, and waits until they
    /// listen.
    pub fn start_simulated_machines(
        directory: &Path,
        network: &str,
        signals: &mut DevClusterStopSignals,
    ) -> Result<(DeviceSimulatorProcess, SimulatedMachinesInfo), DevClusterError> {
        extract_python_sources(&directory.join(PACKAGE))?;
        ensure_bmc_certificate(&directory.join("bmc.pem"))?;
        let description_file = directory.join("description.json");
        let log_file = directory.join("simulator.log");
        let create = |path| File::create(path).map_err(io_error("write the simulator's files"));
        let child = Command::new(PYTHON)
            .args(["-B", "-E", "-m", &format!("{PACKAGE}.demo"), ".", network])
            .current_dir(directory)
            // Use a separate process group, so that Ctrl-C in the terminal does not kill the
            // simulator. The simulator must exit normally to save its state.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(create(&description_file)?)
            .stderr(create(&log_file)?)
            .spawn()
            .map_err(io_error("start python3"))?;
        let mut simulator = DeviceSimulatorProcess(child);
        let deadline = Instant::now() + START_TIMEOUT;
        while simulator.is_running() && Instant::now() < deadline {
            let description = std::fs::read(&description_file).unwrap_or_default();
            if let Ok(machines) = serde_json::from_slice(&description) {
                return Ok((simulator, machines));
            }
            signals.sleep_unless_stopped(POLL_INTERVAL)?;
        }
        let log = std::fs::read_to_string(&log_file).unwrap_or_default();
        Err(DevClusterError::Simulator(log.lines().last().unwrap_or("no response").to_owned()))
    }

    fn is_running(&mut self) -> bool {
        matches!(self.0.try_wait(), Ok(None))
    }
}

impl Drop for DeviceSimulatorProcess {
    fn drop(&mut self) {
        // The simulator exits when its standard input is closed.
        self.0.stdin = None;
        let deadline = Instant::now() + STOP_TIMEOUT;
        while self.is_running() && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
        // Both calls do nothing if the process has exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn extract_python_sources(package: &Path) -> Result<(), DevClusterError> {
    durable_file::ensure_dir(package, 0o700).map_err(DevClusterError::Write)?;
    for (name, text) in SOURCES {
        std::fs::write(package.join(name), text).map_err(io_error("write the simulator"))?;
    }
    Ok(())
}

/// Creates the simulated BMCs' TLS certificate. An existing certificate is kept, because the
/// cluster has pinned its key.
fn ensure_bmc_certificate(file: &Path) -> Result<(), DevClusterError> {
    if file.exists() {
        return Ok(());
    }
    let certified = rcgen::generate_simple_self_signed(["bmc".to_owned()])
        .map_err(|error| DevClusterError::Simulator(error.to_string()))?;
    let pem = certified.cert.pem() + &certified.signing_key.serialize_pem();
    durable_file::replace_atomically(file, pem.as_bytes(), 0o600).map_err(DevClusterError::Write)
}
