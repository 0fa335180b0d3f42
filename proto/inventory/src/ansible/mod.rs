//! Reads Ansible inventories. `ini` and `yaml` parse the two syntaxes into one `AnsibleInventory`,
//! which resolves each host's groups and variables in Ansible's order of precedence.

mod host_pattern;
mod ini;
mod yaml;

pub use ini::is_section_header;
pub use yaml::has_yaml_groups;

use crate::builder::{ImportedDeviceListBuilder, InventoryParseResult};
use crate::column_mapping::ColumnTargetDeviceField;
use std::collections::{BTreeMap, BTreeSet};

/// Nesting deeper than this is treated as a cycle.
const DEPTH_MAX: usize = 32;

/// The line number and value of each Ansible variable. The value is `None` for a list or map.
type AnsibleVariables = BTreeMap<String, (usize, Option<String>)>;

/// A host counts with this size, beside its texts. That allows more hosts than a configuration has
/// room for.
const HOST_BYTES: usize = 96;

#[derive(Default)]
struct AnsibleHost {
    line: usize,
    groups: BTreeSet<String>,
    variables: AnsibleVariables,
}

#[derive(Default)]
struct AnsibleGroup {
    line: usize,
    parents: BTreeSet<String>,
    variables: AnsibleVariables,
}

#[derive(Default)]
struct AnsibleInventory {
    hosts: BTreeMap<String, AnsibleHost>,
    groups: BTreeMap<String, AnsibleGroup>,
}

pub fn parse_ansible_inventory(
    text: &str,
    builder: &mut ImportedDeviceListBuilder,
) -> InventoryParseResult {
    let mut model = AnsibleInventory::default();
    match yaml::parse_groups(text) {
        Ok(Some(groups)) => yaml::read_groups(&groups, &mut model, builder)?,
        Err(error) if yaml::looks_like_yaml(text) => return Err(error),
        _ => ini::parse_ini(text, &mut model, builder)?,
    }
    model.add_hosts_as_devices(builder)
}

impl AnsibleInventory {
    fn get_or_add_group(&mut self, name: &str, line: usize) -> &mut AnsibleGroup {
        self.groups
            .entry(name.to_owned())
            .or_insert_with(|| AnsibleGroup { line, ..AnsibleGroup::default() })
    }

    /// Puts the hosts of a pattern such as `n[01:20]:2222` into a group.
    fn add_hosts(
        &mut self,
        pattern: &str,
        group: &str,
        variables: &AnsibleVariables,
        builder: &mut ImportedDeviceListBuilder,
    ) -> InventoryParseResult {
        let line = builder.line;
        let (names, port) = host_pattern::expand_host_pattern(pattern, builder)?;
        builder.spend_parse_budget(names.len() * variables.len())?;
        let texts = variables.iter().flat_map(|(name, (_, value))| value.iter().chain([name]));
        let bytes = group.len() + texts.map(String::len).sum::<usize>();
        builder.count_copied_bytes(names.len().saturating_mul(bytes))?;
        let new = names.iter().filter(|name| !self.hosts.contains_key(*name)).count();
        builder.count_copied_bytes(new * HOST_BYTES)?;
        self.get_or_add_group(group, line);
        for name in names {
            let host = self
                .hosts
                .entry(name)
                .or_insert_with(|| AnsibleHost { line, ..AnsibleHost::default() });
            host.groups.insert(group.to_owned());
            if let Some(port) = port {
                host.variables.insert("ansible_port".to_owned(), (line, Some(port.to_owned())));
            }
            host.variables.extend(variables.clone());
        }
        Ok(())
    }

