//! Looks into `host_vars` and `group_vars` beside an Ansible inventory, which an import does not
//! read.

use crate::cli::output::cli_error::CliError;
use std::path::{Path, PathBuf};
use tiebeam_inventory::{InventoryFormat, decode_inventory_text, device_variable_in};

/// Links may form a cycle.
const DEPTH_MAX: usize = 8;

pub(super) fn advice(inventory: &str) -> String {
    let inventory = tiebeam_proto::shell::shell_quote(inventory);
    format!("for Ansible, import the output of `ansible-inventory --list -i {inventory}`")
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// The name without one of the extensions that Ansible reads.
fn stem(path: &Path) -> &str {
    let name = path.file_name().and_then(|it| it.to_str()).unwrap_or_default();
    [".yml", ".yaml", ".json"].iter().find_map(|it| name.strip_suffix(it)).unwrap_or(name)
}

/// The first file at or below `path` that sets or may set a device's field, with a clause on it.
fn find_field(path: PathBuf, depth: usize) -> Option<(PathBuf, String)> {
    if path.is_file() {
        let text = std::fs::read(&path).ok().and_then(|it| decode_inventory_text(&it).ok());
        return match text.as_deref().map_or(Err("cannot be read"), device_variable_in) {
            Ok(variable) => Some((path, format!("sets {}", variable?))),
            Err(why) => Some((path, format!("{why}, so it may set an address or a port"))),
        };
    }
    let is_read = |it: &PathBuf| {
        let has_extension = it.extension().is_some() && it.file_name() == Some(stem(it).as_ref());
        depth < DEPTH_MAX
            && !has_extension
            && !stem(it).starts_with('.')
            && !stem(it).ends_with('~')
    };
    entries(&path).filter(is_read).find_map(|below| find_field(below, depth + 1))
}

/// Refuses an import that would lack addresses, ports or users. Any other variable there would only
/// become a label, so this returns a warning for it.
pub(super) fn check(file: &str, format: Option<&str>, text: &str) -> Result<Vec<String>, CliError> {
    let folders = ["host_vars", "group_vars"].map(|name| Path::new(file).with_file_name(name));
    // Only the output of `ansible-inventory --list` has this key, and it is complete.
    if file == "-" || text.contains("\"hostvars\"") || !folders.iter().any(|it| it.is_dir()) {
        return Ok(Vec::new());
    }
    let parsed = tiebeam_inventory::parse_with_groups(format, text).ok();
    let Some((inventory, groups)) = parsed.filter(|it| it.0.format == InventoryFormat::Ansible)
    else {
        return Ok(Vec::new());
    };
    let of_hosts = entries(&folders[0]).filter(|it| inventory.devices.contains_key(stem(it)));
    let is_group = |name: &str| ["all", "ungrouped"].contains(&name) || groups.contains(name);
    let of_groups = entries(&folders[1]).filter(|it| is_group(stem(it)));
    if let Some((path, clause)) = of_hosts.chain(of_groups).find_map(|it| find_field(it, 0)) {
        let message = format!("{} {clause}, and an import reads only {file}", path.display());
        return Err(CliError::usage_with_hint(message, advice(file)));
    }
    let unread = folders.iter().filter(|it| it.is_dir());
    Ok(unread.map(|it| format!("{}/ gives no labels; {}", stem(it), advice(file))).collect())
}
