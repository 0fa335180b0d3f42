//! Detects addresses on which a node's settings and the cluster configuration disagree.

use crate::local::settings::{NodeSettings, split_host_port};
use std::net::IpAddr;
use tiebeam_core::State;

/// Describes each node address in the cluster configuration that contradicts this node's local
/// settings file.
pub fn address_mismatch_problems(state: &State, node: u32, settings: &NodeSettings) -> Vec<String> {
    let configured = |node: u32| {
        state.config.get_by_segments(&["nodes", &node.to_string()])?.string_field("address")
    };
    let own = configured(node).filter(|address| is_address_outdated(address, settings));
    let own = own.map(|address| {
        let new = settings.advertised_address();
        format!(
            "the configuration has {address} for node {node}, which is at {new}: run `node_modify \
             nid: {node} address: {new}`. If {address} leads here too, set `advertise` to it"
        )
    });
    let given = settings.peer.addresses_by_node().unwrap_or_default();
    let others = given.into_iter().filter(|(other, _)| *other != node).filter_map(|(other, new)| {
        let address = configured(other).filter(|address| *address != new)?;
        Some(format!(
            "the configuration has {address} for node {other}, and peer.addresses has {new}: run \
             `node_modify nid: {other} address: {new}`"
        ))
    });
    own.into_iter().chain(others).collect()
}

/// Whether the configured address matches neither `advertise` nor `listen`. For a host name only
/// the port is compared, because the name may resolve to any address of the node.
fn is_address_outdated(configured: &str, settings: &NodeSettings) -> bool {
    let Some((host, port)) = split_host_port(configured) else { return false };
    let matches_own = |own: &str| {
        split_host_port(own).is_some_and(|(own_host, own_port)| {
            let is_same = match (host.parse::<IpAddr>(), own_host.parse::<IpAddr>()) {
                (Ok(host), Ok(own_host)) => host == own_host,
                _ => true,
            };
            is_same && port == own_port
        })
    };
    !matches_own(&settings.advertised_address()) && !matches_own(&settings.listen.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_moved_if_neither_listen_nor_advertise_fits() {
        let moved = |configured, listen: &str, advertise: Option<&str>| {
            let advertise = advertise.map(str::to_owned);
            let listen = listen.parse().unwrap();
            is_address_outdated(
                configured,
                &NodeSettings { listen, advertise, ..NodeSettings::default() },
            )
        };
        assert!(!moved("10.0.0.1:7", "10.0.0.1:7", None));
        assert!(moved("10.0.0.1:7", "10.0.0.2:7", None));
        assert!(moved("10.0.0.1:7", "10.0.0.1:8", None));
        assert!(moved("10.0.0.1:7", "0.0.0.0:7", Some("10.0.0.2:7")));
        assert!(!moved("10.0.0.1:7", "192.168.0.1:8", Some("10.0.0.1:7")));
        assert!(!moved("n11.example.org:7", "10.0.0.2:7", None));
    }
}
