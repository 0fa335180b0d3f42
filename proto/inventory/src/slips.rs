//! Finds the slips in a whole inventory that change which machine a job reaches. No single line
//! shows them, and the inventory is imported as it is.

use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The cases of one slip that a warning names.
const NAMED_MAX: usize = 3;

type Devices = BTreeMap<String, Value>;

pub fn warnings(devices: &Devices) -> Vec<String> {
    let mut warnings = Vec::from_iter(addresses_in_labels(devices).take(NAMED_MAX));
    warnings.extend(groups_in_two_spellings(devices).take(NAMED_MAX));
    warnings.extend(shared_addresses(devices).take(NAMED_MAX));
    warnings
}

fn addresses_in_labels(devices: &Devices) -> impl Iterator<Item = String> {
    let (mut has_only_addresses, mut seen) = (BTreeMap::new(), BTreeSet::new());
    if devices.values().all(|fields| fields["address"].is_null()) {
        for (label, value) in devices.values().filter_map(|it| it["labels"].as_object()).flatten() {
            let address = value.as_str().and_then(|text| text.split('/').next());
            let is_address = address.is_some_and(|text| text.parse::<IpAddr>().is_ok());
            // An address that devices share is that of something else, such as their gateway.
            let is_own = is_address && seen.insert((label, address));
            *has_only_addresses.entry(label).or_insert(true) &= is_own;
        }
    }
    has_only_addresses.into_iter().filter(|(_, only)| *only).map(|(label, _)| {
        format!(
            "`{label}` has only IP addresses, but is stored as a label, so each device is reached \
             by its name. To use these addresses, rename that column to `address`"
        )
    })
}

fn groups_in_two_spellings(devices: &Devices) -> impl Iterator<Item = String> {
    let mut spellings = BTreeMap::<String, BTreeSet<&str>>::new();
    let groups = devices.values().filter_map(|fields| fields["groups"].as_array()).flatten();
    for group in groups.filter_map(Value::as_str) {
        spellings.entry(group.to_lowercase()).or_default().insert(group);
    }
    spellings.into_values().filter(|all| all.len() > 1).map(|all| {
        let names = Vec::from_iter(all.into_iter().take(NAMED_MAX)).join("` and `");
        format!("the groups `{names}` differ only in case, and a job on one misses the other")
    })
}

fn shared_addresses(devices: &Devices) -> impl Iterator<Item = String> {
    let mut users = BTreeMap::<_, Vec<&str>>::new();
    for (name, fields) in devices {
        if let Some(address) = fields["address"].as_str() {
            users.entry((address, fields["ssh"]["port"].as_u64())).or_default().push(name);
        }
    }
    users.into_iter().filter(|(_, names)| names.len() > 1).map(|((address, _), names)| {
        format!(
            "{} and {} have the same address {address:.63}, so a job on both reaches one machine \
             twice",
            names[0], names[1]
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_slip_is_named_and_its_harmless_neighbour_is_not() {
        let ip = |text: &str| json!({"labels": {"host_ip": text}});
        let port = |port: u16| json!({"address": "gw", "ssh": {"port": port}});
        for (a, b, expected) in [
            (ip("10.0.0.1"), ip("fd00::1/64"), Some("`host_ip` has only")),
            (ip("10.0.0.1"), ip("dhcp"), None),
            (ip("10.0.0.1"), ip("10.0.0.1"), None),
            (ip("10.0.0.1"), json!({"address": "10.0.0.2"}), None),
            (json!({"groups": ["gpu"]}), json!({"groups": ["GPU"]}), Some("`GPU` and `gpu`")),
            (json!({"groups": ["gpu"]}), json!({"groups": ["gpu"]}), None),
            (port(22), port(22), Some("a and b have the same address gw")),
            (port(22), port(23), None),
        ] {
            let found = warnings(&[("a".to_owned(), a), ("b".to_owned(), b)].into());
            assert_eq!(found.len(), usize::from(expected.is_some()), "{found:?}");
            assert!(found.concat().contains(expected.unwrap_or_default()), "{found:?}");
        }
    }
}
