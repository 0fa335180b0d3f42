//! Lays the values of several paths over each other: a later path wins, maps merge, and null
//! removes a key. A secret is one value, even if it is a map. So is a list whose items are the keys
//! `NAME[0]`, `NAME[1]` and so on, as in a `.properties` file.
//!
//! The Python client has the same rule, and passes the same `layers_cases.json`.

use crate::path::escape;
use crate::record::is_hidden_secret;
use serde::Serialize;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The result of a merge, which knows the layer of each part.
pub struct Merged<'a> {
    /// The place of the last path that has this value or map.
    layer: usize,
    content: Content<'a>,
}

enum Content<'a> {
    Map(BTreeMap<&'a str, Merged<'a>>),
    Leaf(&'a Value),
}

/// A merged value, and the path that it comes from.
#[derive(Serialize)]
pub struct ValueOrigin<'a> {
    /// The path of its layer.
    pub from: &'a str,
    /// Its path below that.
    pub key: String,
    /// The value.
    pub value: Value,
}

/// The members of a map that is no secret.
pub fn members(masked: &Value) -> Option<&Map<String, Value>> {
    masked.as_object().filter(|_| !is_hidden_secret(masked))
}

/// The list to which a key such as `hosts[0].name` belongs.
pub fn list_name(key: &str) -> Option<&str> {
    let is_index = |at: &usize| key[at + 1..].starts_with(|it: char| it.is_ascii_digit());
    key.match_indices('[').map(|(at, _)| at).find(is_index).map(|at| &key[..at])
}

/// Drops the lists that `given` has in any form. A null item only removes itself.
fn drop_replaced_lists(members: &mut BTreeMap<&str, Merged<'_>>, given: &Map<String, Value>) {
    let items = given.iter().filter(|(_, value)| !value.is_null());
    let lists = BTreeSet::from_iter(items.filter_map(|(key, _)| list_name(key)));
    members.retain(|key, _| match list_name(key) {
        Some(name) => !lists.contains(name) && !given.contains_key(name),
        None => !lists.contains(key),
    });
}

impl<'a> Merged<'a> {
    /// Each layer is a value with the hashes of its secrets, and that value as it is to be shown.
    /// Returns `None` if all layers are absent.
    pub fn of(layers: impl IntoIterator<Item = Option<[&'a Value; 2]>>) -> Option<Self> {
        let present = layers.into_iter().enumerate().filter_map(|(at, both)| Some((both?, at)));
        present.fold(None, |below, (both, layer)| Some(Merged::overlay(below, both, layer)))
    }

    fn overlay(below: Option<Self>, [masked, plain]: [&'a Value; 2], layer: usize) -> Self {
        let Some(given) = members(masked) else {
            return Merged { layer, content: Content::Leaf(plain) };
        };
        let mut members = BTreeMap::new();
        if let Some(Content::Map(earlier)) = below.map(|it| it.content) {
            members = earlier;
            drop_replaced_lists(&mut members, given);
        }
        for (key, value) in given {
            let below = members.remove(key.as_str());
            if layer == 0 || !value.is_null() {
                members.insert(key, Merged::overlay(below, [value, &plain[key]], layer));
            }
        }
        Merged { layer, content: Content::Map(members) }
    }

    /// The merged value.
    pub fn to_value(&self) -> Value {
        match &self.content {
            Content::Leaf(value) => (*value).clone(),
            Content::Map(members) => {
                members.iter().map(|(key, it)| (*key, it.to_value())).collect()
            }
        }
    }

    /// Each value with its keys and its layer. An empty map counts as a value.
    pub fn leaves(&self) -> Vec<(Vec<&'a str>, Value, usize)> {
        match &self.content {
            Content::Map(members) if !members.is_empty() => {
                let all = members.iter().flat_map(|(key, it)| {
                    let below = it.leaves().into_iter();
                    below.map(|(keys, value, layer)| ([vec![*key], keys].concat(), value, layer))
                });
                all.collect()
            }
            _ => vec![(Vec::new(), self.to_value(), self.layer)],
        }
    }

    /// `paths` has the path of each layer.
    pub fn origins<'p>(&self, paths: &'p [String]) -> Vec<ValueOrigin<'p>> {
        let origin = |(keys, value, layer): (Vec<&str>, Value, usize)| {
            let key = Vec::from_iter(keys.into_iter().map(escape)).join("/");
            ValueOrigin { from: &paths[layer], key, value }
        };
        self.leaves().into_iter().map(origin).collect()
    }
}

/// The keys of a value that differs, with the old and the new one.
pub type Difference<'a> = (Vec<&'a str>, [Option<&'a Value>; 2]);

/// Compares two values, each given with its hashes and as it is shown. A map that only one side has
/// stands for its leaves.
pub fn differences<'a>(sides: [Option<[&'a Value; 2]>; 2]) -> Vec<Difference<'a>> {
    let maps = sides.map(|side| side.map(|[masked, _]| members(masked)));
    let keys = BTreeSet::from_iter(maps.iter().flatten().flatten().flat_map(|map| map.keys()));
    let shown = sides.map(|side| side.map(|[_, shown]| shown));
    if keys.is_empty() || maps.iter().flatten().any(Option::is_none) {
        return Vec::from_iter((shown[0] != shown[1]).then_some((Vec::new(), shown)));
    }
    let below = keys.into_iter().flat_map(|key| {
        let sides = sides
            .map(|side| side.and_then(|[masked, shown]| Some([masked.get(key)?, &shown[key]])));
        differences(sides)
            .into_iter()
            .map(|(keys, values)| ([vec![key.as_str()], keys].concat(), values))
    });
    below.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_case_of_the_table_merges_as_it_says() {
        let cases: Map<String, Value> =
            serde_json::from_str(include_str!("layers_cases.json")).unwrap();
        for (name, case) in cases {
            let [masked, plain] =
                [&case["layers"], case.get("revealed").unwrap_or(&case["layers"])]
                    .map(|it| it.as_array().unwrap());
            let layers = masked.iter().zip(plain).map(|(masked, plain)| Some([masked, plain]));
            assert_eq!(Merged::of(layers).unwrap().to_value(), case["merged"], "{name}");
        }
    }
}
