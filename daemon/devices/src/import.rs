//! Reading the files in which sites list their machines, and adding them to what is stored.

use crate::entry::check_name;
use crate::hostlist;
use crate::registry::{Section, numbers_as_texts};
use serde_json::{Value, json};
use std::net::IpAddr;
use tiebeam_proto::{RpcError, yaml};

/// The devices of one line with their fields.
type Line = Result<Vec<(String, Value)>, String>;

/// The entries that a file describes.
///
/// # Errors
/// Names the line that cannot be read.
pub fn read(format: &str, text: &str) -> Result<Section, RpcError> {
    let text = text.trim_start_matches('\u{feff}');
    let devices = match format {
        "genders" => by_line(text, genders),
        "pdsh" => by_line(text, pdsh),
        "hosts" => by_line(text, hosts),
        "yaml" => entries(text),
        _ => return Err(RpcError::invalid("format", "give genders, pdsh, hosts or yaml")),
    };
    match devices.map_err(|why| RpcError::invalid("text", why))? {
        devices if devices.is_empty() => Err(RpcError::invalid("text", "the file has no device")),
        devices => Ok(devices),
    }
}

fn entries(text: &str) -> Result<Section, String> {
    let mut devices: Section = yaml::from_str(text).map_err(|error| error.to_string())?;
    for (name, fields) in &mut devices {
        if !fields.is_object() && !fields.is_null() {
            return Err(format!("{name:.63} must have a map of fields"));
        }
        numbers_as_texts(fields);
    }
    Ok(devices)
}

fn by_line(text: &str, read: fn(&[&str]) -> Line) -> Result<Section, String> {
    let (mut devices, mut mentions) = (Section::new(), 0);
    for (at, line) in text.replace("\r\n", "\n").split(['\n', '\r']).enumerate() {
        let wrong = |why: &str| format!("line {}: {why}", at + 1);
        if line.starts_with("#include ") {
            return Err(wrong("#include is not followed; put that file's lines in its place"));
        }
        let words: Vec<&str> = line.split('#').take(1).flat_map(str::split_whitespace).collect();
        for (name, fields) in read(&words).map_err(|why| wrong(&why))? {
            check_name("devices", &name).map_err(|error| wrong(&error.message))?;
            // Of two addresses the first counts, as for the resolver. Two labels are a mistake.
            let differing = fill_in(devices.entry(name.clone()).or_default(), &fields);
            if let Some(label) = differing.iter().find(|field| field.starts_with("labels")) {
                return Err(wrong(&format!("an earlier line gives {name} another {label}")));
            }
            mentions += 1;
        }
        if mentions > 8 * hostlist::NAMES_MAX {
            return Err(wrong("the file stands for too many names; import a part of it"));
        }
    }
    Ok(devices)
}

fn genders(words: &[&str]) -> Line {
    let (list, attributes) = match words {
        [] => return Ok(Vec::new()),
        [list] => (list, ""),
        [list, attributes] => (list, *attributes),
        _ => return Err("write hosts, a blank, then attributes with commas and no blanks".into()),
    };
    let fields = |name: String| {
        let mut fields = json!({});
        // Many files give every host the attribute `all`, which is a selector here anyway.
        for attribute in attributes.split(',').filter(|word| !["", "all"].contains(word)) {
            let more = match attribute.split_once('=') {
                Some((label, value)) => {
                    let parts: Vec<_> = value.split("%%").map(|p| p.replace("%n", &name)).collect();
                    json!({"labels": {label: parts.join("%")}})
                }
                None => json!({"groups": [attribute]}),
            };
            fill_in(&mut fields, &more);
        }
        (name, fields)
    };
    Ok(hostlist::expand(list)?.into_iter().map(fields).collect())
}

fn pdsh(words: &[&str]) -> Line {
    Ok(hostlist::expand(&words.join(","))?.into_iter().map(|name| (name, json!({}))).collect())
}

fn hosts(words: &[&str]) -> Line {
    let is_own =
        |name: &str| ["localhost", "ip6-", "broadcasthost"].iter().any(|own| name.starts_with(own));
    match words {
        [] => Ok(Vec::new()),
        [_, names @ ..] if names.iter().any(|name| is_own(name)) => Ok(Vec::new()),
        [address, name, also @ ..] if address.parse::<IpAddr>().is_ok() => {
            let also = (!also.is_empty()).then_some(also);
            Ok(vec![((*name).to_owned(), json!({"address": address, "also": also}))])
        }
        _ => Err("write an IP address, then the names".into()),
    }
}

/// Adds to `stored` what only `new` has. Returns the fields in which the two differ; those stay.
pub fn fill_in(stored: &mut Value, new: &Value) -> Vec<String> {
    if stored.is_null() {
        *stored = json!({});
    }
    let mut differing = Vec::new();
    for (field, new) in new.as_object().into_iter().flatten().filter(|(_, new)| !new.is_null()) {
        match (&mut stored[field], new) {
            (stored @ (Value::Null | Value::Object(_)), Value::Object(_)) => {
                differing.extend(fill_in(stored, new).iter().map(|key| format!("{field}.{key}")));
            }
            (stored @ Value::Null, _) => *stored = new.clone(),
            (Value::Array(stored), Value::Array(new)) => {
                let more: Vec<_> =
                    new.iter().filter(|item| !stored.contains(item)).cloned().collect();
                stored.extend(more);
            }
            (stored, _) => differing.extend((stored != new).then(|| field.clone())),
        }
    }
    differing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_their_tools_read_them() {
        let genders = "\u{feff}# racks\r\nn[1-2]\tall,gpu,bmc=%n-%%n\r\n\r\nn2 login # new\r\n";
        let hosts = "127.0.0.1 localhost\n::1 ip6-loopback\n10.0.0.1 n1 w1\nfd00::1 n1 w2\r";
        let n2 = json!({"groups": ["gpu", "login"], "labels": {"bmc": "n2-%n"}});
        for (format, text, entries) in [
            (
                "genders",
                genders,
                json!({"n1": {"groups": ["gpu"], "labels": {"bmc": "n1-%n"}}, "n2": n2}),
            ),
            ("pdsh", "n[1-2], a\n#b\n", json!({"n1": {}, "n2": {}, "a": {}})),
            ("hosts", hosts, json!({"n1": {"address": "10.0.0.1", "also": ["w1", "w2"]}})),
            ("yaml", "n1: {labels: {rack: 7}}", json!({"n1": {"labels": {"rack": "7"}}})),
        ] {
            assert_eq!(json!(read(format, text).unwrap()), entries);
        }
    }

    #[test]
    fn a_line_that_cannot_be_read_is_named() {
        for (format, text) in [
            ("genders", "n1 a\nn2 a, b"),
            ("genders", "n1 rack=1\nn1 rack=2"),
            ("pdsh", "n1\nroot@n2"),
            ("pdsh", "n1\n#include more"),
            ("hosts", "\r\nn1 10.0.0.1"),
        ] {
            assert!(read(format, text).unwrap_err().message.contains("line 2"), "{text}");
        }
    }
}
