//! Whether a device is a member of this cluster. The field `node` may have been forgotten, and that
//! must not cost the cluster its majority.

use crate::{Run, select};
use tiebeam_devices::address::Address;
use tiebeam_devices::entry::Device;
use tiebeam_devices::order::Finding;
use tiebeam_devices::select::texts;

/// The member that runs on a device, and the evidence.
pub(super) fn member_on(run: &Run, device: &Device, seen: &Finding) -> Option<(u32, &'static str)> {
    let Device { entry, target } = device;
    let mut hosts: Vec<String> = seen.addresses.iter().map(ToString::to_string).collect();
    hosts.extend([&target.name, &target.address.host].into_iter().chain(&entry.also).cloned());
    let is_device = |host: &str| hosts.iter().any(|own| own.eq_ignore_ascii_case(host));
    let uuid = seen.systems.first().map_or(&target.is, |system| &system.is).uuid.as_deref();
    select::members(run).into_iter().find_map(|(node, member)| {
        let machine = &run.world().node_facts(node)["machine"];
        let advertised = member["address"].as_str().and_then(|text| Address::parse(text).ok());
        let mut addresses = texts(&machine["addresses"]).chain(advertised.iter().map(|a| &*a.host));
        let signs = [
            (entry.node == Some(node), "its field `node`"),
            (uuid.is_some() && uuid == machine["uuid"].as_str(), "its UUID"),
            (addresses.any(is_device), "its address"),
            (member["name"].as_str().is_some_and(is_device), "its name"),
        ];
        signs.into_iter().find_map(|(holds, sign)| holds.then_some((node, sign)))
    })
}
