//! The formats with one plain line for each host or range: genders, pdsh and `/etc/hosts`.

use crate::builder::{ImportedDeviceListBuilder, InventoryParseResult};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Prefixes of the default names that operating systems put into every hosts file.
const STOCK_NAMES: [&str; 9] = [
    "localhost",
    "broadcasthost",
    "ip6-",
    "ipv6-allhosts",
    "ipv6-allnodes",
    "ipv6-allrouters",
    "ipv6-local",
    "ipv6-loopback",
    "ipv6-mcastprefix",
];

/// The words of a line, without its comment.
pub fn split_line_words(line: &str) -> Vec<&str> {
    line.split('#').take(1).flat_map(str::split_whitespace).collect()
}

pub fn is_stock_hosts_file_name(name: &str) -> bool {
    STOCK_NAMES.iter().any(|stock| name.starts_with(stock))
}

/// Calls `read_line` with the words of each non-empty line.
pub fn for_each_line(
    text: &str,
    builder: &mut ImportedDeviceListBuilder,
    mut read_line: impl FnMut(&[&str], &mut ImportedDeviceListBuilder) -> InventoryParseResult,
) -> InventoryParseResult {
    for (at, line) in text.lines().enumerate() {
        builder.line = at + 1;
        if line.starts_with("#include ") {
            return Err(builder
                .error_at_line("#include is not followed; put that file's lines in its place"));
        }
        let words = split_line_words(line);
        if !words.is_empty() {
            read_line(&words, builder)?;
        }
    }
    Ok(())
}

pub fn read_genders_line(
    words: &[&str],
    builder: &mut ImportedDeviceListBuilder,
) -> InventoryParseResult {
    let (list, attributes) = match words {
        [list] => (list, ""),
        [list, attributes] => (list, *attributes),
        _ => {
            let form = "write hosts, a blank, then attributes with commas and no blanks";
            return Err(builder.error_at_line(form));
        }
    };
    let names = builder.expand_host_list(list)?;
    // Estimate the size that these attributes will take as JSON in the configuration, to reject an
    // oversized line early. Quotes add at least two bytes to a bare attribute, and four to a
    // `label=value` pair.
    let quotes = 2 * attributes.split(',').count() + 2 * attributes.matches('=').count();
    builder.check_fits_in_config(names.len() * (attributes.len() + quotes))?;
    for name in names {
        builder.get_or_add_device(&name)?;
        let mut labels = BTreeSet::new();
        for attribute in attributes.split(',') {
            match attribute.split_once('=') {
                Some((label, _)) if !labels.insert(label) => {
                    builder.warn(format!("`{label:.63}` is repeated; its first value counts"));
                }
                Some((label, value)) => {
                    let parts: Vec<_> = value.split("%%").map(|p| p.replace("%n", &name)).collect();
                    builder.set_label(&name, label, &parts.join("%"))?;
                }
                None => builder.add_to_group(&name, attribute)?,
            }
        }
    }
    Ok(())
}

pub fn read_pdsh_line(
    words: &[&str],
    builder: &mut ImportedDeviceListBuilder,
) -> InventoryParseResult {
    for name in builder.expand_host_list(&words.join(","))? {
        builder.get_or_add_device(&name)?;
    }
    Ok(())
}

/// Maps each name in a hosts file to its device and that device's address.
type DeviceByHostName = BTreeMap<String, (String, IpAddr)>;

/// Reads a hosts file. If a name appears on several lines, the first line wins, as in the resolver.
pub fn parse_hosts_file(
    text: &str,
    builder: &mut ImportedDeviceListBuilder,
) -> InventoryParseResult {
    let mut owners = DeviceByHostName::new();
    for_each_line(text, builder, |words, builder| {
        if words[1..].iter().any(|name| is_stock_hosts_file_name(name)) {
            return Ok(());
        }
        match (words[0].parse(), &words[1..]) {
            (Ok(ip), names @ [_, ..]) => add_host((words[0], ip), names, &mut owners, builder),
            _ => Err(builder.error_at_line("write an IP address, then the names")),
        }
    })
}

fn add_host(
    (address, ip): (&str, IpAddr),
    names: &[&str],
    owners: &mut DeviceByHostName,
    builder: &mut ImportedDeviceListBuilder,
) -> InventoryParseResult {
    let owner_of = |name: &&str| owners.get(&name.to_ascii_lowercase());
    let at_same_address = || names.iter().filter_map(owner_of).find(|(_, known)| *known == ip);
    let owner = owner_of(&names[0]).or_else(at_same_address).cloned();
    let (device, ip) = owner.unwrap_or_else(|| (names[0].to_owned(), ip));
    builder.merge_fields(&device, &json!({"address": address}))?;
    for name in names {
        let (owner, _) = owners.entry(name.to_ascii_lowercase()).or_insert((device.clone(), ip));
        if *owner != device {
            builder.warn(format!("{name:.63} stays a name of {owner}, as an earlier line says"));
        } else if !name.eq_ignore_ascii_case(&device) {
            builder.merge_fields(&device, &json!({"also": [name]}))?;
        }
    }
    Ok(())
}
