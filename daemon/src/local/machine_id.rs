//! Identifies the machine on which this node runs, so that a job can recognise that a managed
//! device is also a cluster member.

use std::net::IpAddr;
use tiebeam_jobs::shared::node_facts::Machine;

/// The system's UUID and addresses, as far as the daemon's user may read them.
pub fn machine_uuid_and_addresses() -> Machine {
    let uuid = std::fs::read_to_string("/sys/class/dmi/id/product_uuid").ok();
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let addresses = interfaces.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or(address.as_sockaddr_in6().map(|v6| v6.ip().into()))
    });
    let addresses = addresses.filter(|ip| !ip.is_loopback()).map(|ip| ip.to_string()).collect();
    // Use an empty string instead of null, which breaks strict XML-RPC clients of `node_info`, such
    // as Ruby's.
    let uuid = Some(uuid.unwrap_or_default().trim().to_lowercase());
    Machine { uuid, addresses, ..Machine::default() }
}
