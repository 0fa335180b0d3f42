//! `slurm.conf`: its nodes with their addresses. Features, node sets and partitions become groups.

use crate::builder::{ImportedDeviceListBuilder, InventoryParseResult};
use serde_json::json;
use std::collections::BTreeMap;

/// The `Key=value` pairs of a line, with keys in lower case, as Slurm ignores their case.
type SlurmKeyValuePairs = BTreeMap<String, String>;

#[derive(Default)]
struct SlurmConfReader {
    node_defaults: SlurmKeyValuePairs,
    partition_defaults: SlurmKeyValuePairs,
    nodes: Vec<String>,
    features: BTreeMap<String, Vec<String>>,
    /// The line, name and pairs of each node set and partition. These may be defined before their
    /// nodes.
    sets: Vec<(usize, String, SlurmKeyValuePairs)>,
    partitions: Vec<(usize, String, SlurmKeyValuePairs)>,
}

/// Whether a line defines nodes, partitions or the cluster.
pub fn is_slurm_line(line: &str) -> bool {
    let key = line.trim_start().split_once('=').map(|(key, _)| key.to_ascii_lowercase());
    key.is_some_and(|key| ["nodename", "partitionname", "clustername"].contains(&key.trim_end()))
}

pub fn parse_slurm_conf(
    text: &str,
    builder: &mut ImportedDeviceListBuilder,
) -> InventoryParseResult {
    let mut reader = SlurmConfReader::default();
    let mut joined = String::new();
    for (at, line) in text.lines().enumerate() {
        if joined.is_empty() {
            builder.line = at + 1;
        }
        let line = line.split('#').next().unwrap_or_default().trim_end();
        joined.push_str(line.trim_end_matches('\\'));
        if !line.ends_with('\\') {
            reader.read_line(&std::mem::take(&mut joined), builder)?;
        }
    }
    reader.read_line(&joined, builder)?;
    if reader.nodes.is_empty() {
        let why = "the file has no NodeName line; import the file that its Include names";
        return Err(why.to_owned());
    }
    reader.add_groups(builder)
}

impl SlurmConfReader {
    fn read_line(
        &mut self,
        line: &str,
        builder: &mut ImportedDeviceListBuilder,
    ) -> InventoryParseResult {
        let first = line.trim_start().split(['=', ' ', '\t']).next().unwrap_or_default();
        let first = first.to_ascii_lowercase();
        if first == "include" {
            builder.warn("Include is not followed; import that file, if it has nodes".to_owned());
        }
        if !["nodename", "partitionname", "nodeset"].contains(&first.as_str()) {
            return Ok(());
        }
        let line = Vec::from_iter(line.split('=').map(str::trim)).join("=");
        let words = shlex::split(&line.replace('\'', ""));
        let words = words.ok_or_else(|| builder.error_at_line("a quote is not closed"))?;
        let pairs = words.iter().filter_map(|word| word.split_once('='));
        let mut pairs: SlurmKeyValuePairs =
            pairs.map(|(k, v)| (k.to_ascii_lowercase(), v.to_owned())).collect();
        let name = pairs.remove(&first).unwrap_or_default();
        let is_default = name.eq_ignore_ascii_case("default");
        let with_defaults = |defaults: &SlurmKeyValuePairs| {
            defaults.clone().into_iter().chain(pairs.clone()).collect()
        };
        match first.as_str() {
            "nodename" if is_default => self.node_defaults = with_defaults(&self.node_defaults),
            "nodename" => self.add_nodes(&name, &with_defaults(&self.node_defaults), builder)?,
            "nodeset" => self.sets.push((builder.line, name, pairs)),
            _ if is_default => self.partition_defaults = with_defaults(&self.partition_defaults),
            _ => {
                self.partitions.push((builder.line, name, with_defaults(&self.partition_defaults)))
            }
        }
        Ok(())
    }

    fn add_nodes(
        &mut self,
        list: &str,
        pairs: &SlurmKeyValuePairs,
        builder: &mut ImportedDeviceListBuilder,
    ) -> InventoryParseResult {
        if pairs.get("state").is_some_and(|state| state.eq_ignore_ascii_case("future")) {
            builder.warn(format!("{list:.63} is left out: its State is FUTURE"));
            return Ok(());
        }
        let names = builder.expand_host_list(list)?;
        let addresses = match pairs.get("nodeaddr").or(pairs.get("nodehostname")) {
            Some(list) => builder.expand_host_list(list)?,
            None => Vec::new(),
        };
        if addresses.len() > 1 && addresses.len() < names.len() {
            return Err(
                builder.error_at_line("NodeAddr and NodeHostname need one entry for each node")
            );
        }
        let features = pairs.get("features").or(pairs.get("feature"));
        for (at, name) in names.into_iter().enumerate() {
            let address = addresses.get(at).or(addresses.first()).filter(|found| **found != name);
            builder
                .merge_fields_or_fail(&name, &json!({"scheduler": "slurm", "address": address}))?;
            for feature in features.into_iter().flat_map(|list| list.split(',')) {
                builder.add_to_group(&name, feature)?;
                self.features.entry(feature.to_owned()).or_default().push(name.clone());
            }
            self.nodes.push(name);
        }
        Ok(())
    }

    fn add_groups(&self, builder: &mut ImportedDeviceListBuilder) -> InventoryParseResult {
        let known: std::collections::BTreeSet<&String> = self.nodes.iter().collect();
        let mut sets = BTreeMap::<&str, Vec<String>>::new();
        for (line, group, pairs) in self.sets.iter().chain(&self.partitions) {
            builder.line = *line;
            let with_feature = pairs.get("feature").and_then(|name| self.features.get(name));
            let mut members = with_feature.cloned().unwrap_or_default();
            for item in builder.expand_host_list(pairs.get("nodes").map_or("", String::as_str))? {
                match sets.get(item.as_str()) {
                    _ if item.eq_ignore_ascii_case("all") => members.extend(self.nodes.clone()),
                    Some(set) if !known.contains(&item) => members.extend(set.clone()),
                    _ => members.push(item),
                }
                builder.check_fits_in_config(members.len())?;
            }
            // Drop the members that are not known nodes. Such nodes are defined in an included
            // file, or have `State=FUTURE`.
            members.retain(|member| known.contains(member));
            members.iter().try_for_each(|member| builder.add_to_group(member, group))?;
            sets.entry(group).or_insert(members);
        }
        Ok(())
    }
}
