//! Adds the sections that a development node needs to its settings file.

use super::{DevClusterError, io_error};
use serde_json::{Value, json};
use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

pub fn has_section(data: &Path, name: &str) -> bool {
    let text = fs::read_to_string(data.join(crate::local::settings::FILE)).unwrap_or_default();
    text.lines().any(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(':')))
}

pub fn append_section(data: &Path, name: &str, section: &Value) -> Result<(), DevClusterError> {
    let file = data.join(crate::local::settings::FILE);
    let opened = fs::File::options().append(true).create(true).open(&file);
    opened
        .and_then(|mut file| writeln!(file, "\n{name}: {section}"))
        .map_err(io_error(format!("write {}", file.display())))
}

/// Lets other users pass through a directory, without listing it.
pub fn allow_directory_traversal(directory: &Path) -> Result<(), DevClusterError> {
    let mode = fs::metadata(directory).map(|found| found.permissions().mode() | 0o011);
    mode.and_then(|mode| fs::set_permissions(directory, Permissions::from_mode(mode)))
        .map_err(io_error(format!("change the mode of {}", directory.display())))
}

/// The folder in which file templates may write their rendered files. All nodes of a development
/// cluster share it.
pub fn template_output_folder(cluster: &Path) -> PathBuf {
    cluster.canonicalize().unwrap_or_else(|_| cluster.to_owned()).join("etc")
}

/// Adds a `files` section to a node's settings file, unless it has one. The section sets the folder
/// for bucket files and plug-ins, and the folder in which templates may write.
pub fn add_files_section(cluster: &Path, id: u32, data: &Path) -> Result<(), DevClusterError> {
    if has_section(data, "files") {
        return Ok(());
    }
    if nix::unistd::Uid::effective().is_root() {
        allow_directory_traversal(cluster)?;
    }
    let allowed = template_output_folder(cluster);
    tiebeamd_store::durable_file::create_readable_dirs(&allowed)
        .map_err(io_error(format!("create {}", allowed.display())))?;
    let folder = cluster.join(format!("files/n{id}"));
    append_section(data, "files", &json!({"folder": folder, "allow": [allowed]}))
}
