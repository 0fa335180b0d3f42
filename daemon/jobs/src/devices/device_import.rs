//! `device_import`: registers the machines of an inventory file.

use super::registry_edit::{self, DeviceRegistryEditSummary};
use crate::Job;
use crate::framework::params::{Strings, params};
use crate::shared::likely_secrets::has_private_key;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_devices::hostlist::compress_names;
use tiebeam_devices::inventory::{
    self, ParsedDeviceInventory, device_fields::merge_missing_fields,
};
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::selector::{Resolver, json_array_strings};
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    /// ansible, clustershell, csv, genders, hosts, pdsh, slurm or yaml (default: detected
    /// automatically)
    format: Option<&'a str> = optional(Line).with_choices(&[
        "ansible", "clustershell", "csv", "genders", "hosts", "pdsh", "slurm", "yaml",
    ]);
    /// the content of the file, written as '{< FILE}' on the command line
    text: &'a str = mandatory(Text);
    /// which of the file's devices to import, in the syntax of `devices` (default: all)
    only: Option<Strings<'a>> = optional(Lines);
    /// the profile for devices that have none
    profile: Option<&'a str> = optional(Line);
    /// groups to add to each device
    groups: Option<Strings<'a>> = optional(Lines);
    /// remove all other devices from the groups that the file has (default: false)
    exact_groups: bool = optional(Bool);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_import",
        group: "devices",
        summary: "Register the machines of an inventory file",
        description: "Reads CSV, Ansible, slurm.conf, ClusterShell, genders, pdsh, hosts and YAML \
            files. The job adds what is new and removes nothing, so a second import changes \
            nothing. If the file differs from a stored value, the job keeps the stored value \
            and gives a warning. Returns the host lists `{added, changed, kept, summary}`. \
            `tiebeam devices import FILE` also accepts large files and other encodings.",
        params: Args::PARAMS,
        examples: &[r#"{"format": "hosts", "text": "127.0.0.17 n0017 tc-worker-1\n"}"#],
        // Redact an inventory that may contain passwords, because the job's history record stores
        // its parameters.
        extra_secrets: |_, params| {
            if inventory::may_hold_secret(Args::read(params).text) { vec!["text"] } else { vec![] }
        },
        precheck: |params| match has_private_key(Args::read(params).text) {
            true => Err(crate::shared::authority::private_key_error("text")),
            false => Ok(()),
        },
        state_check: |state, _, params| registry_edit::check_edit(state, params, import_devices),
        ..registry_edit::DECLARATION
    },
    run: |run| Box::pin(registry_edit::apply_and_write_edit(run, "devices", import_devices)),
};

/// Renames an imported device to its registered name if one of its aliases is already registered.
/// Inventory formats name one machine differently: a hosts file has the long name first, while a
/// genders file uses the short one.
fn rename_to_registered_name(
    known: &Resolver<'_>,
    name: String,
    mut fields: Value,
) -> (String, Value) {
    let aliases: Vec<&str> =
        [name.as_str()].into_iter().chain(json_array_strings(&fields["also"])).collect();
    let stored = aliases.iter().find_map(|alias| known.canonical_name(alias));
    let Some(own) = stored.filter(|own| *own != name) else { return (name, fields) };
    let also: Vec<_> = aliases.iter().filter(|alias| !alias.eq_ignore_ascii_case(own)).collect();
    let own = own.to_owned();
    fields["also"] = json!((!also.is_empty()).then_some(also));
    (own, fields)
}

/// For each group of the file, its registered members that the file does not put there.
fn former_members(
    registry: &DeviceRegistry,
    listed: &[(String, Value)],
    groups: &BTreeSet<String>,
    params: &Params,
) -> BTreeMap<String, Vec<String>> {
    let mut wanted = BTreeMap::<&String, BTreeSet<&str>>::new();
    for (name, fields) in listed {
        wanted.entry(name).or_default().extend(json_array_strings(&fields["groups"]));
    }
    let mut former = BTreeMap::<String, Vec<String>>::new();
    for (name, entry) in registry.devices.iter() {
        let is_former = |group: &&str| match wanted.get(name) {
            Some(own) => !own.contains(group),
            None => Args::read(params).only.is_none(),
        };
        let stored = json_array_strings(&entry["groups"]).filter(|group| groups.contains(*group));
        for group in stored.filter(is_former) {
            former.entry(group.to_owned()).or_default().push(name.clone());
        }
    }
    former
}

fn import_devices(
    registry: &mut DeviceRegistry,
    params: &Params,
) -> Result<DeviceRegistryEditSummary, RpcError> {
    let args = Args::read(params);
    let format = args.format;
    let (ParsedDeviceInventory { devices: mut listed, lines, mut warnings, .. }, groups) =
        inventory::parse_with_groups(format, args.text)?;
    if args.only.is_some() {
        let all = listed.clone().into();
        let mut selector = Resolver::new(&all);
        selector.field = "only";
        let wanted = selector.select_device_names(&args.only.unwrap_or_default().to_vec())?;
        listed.retain(|name, _| wanted.contains(name));
    }
    let shared = json!({"profile": args.profile, "groups": args.groups});
    registry_edit::check_config_size_limit(listed.len(), &shared)?;
    let known = Resolver::new(&registry.devices);
    let named = |(name, mut fields): (String, Value)| {
        merge_missing_fields(&mut fields, &shared);
        rename_to_registered_name(&known, name, fields)
    };
    let listed = Vec::from_iter(listed.into_iter().map(named));
    let mut names = BTreeSet::new();
    for (group, members) in former_members(registry, &listed, &groups, params) {
        if !args.exact_groups {
            let members = compress_names(members.iter().map(String::as_str));
            warnings.push(format!(
                "{members:.300}: stays in the group {group}, unlike in the file; see exact_groups"
            ));
            continue;
        }
        for name in members {
            let entry = registry.devices.get_mut(&name);
            if let Some(Value::Array(own)) = entry.and_then(|entry| entry.get_mut("groups")) {
                own.retain(|own| *own != group);
            }
            names.insert(name);
        }
    }
    let mut conflicts = BTreeMap::<String, Vec<String>>::new();
    for (own, fields) in listed {
        for field in merge_missing_fields(registry.devices.entry(own.clone()).or_default(), &fields)
        {
            conflicts.entry(field).or_default().push(own.clone());
        }
        names.insert(own);
    }
    let warning = |(field, names): (String, Vec<String>)| {
        let names = compress_names(names.iter().map(String::as_str));
        format!(
            "{names}: the stored {field} differs from the file and stays; device_set changes it"
        )
    };
    warnings.extend(conflicts.into_iter().map(warning));
    Ok(DeviceRegistryEditSummary {
        warnings,
        lines,
        ..DeviceRegistryEditSummary::from_names(names)
    })
}