    /// The distance of each group from `all`. A deeper group's variables win.
    fn group_depths(
        &self,
        builder: &mut ImportedDeviceListBuilder,
    ) -> InventoryParseResult<BTreeMap<&str, usize>> {
        let mut depths: BTreeMap<&str, usize> =
            self.groups.keys().map(|name| (name.as_str(), usize::from(name != "all"))).collect();
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            for (name, group) in &self.groups {
                let parents = group.parents.iter().filter_map(|name| depths.get(name.as_str()));
                let depth = parents.max().map_or(0, |depth| depth + 1);
                if depth > DEPTH_MAX {
                    builder.line = group.line;
                    return Err(
                        builder.error_at_line(format!("the group `{name:.63}` contains itself"))
                    );
                }
                if depth > depths[name.as_str()] {
                    depths.insert(name, depth);
                    has_changed = true;
                }
            }
        }
        Ok(depths)
    }

    /// A host's own groups and all groups above them.
    fn transitive_groups<'a>(&'a self, host: &'a AnsibleHost) -> BTreeSet<&'a str> {
        let mut found = BTreeSet::new();
        let mut waiting: Vec<&str> =
            host.groups.iter().map(String::as_str).chain(["all"]).collect();
        while let Some(name) = waiting.pop() {
            if let Some(group) = self.groups.get(name)
                && found.insert(name)
            {
                waiting.extend(group.parents.iter().map(String::as_str));
            }
        }
        found
    }

    fn add_hosts_as_devices(
        &self,
        builder: &mut ImportedDeviceListBuilder,
    ) -> InventoryParseResult {
        let depths = self.group_depths(builder)?;
        let own = self.groups.keys().filter(|name| !["all", "ungrouped"].contains(&name.as_str()));
        builder.groups.extend(own.cloned());
        for (name, host) in &self.hosts {
            let mut groups = Vec::from_iter(self.transitive_groups(host));
            groups.sort_by_key(|group| depths[group]);
            let layers = groups.iter().map(|group| &self.groups[*group].variables);
            let mut variables = BTreeMap::new();
            for layer in layers.chain([&host.variables]) {
                builder.spend_parse_budget(1 + layer.len())?;
                variables
                    .extend(layer.iter().map(|(key, value)| (modern_variable_name(key), value)));
            }
            builder.line = host.line;
            if name == "localhost" {
                builder.warn(format!("{name} is left out: it is Ansible's own machine"));
                continue;
            }
            builder.get_or_add_device(name)?;
            for group in groups.into_iter().filter(|group| *group != "ungrouped") {
                builder.add_to_group(name, group)?;
            }
            for (variable, (line, value)) in variables {
                builder.line = *line;
                set_device_variable(name, variable, value.as_deref(), builder)?;
            }
        }
        Ok(())
    }
}

/// Maps the name that a connection variable had before Ansible 2 to its modern name. Ansible still
/// accepts both.
fn modern_variable_name(variable: &str) -> &str {
    match variable {
        "ansible_ssh_host" => "ansible_host",
        "ansible_ssh_port" => "ansible_port",
        "ansible_ssh_user" => "ansible_user",
        other => other,
    }
}

/// Whether a host has a form that only a rule in ssh's configuration resolves: `jump+host`.
fn is_ssh_alias(host: &str) -> bool {
    host.contains(['+', '%', '^', '!'])
}

fn field_of(variable: &str) -> ColumnTargetDeviceField {
    match variable {
        "ansible_host" => ColumnTargetDeviceField::Text(&["address"]),
        "ansible_port" => ColumnTargetDeviceField::SshPort,
        "ansible_user" => ColumnTargetDeviceField::Text(&["ssh", "user"]),
        other => ColumnTargetDeviceField::from_bmc_header(other)
            .unwrap_or_else(|| ColumnTargetDeviceField::label_or_secret_from_name(other)),
    }
}

/// The first variable in a file of `host_vars` or `group_vars` that says how to reach a device.
///
/// # Errors
/// The file is encrypted, or no map in YAML.
pub fn device_variable_in(text: &str) -> Result<Option<String>, &'static str> {
    use ColumnTargetDeviceField::{SshPort, Text};
    if text.starts_with("$ANSIBLE_VAULT") {
        return Err("is encrypted");
    }
    let variables = yaml::parse_groups(text).map_err(|_| "cannot be read")?;
    let mut names = variables.into_iter().flatten().map(|(name, _)| name.text);
    Ok(names.find(|name| matches!(field_of(modern_variable_name(name)), Text(_) | SshPort)))
}

fn set_device_variable(
    device: &str,
    variable: &str,
    value: Option<&str>,
    builder: &mut ImportedDeviceListBuilder,
) -> InventoryParseResult {
    let field = field_of(variable);
    let reason = match value {
        _ if matches!(field, ColumnTargetDeviceField::Secret(_)) => {
            return field.set_on_device(device, "", builder);
        }
        // Skip the remaining `ansible_*` variables without a warning, because they configure
        // Ansible and do not describe the machine.
        _ if variable.starts_with("ansible_")
            && matches!(field, ColumnTargetDeviceField::Label(_)) =>
        {
            return Ok(());
        }
        Some("") => return Ok(()),
        None => "it is a list or a map",
        Some(text) if text.contains("{{") || text.contains("{%") => "templates are not filled in",
        Some(text) if text.starts_with("$ANSIBLE_VAULT") => "it is encrypted",
        Some(text) if variable == "ansible_host" && is_ssh_alias(text) => {
            "it is an alias of ssh, and no address; device_set can add one"
        }
        Some(text) => return field.set_on_device(device, text, builder),
    };
    builder.warn(format!("`{variable:.63}` is left out: {reason}"));
    Ok(())
}
