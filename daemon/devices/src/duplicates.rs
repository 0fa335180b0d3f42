//! Finds machines that are registered under several names, from what `device_trust` has stored.

use crate::config::is_placeholder_serial;
use std::collections::BTreeMap;
use tiebeam_core::ConfigTree;
use tiebeam_core::config::tree::TreeNode;

/// All must be equal. Blades may share a serial number and a key, and cloned boards a UUID.
const FACTS: [(&str, &str); 4] =
    [("is", "serial"), ("is", "uuid"), ("pins", "bmc"), ("pins", "system")];

fn fact<'a>(entry: &'a TreeNode, (map, key): (&str, &str)) -> Option<&'a str> {
    entry.as_map()?.get(map)?.string_field(key)
}

/// `None` for a device without a real serial number.
fn identity(entry: &TreeNode) -> Option<[Option<&str>; 4]> {
    let facts = FACTS.map(|path| fact(entry, path));
    facts[0].is_some_and(|serial| !is_placeholder_serial(serial)).then_some(facts)
}

fn entries(config: &ConfigTree) -> impl Iterator<Item = (&str, &TreeNode)> {
    config.children(&["devices"]).map(|(name, entry)| (&name[..], &**entry))
}

/// The other devices that are the same machine. This scans all devices.
pub fn other_names<'a>(config: &'a ConfigTree, device: &str) -> Vec<&'a str> {
    let own = config.get_by_segments(&["devices", device]).and_then(|entry| identity(entry));
    let Some(own) = own else { return Vec::new() };
    let is_same = |entry| FACTS.into_iter().zip(own).all(|(path, own)| fact(entry, path) == own);
    let others = entries(config).filter(|(name, entry)| is_same(entry) && *name != device);
    others.map(|(name, _)| name).collect()
}

/// The names of each machine that has more than one.
pub fn find_all(config: &ConfigTree) -> Vec<Vec<&str>> {
    let mut machines = BTreeMap::<_, Vec<&str>>::new();
    for (name, entry) in entries(config) {
        if let Some(identity) = identity(entry) {
            machines.entry(identity).or_default().push(name);
        }
    }
    machines.into_values().filter(|names| names.len() > 1).collect()
}
