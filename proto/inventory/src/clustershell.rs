//! ClusterShell's groups: `compute: n[1-9]` in a flat file, or the same below the name of a source
//! in YAML. A group may be made of others (`@compute`), with the operators `,`, `!`, `&` and `^`.

use crate::builder::{ImportedDeviceListBuilder, InventoryParseResult};
use crate::{device_fields, name_validation};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use tiebeam_proto::yaml::{self, Content, Node};

/// References nested deeper than this are treated as a cycle.
const DEPTH_MAX: usize = 32;

/// A ClusterShell group's source and name. The source is empty for a flat file.
type ClusterShellGroupKey = (String, String);
type ClusterShellGroupMembers = Rc<BTreeSet<String>>;

#[derive(Default)]
struct ClusterShellGroupResolver {
    /// The line and the expression of each group.
    defined: BTreeMap<ClusterShellGroupKey, (usize, String)>,
    resolved: BTreeMap<ClusterShellGroupKey, ClusterShellGroupMembers>,
}

/// Parses a line of a flat groups file into the group's name and its node set expression.
pub fn parse_flat_groups_line(line: &str) -> Option<(&str, &str)> {
    let (group, expression) = line.split('#').next()?.split_once(':')?;
    let expression = expression.trim();
    let is_yaml =
        ["", "~", "null"].contains(&expression) || expression.starts_with(['{', '&', '*']);
    (name_validation::is_valid_identifier(group.trim_end(), 63) && !is_yaml)
        .then_some((group.trim_end(), expression))
}

/// Whether a YAML document maps ClusterShell sources to groups, as opposed to device names to
/// fields.
pub fn is_groups_yaml(sources: &[(yaml::Name, Node)]) -> bool {
    let mut has_range = false;
    for (_, source) in sources {
        let Content::Map(groups) = &source.content else { return false };
        for (group, node) in groups {
            let is_field = device_fields::NAMES.contains(&group.text.as_str());
            let text = node_set_expression(node).unwrap_or_default();
            has_range |= !is_field && text.contains(['[', '@']);
        }
    }
    has_range
}

fn node_set_expression(node: &Node) -> Option<String> {
    match &node.content {
        Content::Scalar { value: Ok(serde_json::Value::Null), .. } => Some(String::new()),
        Content::Scalar { text, .. } => Some(text.clone()),
        Content::List(items) => {
            Some(items.iter().map(node_set_expression).collect::<Option<Vec<_>>>()?.join(","))
        }
        Content::Map(_) => None,
    }
}

pub fn parse_groups_file(
    text: &str,
    builder: &mut ImportedDeviceListBuilder,
) -> InventoryParseResult {
    let mut groups = ClusterShellGroupResolver::default();
    let mut lines = text.lines().enumerate();
    let is_empty = |line: &str| line.trim().is_empty() || line.trim_start().starts_with('#');
    if lines.clone().any(|(_, line)| !is_empty(line) && line.starts_with([' ', '{'])) {
        groups.read_yaml(text, builder)?;
    } else {
        while let Some((at, line)) = lines.find(|(_, line)| !is_empty(line)) {
            builder.line = at + 1;
            let syntax_error =
                || builder.error_at_line("write a group, a colon, then its nodes: compute: n[1-9]");
            let (group, expression) = parse_flat_groups_line(line).ok_or_else(syntax_error)?;
            let key = (String::new(), group.to_owned());
            groups.defined.entry(key).or_insert((at + 1, expression.to_owned()));
        }
    }
    for key in Vec::from_iter(groups.defined.keys().cloned()) {
        let members = groups.resolve(&key, 0, builder)?;
        builder.line = groups.defined[&key].0;
        builder.groups.insert(key.1.clone());
        for device in members.iter() {
            builder.get_or_add_device(device)?;
            builder.add_to_group(device, &key.1)?;
        }
    }
    Ok(())
}

impl ClusterShellGroupResolver {
    fn read_yaml(
        &mut self,
        text: &str,
        builder: &mut ImportedDeviceListBuilder,
    ) -> InventoryParseResult {
        let form = "write a source, and below it each group with its nodes: compute: n[1-9]";
        let document = yaml::read(text).map_err(|error| error.to_string())?;
        let Some(Node { content: Content::Map(sources), .. }) = document else {
            return Err(builder.error_at_line(form));
        };
        for (source, node) in sources {
            builder.line = source.place.line;
            let Content::Map(groups) = node.content else {
                return Err(builder.error_at_line(form));
            };
            for (group, node) in groups {
                builder.line = group.place.line;
                let expression =
                    node_set_expression(&node).ok_or_else(|| builder.error_at_line(form))?;
                self.defined.insert((source.text.clone(), group.text), (builder.line, expression));
            }
        }
        Ok(())
    }

    /// The members of a group. Operators apply from left to right, as in ClusterShell.
    fn resolve(
        &mut self,
        key: &ClusterShellGroupKey,
        depth: usize,
        builder: &mut ImportedDeviceListBuilder,
    ) -> InventoryParseResult<ClusterShellGroupMembers> {
        if let Some(members) = self.resolved.get(key) {
            return Ok(members.clone());
        }
        let unknown =
            || builder.error_at_line(format!("there is no group `{:.63}` in this file", key.1));
        let (line, expression) = self.defined.get(key).cloned().ok_or_else(unknown)?;
        if depth > DEPTH_MAX {
            return Err(builder.error_at_line(format!("the group `{:.63}` contains itself", key.1)));
        }
        let mut members = BTreeSet::new();
        for (operator, term) in split_terms(&expression) {
            builder.line = line;
            let other = match term.strip_prefix('@') {
                Some(group) => {
                    let (source, group) = group.split_once(':').unwrap_or((&key.0, group));
                    self.resolve(&(source.to_owned(), group.to_owned()), depth + 1, builder)?
                }
                None => Rc::new(builder.expand_host_list(term)?.into_iter().collect()),
            };
            builder.spend_parse_budget(other.len())?;
            match operator {
                '&' => members.retain(|member| other.contains(member)),
                '!' => members.retain(|member| !other.contains(member)),
                '^' => other.iter().for_each(|name| toggle_member(&mut members, name)),
                _ => members.extend(other.iter().cloned()),
            }
        }
        Ok(self.resolved.entry(key.clone()).or_insert(Rc::new(members)).clone())
    }
}

fn toggle_member(members: &mut BTreeSet<String>, name: &str) {
    if !members.remove(name) {
        members.insert(name.to_owned());
    }
}

/// Splits an expression into terms, each with the preceding operator. A space means union.
fn split_terms(expression: &str) -> Vec<(char, &str)> {
    let mut terms = Vec::new();
    let mut operator = ',';
    let mut start = 0;
    let mut is_in_range = false;
    for (at, c) in expression.char_indices().chain([(expression.len(), ',')]) {
        is_in_range = (is_in_range || c == '[') && c != ']' && at < expression.len();
        if is_in_range || !",!&^ \t\n".contains(c) {
            continue;
        }
        if start < at {
            terms.push((operator, &expression[start..at]));
            operator = ',';
        }
        if !c.is_whitespace() {
            operator = c;
        }
        start = at + 1;
    }
    terms
}
