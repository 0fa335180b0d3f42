//! `slurm.conf`: its nodes with their addresses. Features, node sets and partitions become groups.

use crate::builder::{ImportedDeviceListBuilder, InventoryParseResult};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// Other keys are dropped, because a default is copied for each line.
const KEYS: [&str; 6] = ["feature", "features", "nodeaddr", "nodehostname", "nodes", "state"];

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
        pairs.retain(|key, _| KEYS.contains(&key.as_str()));
        let defaults =
            if first == "nodename" { &self.node_defaults } else { &self.partition_defaults };
        builder.count_copied_bytes(defaults.values().map(String::len).sum())?;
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
        let features = features.into_iter().flat_map(|list| list.split(','));
        let features = Vec::from_iter(features.filter(|feature| !feature.is_empty()));
        for (at, name) in names.into_iter().enumerate() {
            let address = addresses.get(at).or(addresses.first()).filter(|found| **found != name);
            builder
                .merge_fields_or_fail(&name, &json!({"scheduler": "slurm", "address": address}))?;
            builder.count_copied_bytes(features.len() * (name.len() + size_of::<String>()))?;
            for feature in features.iter().copied() {
                builder.add_to_group(&name, feature)?;
                self.features.entry(feature.to_owned()).or_default().push(name.clone());
            }
            self.nodes.push(name);
        }
        Ok(())
    }

    fn add_groups(&self, builder: &mut ImportedDeviceListBuilder) -> InventoryParseResult {
        let known = BTreeSet::from_iter(&self.nodes);
        let mut sets = BTreeMap::<&str, BTreeSet<&String>>::new();
        for (line, group, pairs) in self.sets.iter().chain(&self.partitions) {
            builder.line = *line;
            let with_feature = pairs.get("feature").and_then(|name| self.features.get(name));
            let mut members = BTreeSet::from_iter(with_feature.into_iter().flatten());
            builder.count_copied_bytes(with_feature.map_or(0, Vec::len) * size_of::<&String>())?;
            for item in builder.expand_host_list(pairs.get("nodes").map_or("", String::as_str))? {
                let named = match sets.get(item.as_str()) {
                    _ if item.eq_ignore_ascii_case("all") => &known,
                    Some(set) if !known.contains(&item) => set,
                    // An unknown node is defined in an included file, or has `State=FUTURE`.
                    _ => &BTreeSet::from_iter(known.get(&item).copied()),
                };
                builder.count_copied_bytes(named.len() * size_of::<&String>())?;
                members.extend(named);
            }
            members.iter().try_for_each(|member| builder.add_to_group(member, group))?;
            sets.entry(group).or_insert(members);
        }
        Ok(())
    }
}
