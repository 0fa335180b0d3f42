//! Finds the config paths that were edited manually in the published `cluster.yaml`. Values are
//! omitted, because the edit may contain a secret.

use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path as FilePath;
use tiebeam_core::ConfigPath;
use tiebeam_core::node_anomaly_notices::{NAME_BYTES_MAX, PATHS_MAX};
use tiebeam_proto::yaml;

/// A larger file is kept, but its paths are not named, because parsing it takes too much memory.
const FILE_BYTES_MAX: u64 = 32 << 20;

/// Returns the first paths at which `edited` differs from the published revision named in its
/// header. Returns `None` if that revision is missing from `folder`, or if the edited file is not
/// valid YAML.
pub fn edited_config_paths(folder: &FilePath, edited: &FilePath) -> Option<Vec<String>> {
    let read = |file: &FilePath| {
        let fits = std::fs::metadata(file).ok()?.len() <= FILE_BYTES_MAX;
        fits.then(|| std::fs::read_to_string(file).ok())?
    };
    let text = read(edited)?;
    let revision: u64 =
        text.lines().find_map(|line| line.strip_prefix("# revision: "))?.parse().ok()?;
    let published = read(&folder.join(format!("cluster-{revision}.yaml")))?;
    let value = |text: &str| yaml::read(text).ok()??.to_value().ok();
    let mut paths = Vec::new();
    collect_changed_paths(
        &ConfigPath::root(),
        value(&published).as_ref(),
        Some(&value(&text)?),
        &mut paths,
    );
    Some(paths)
}

fn collect_changed_paths(
    at: &ConfigPath,
    old: Option<&Value>,
    new: Option<&Value>,
    paths: &mut Vec<String>,
) {
    if old == new || paths.len() == PATHS_MAX {
        return;
    }
    let (Some(Value::Object(old)), Some(Value::Object(new))) = (old, new) else {
        let text = at.as_str();
        if !text.is_empty() && text.len() <= NAME_BYTES_MAX && !text.contains(char::is_control) {
            paths.push(text.to_owned());
        }
        return;
    };
    for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
        collect_changed_paths(&at.child(name), old.get(name), new.get(name), paths);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeamd_store::durable_file::scratch::ScratchFolder;

    #[test]
    fn changed_added_and_removed_paths_are_named() {
        let folder = ScratchFolder::new();
        let edited = folder.path().join("edited-1.yaml");
        let published = "# revision: 4\napp:\n  a: 1\n  b: 2\n  same: 3\n";
        std::fs::write(folder.path().join("cluster-4.yaml"), published).unwrap();
        std::fs::write(&edited, "# revision: 4\napp:\n  a: 5\n  c: 2\n  same: 3\n").unwrap();
        assert_eq!(
            edited_config_paths(folder.path(), &edited).unwrap(),
            ["app/a", "app/b", "app/c"]
        );
        std::fs::write(&edited, "# revision: 4\napp: [\n").unwrap();
        assert_eq!(edited_config_paths(folder.path(), &edited), None);
    }
}
