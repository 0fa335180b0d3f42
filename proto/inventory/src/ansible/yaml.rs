//! Ansible's YAML syntax, and the JSON that `ansible-inventory --list` prints.

use super::{AnsibleInventory, AnsibleVariables};
use crate::builder::{ImportedDeviceListBuilder, InventoryParseResult};
use serde_json::Value;
use tiebeam_proto::yaml::{self, Content, Name, Node};

const GROUP_KEYS: [&str; 4] = ["hosts", "children", "vars", "hostvars"];

type YamlMapEntries = [(Name, Node)];

fn map_members(node: &Node) -> &YamlMapEntries {
    if let Content::Map(members) = &node.content { members } else { &[] }
}

/// Parses the top-level groups, ignoring Ansible's own tags. Returns `None` if the input is not a
/// YAML map.
pub(super) fn parse_groups(text: &str) -> InventoryParseResult<Option<Vec<(Name, Node)>>> {
    let text = text.replace("!vault ", "       ").replace("!unsafe ", "        ");
    match yaml::read(&text).map_err(|error| error.to_string())? {
        Some(Node { content: Content::Map(groups), .. }) => Ok(Some(groups)),
        _ => Ok(None),
    }
}

/// Whether input that fails to parse was probably meant as YAML.
pub(super) fn looks_like_yaml(text: &str) -> bool {
    text.lines().any(|line| matches!(line.trim(), "hosts:" | "children:"))
}

/// Whether the input contains Ansible groups in YAML or JSON.
pub fn has_yaml_groups(text: &str) -> bool {
    if !GROUP_KEYS.iter().any(|key| text.contains(key)) {
        return false;
    }
    let is_group = |(_, node): &(Name, Node)| {
        map_members(node).iter().any(|(key, _)| GROUP_KEYS.contains(&key.text.as_str()))
    };
    parse_groups(text)
        .map_or_else(|_| looks_like_yaml(text), |groups| groups.iter().flatten().any(is_group))
}

pub(super) fn read_groups(
    groups: &YamlMapEntries,
    model: &mut AnsibleInventory,
    builder: &mut ImportedDeviceListBuilder,
) -> InventoryParseResult {
    groups.iter().try_for_each(|(name, node)| read_group(name, node, model, builder))
}

fn read_group(
    group: &Name,
    node: &Node,
    model: &mut AnsibleInventory,
    builder: &mut ImportedDeviceListBuilder,
) -> InventoryParseResult {
    // In the output of `ansible-inventory --list`, the entry `_meta` is not a group but holds the
    // variables of each host. Read it as part of the group `all`, which contains every host anyway.
    let name = if group.text == "_meta" { "all" } else { &group.text };
    model.get_or_add_group(name, group.place.line);
    for (key, node) in map_members(node) {
        builder.line = key.place.line;
        match key.text.as_str() {
            "vars" => model.get_or_add_group(name, 0).variables.extend(parse_variables(node)),
            "hosts" | "hostvars" => {
                for (host, node) in named_entries(node) {
                    builder.line = host.place.line;
                    if node.is_some_and(|node| {
                        map_members(node).is_empty() && !named_entries(node).is_empty()
                    }) {
                        builder.warn(
                            "a host's variables are left out: write them as `name: value`"
                                .to_owned(),
                        );
                    }
                    let variables = node.map(parse_variables).unwrap_or_default();
                    model.add_hosts(&host.text, name, &variables, builder)?;
                }
            }
            "children" => {
                for (child, node) in named_entries(node) {
                    model
                        .get_or_add_group(&child.text, child.place.line)
                        .parents
                        .insert(name.to_owned());
                    node.map_or(Ok(()), |node| read_group(&child, node, model, builder))?;
                }
            }
            _ if group.text == "_meta" => {}
            other => {
                let why = format!("a group has `hosts`, `children` and `vars`, not `{other:.63}`");
                return Err(builder.error_at_line(why));
            }
        }
    }
    Ok(())
}

/// The named entries of a YAML node: the keys and values of a map, the items of a list, or a single
/// scalar.
fn named_entries(node: &Node) -> Vec<(Name, Option<&Node>)> {
    match &node.content {
        Content::Map(members) => {
            members.iter().map(|(name, node)| (name.clone(), Some(node))).collect()
        }
        Content::List(items) => items.iter().flat_map(named_entries).collect(),
        Content::Scalar { value: Ok(Value::Null), .. } => Vec::new(),
        Content::Scalar { text, .. } => {
            vec![(Name { place: node.place, text: text.clone() }, None)]
        }
    }
}

fn parse_variables(node: &Node) -> AnsibleVariables {
    let value = |node: &Node| match &node.content {
        Content::Scalar { value: Ok(Value::Null), .. } => Some(String::new()),
        Content::Scalar { text, .. } => Some(text.clone()),
        Content::List(_) | Content::Map(_) => None,
    };
    map_members(node)
        .iter()
        .map(|(name, node)| (name.text.clone(), (name.place.line, value(node))))
        .collect()
}
