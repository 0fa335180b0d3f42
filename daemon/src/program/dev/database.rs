//! PostgreSQL support for `tiebeamd dev`: gives each node a directory for database volumes, creates
//! the database that `--database` names, and stops the instances at exit.

use super::admin_client::{DevAdminCallError, DevClusterAdminClient};
use super::settings_sections::{allow_directory_traversal, append_section, has_section};
use super::{DevClusterError, io_error};
use crate::features::databases::child_process;
use crate::local::settings::NodeSettings;
use serde_json::json;
use std::fs;
use std::path::Path;
use tiebeam_databases::node_requests::{DatabaseNodeSettings, NodeOperation, NodeRequest};

/// The environment variable that gives the `--exec` command the database's connection URI,
/// including the password.
pub const URI_VARIABLE: &str = "TIEBEAM_DATABASE";
const DISK: &str = "disk1";
const VOLUME: &str = "DataVolume1";
const INSTANCES_MAX: usize = 5;

/// Loads a node's settings as its daemon does. This process's environment variables apply, because
/// the daemon inherits them.
fn load_node_settings(data: &Path) -> Option<NodeSettings> {
    NodeSettings::load(data, std::env::vars_os(), &[]).ok()
}

pub fn is_postgres_installed(data: &Path) -> bool {
    let settings = load_node_settings(data).map(|settings| settings.databases).unwrap_or_default();
    !tiebeamd_postgres::programs::installed_versions(&settings).is_empty()
}

/// Creates a directory for a node's database volumes, and adds it to the node's settings as the
/// disk `disk1`. Does nothing if the settings file already has a `databases` section.
pub fn configure_node_disk(cluster: &Path, id: u32, data: &Path) -> Result<(), DevClusterError> {
    if has_section(data, "databases") {
        return Ok(());
    }
    let disks = cluster.join("disks");
    let disk = disks.join(format!("n{id}"));
    fs::create_dir_all(&disk).map_err(io_error(format!("create {}", disk.display())))?;
    let mut section = json!({"disks": {DISK: disk}});
    if nix::unistd::Uid::effective().is_root() {
        // PostgreSQL runs as an unprivileged user, which needs permission to traverse these
        // directories.
        for directory in [cluster, &disks, &disk] {
            allow_directory_traversal(directory)?;
        }
        let default = DatabaseNodeSettings::default().user;
        if !matches!(nix::unistd::User::from_name(&default), Ok(Some(_))) {
            section["user"] = json!("nobody");
        }
    }
    append_section(data, "databases", &section)
}

/// Creates and starts the database on all nodes, unless it exists. Its role `admin` has the
/// password of the cluster's `admin`. Returns the connection URI with that password.
pub async fn ensure_database(
    client: &DevClusterAdminClient,
    name: &str,
    node_count: usize,
    password: &str,
) -> Result<String, DevAdminCallError> {
    let named = json!({"db_name": name});
    let databases = client.run_job("db_list", json!({})).await?;
    if databases.as_array().is_some_and(|names| names.contains(&json!(name))) {
        client.run_job("db_start", json!({"db_name": name, "timeout": 60})).await?;
    } else {
        let volumes = client.run_job("st_volume_list", json!({})).await?;
        if !volumes.as_array().into_iter().flatten().any(|volume| volume["name"] == VOLUME) {
            let volume = json!({"name": VOLUME, "type": "data", "disk": DISK, "size": "1 GiB",
                "nodes": "all", "redundancy": node_count.min(2)});
            client.run_job("st_volume_create", volume).await?;
        }
        let database = json!({"db_name": name, "data_volume_name": VOLUME, "nodes": "all",
            "num_active_nodes": node_count.min(INSTANCES_MAX), "mem_size": "256 MiB",
            "password": password});
        client.run_job("db_create", database).await?;
    }
    let info = client.run_job("db_info", named).await?;
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    let login = format!(":{}@", password.bytes().map(encode).collect::<String>());
    Ok(info["connect"].as_str().unwrap_or_default().replacen('@', &login, 1))
}

/// Stops every PostgreSQL instance in this node's volume directory. The node's daemon must already
/// be stopped.
pub async fn stop_instances(cluster: &Path, id: u32, data: &Path) {
    let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let name_of = |entry: &fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    let (Some(mut settings), Ok(program)) = (load_node_settings(data), std::env::current_exe())
    else {
        return;
    };
    let disk = cluster.join(format!("disks/n{id}"));
    settings.databases.disks.insert(DISK.to_owned(), disk.clone());
    for volume in entries(&disk) {
        for instance in entries(&volume.path()).filter(|e| e.path().join("agent.lock").exists()) {
            let operation = NodeOperation::StopInstance { directory: name_of(&instance) };
            let request = NodeRequest { disk: DISK.into(), volume: name_of(&volume), operation };
            let timeout_s = request.operation.timeout_s();
            let listen = settings.listen.ip();
            let input = child_process::encode_volume_request(
                &settings.databases,
                listen,
                request,
                None,
                None,
            );
            if let Err(error) = child_process::run_volume_request(&program, &input, timeout_s).await
            {
                eprintln!("tiebeamd: cannot stop {}: {error}", instance.path().display());
            }
        }
    }
}
