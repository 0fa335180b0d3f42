//! `tiebeamd dev --demo`: fills a development cluster with simulated machines, firmware images and
//! some history, so that a newcomer can try everything without hardware.
//!
//! The simulator is the embedded Python package `bmc_simulator`. The system tests import it too.

use super::DevClusterError;
use super::admin_client::{DevAdminCallError, DevClusterAdminClient};
use super::node_process::DevClusterStopSignals;
use super::settings_sections::{append_section, has_section, template_output_folder};
use super::simulator::{self, DeviceSimulatorProcess, SimulatedMachinesInfo};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use tiebeamd_store::durable_file;

/// The environment variable that holds the URL of the demo's mock chat server.
pub const CHAT_VARIABLE: &str = "TIEBEAM_DEMO_CHAT";
/// The seconds between two polls of a simulated BMC. With the default of 30 seconds, a firmware
/// update in the demo would take minutes.
const POLL_S: f64 = 0.5;
const IMAGES_PORT: u16 = 20080;

/// The demo environment of a development cluster. Its simulated machines stop on drop.
pub struct DevDemoEnvironment {
    directory: PathBuf,
    /// The first three octets of the simulated machines' IPv4 addresses.
    network: String,
    /// The running simulator and its machines. `None` if Python is not installed.
    simulation: Option<(DeviceSimulatorProcess, SimulatedMachinesInfo)>,
}

/// Picks a loopback /24 prefix that no node uses. Clusters on different addresses get different
/// prefixes, so that several demos can run at once.
fn simulator_subnet(first_node: IpAddr) -> String {
    let [_, second, third, fourth] = match first_node {
        IpAddr::V4(address) => address.octets(),
        IpAddr::V6(_) => [0; 4],
    };
    format!("127.{}.{fourth}", second.wrapping_add(1 + third % 254))
}

impl DevDemoEnvironment {
    /// Starts the simulated machines. Their files are in the `demo` subdirectory of the cluster's
    /// directory.
    pub fn start(
        cluster_directory: &Path,
        first_node: IpAddr,
        signals: &mut DevClusterStopSignals,
    ) -> Result<DevDemoEnvironment, DevClusterError> {
        let directory = cluster_directory.join("demo");
        durable_file::ensure_dir(&directory, 0o700).map_err(DevClusterError::Write)?;
        // Store the subnet in a file and reuse it, so that the registered devices keep their
        // addresses even if `--listen` changes.
        let network_file = directory.join("network");
        let network =
            std::fs::read_to_string(&network_file).unwrap_or_else(|_| simulator_subnet(first_node));
        durable_file::replace_atomically(&network_file, network.as_bytes(), 0o600)
            .map_err(DevClusterError::Write)?;
        let mut simulation = None;
        if simulator::is_python_installed() {
            simulation = Some(DeviceSimulatorProcess::start_simulated_machines(
                &directory, &network, signals,
            )?);
        }
        Ok(DevDemoEnvironment { directory, network, simulation })
    }

    fn machines(&self) -> Option<&SimulatedMachinesInfo> {
        self.simulation.as_ref().map(|(_, machines)| machines)
    }

    pub fn mock_chat_url(&self) -> Option<&str> {
        self.machines().map(|machines| machines.chat_url.as_str())
    }

    /// Configures a node to serve firmware images, unless its settings file already has an `images`
    /// section.
    pub fn enable_image_server(&self, id: u32, data: &Path) -> Result<(), DevClusterError> {
        if self.simulation.is_none() || has_section(data, "images") {
            return Ok(());
        }
        let listen = format!("{}.{}:{IMAGES_PORT}", self.network, 100 + id);
        let images = json!({"listen": listen, "folder": self.directory.join("images")});
        append_section(data, "images", &images)
    }

    /// Runs the jobs that create the demo's config values and devices. Marker files keep a restart
    /// from creating them again.
    pub async fn create_sample_data(
        &self,
        client: &DevClusterAdminClient,
    ) -> Result<(), DevClusterError> {
        let marker = self.directory.join("has-values");
        if !marker.exists() {
            let etc = template_output_folder(self.directory.parent().unwrap_or(&self.directory));
            add_sample_template(client, &etc).await.map_err(DevClusterError::Call)?;
            add_sample_config(client).await.map_err(DevClusterError::Call)?;
            durable_file::replace_atomically(&marker, b"", 0o600)
                .map_err(DevClusterError::Write)?;
        }
        let marker = self.directory.join("has-machines");
        if let Some(machines) = self.machines().filter(|_| !marker.exists()) {
            register_simulated_machines(client, machines).await.map_err(DevClusterError::Call)?;
            durable_file::replace_atomically(&marker, b"", 0o600)
                .map_err(DevClusterError::Write)?;
        }
        Ok(())
    }

    /// Describes the simulated machines for the startup output of `tiebeamd dev`.
    pub fn summary(&self) -> String {
        match self.machines() {
            Some(SimulatedMachinesInfo { devices, powered_off, fails_updates, .. }) => format!(
                "demo: {} simulated machines. {powered_off} starts powered off, and updates of \
                 {fails_updates} fail.\nfirmware files are loaded from {}",
                devices.len(),
                self.directory.join("images").display()
            ),
            None => "demo: there are no simulated machines, because python3 (3.9 or newer) is \
                     not installed."
                .to_owned(),
        }
    }
}

/// Builds a tar archive of the example plug-in in `etc/plugins/disk`.
fn build_sample_plugin_archive() -> std::io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, mode, text) in [
        ("plugin.yaml", 0o644, include_str!("../../../../etc/plugins/disk/plugin.yaml")),
        ("largest", 0o755, include_str!("../../../../etc/plugins/disk/largest")),
    ] {
        let mut header = tar::Header::new_ustar();
        header.set_size(text.len() as u64);
        header.set_mode(mode);
        archive.append_data(&mut header, name, text.as_bytes())?;
    }
    archive.into_inner()
}

async fn add_sample_template(
    client: &DevClusterAdminClient,
    etc: &Path,
) -> Result<(), DevAdminCallError> {
    let reason = Some("set up the demo");
    let value = json!({"path": "app/motd", "value": "Welcome"});
    client.run_job_with_reason("config_set", value, reason).await?;
    let path = format!("{}/motd-{{node}}", etc.display());
    let files = json!({path: {"text": "{{ app.motd }}\nThis is {{ node.name }}.\n"}});
    let template = json!({"name": "motd", "reads": ["app/motd"], "files": files});
    client.run_job_with_reason("template_set", template, reason).await.map(drop)
}

async fn add_sample_config(client: &DevClusterAdminClient) -> Result<(), DevAdminCallError> {
    client
        .upload("plugins/disk-1.0.tar", build_sample_plugin_archive().unwrap_or_default())
        .await?;
    let plugin = json!({"file": "disk-1.0.tar"});
    client.run_job_with_reason("plugin_add", plugin, Some("set up the demo")).await?;
    let bucket = json!({"bucket_name": "site", "public": true});
    client.run_job_with_reason("bucket_add", bucket, Some("set up the demo")).await?;
    let page = json!({"path": "site/index.html", "content": "<h1>Shop</h1>\n"});
    client.run_job_with_reason("file_put", page, Some("set up the demo")).await?;
    let web = json!({"host": "shop.example.org", "port": 80, "workers": 8});
    for (path, value, reason) in [
        ("app/web", web, "first deployment"),
        ("app/web/port", json!(8080), "move behind the load balancer"),
        ("app/web/workers", json!(16), "ticket 4702"),
    ] {
        let params = json!({"path": path, "value": value});
        client.run_job_with_reason("config_set", params, Some(reason)).await?;
    }
    Ok(())
}

async fn register_simulated_machines(
    client: &DevClusterAdminClient,
    machines: &SimulatedMachinesInfo,
) -> Result<(), DevAdminCallError> {
    let run = |job, params| client.run_job_with_reason(job, params, Some("set up the demo"));
    let credential = json!({"name": "bmc", "user": machines.user, "secret": machines.password});
    run("credential_set", credential).await?;
    let profile = json!({
        "bmc": {"credential": "bmc"},
        // Add a TCP port check. The simulated machines have no ssh, so only an open port can show
        // that a machine is up.
        "checks": [format!("port:{}", machines.service_port)],
        "look_s": POLL_S,
        "per_day": 8,
        // Reboot only by a power cycle. The simulated machines have no ssh and no PDU outlets, and
        // a power cycle takes the least time to confirm.
        "ladder": ["cycle"],
    });
    run("device_define", json!({"what": "profile", "name": "default", "as": profile})).await?;
    let advice = json!({"when": {"state": "off"}, "do": "device_reboot"});
    run("device_define", json!({"what": "advice", "name": "off", "as": advice})).await?;
    let inventory = Value::Object(machines.devices.clone()).to_string();
    run("device_import", json!({"format": "yaml", "text": inventory})).await?;
    run("device_trust", json!({"devices": "all"})).await?;
    run("firmware_image_load", json!({"from": "dell/Catalog.xml"})).await?;
    let update = json!({"devices": machines.fails_updates, "targets": ["BIOS*"], "unseen": true});
    match client.run_job_with_reason("firmware_update", update, Some("CHG 790")).await {
        // This update is meant to fail, so that the history has a failure to look at.
        Ok(_) | Err(DevAdminCallError::Job { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_never_share_the_second_number_with_the_nodes() {
        assert_eq!(simulator_subnet([127, 0, 0, 11].into()), "127.1.11");
        for third in 0..=255 {
            assert!(!simulator_subnet([127, 7, third, 1].into()).starts_with("127.7."));
        }
    }
}
