//! Lays the values of several paths over each other, by the rule of `config_merge`: a later path
//! wins, maps merge, and null removes a key. A secret is one value, even if it is a map.

use crate::values::Reading;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use tiebeam_proto::record::is_hidden_secret;

#[cfg_attr(not(feature = "cli"), expect(dead_code, reason = "only commands name a layer"))]
pub(crate) enum Merged<'a> {
    /// `layer` is the place of the last path that has the map.
    Map {
        members: BTreeMap<&'a str, Merged<'a>>,
        layer: usize,
    },
    Leaf {
        value: &'a Value,
        layer: usize,
    },
}

/// The members of a map that is no secret.
pub(crate) fn members(masked: &Value) -> Option<&Map<String, Value>> {
    masked.as_object().filter(|_| !is_hidden_secret(masked))
}

impl<'a> Merged<'a> {
    /// `masked` says where the secrets of `plain` are.
    pub fn overlay(below: Option<Self>, [masked, plain]: [&'a Value; 2], layer: usize) -> Self {
        let Some(given) = members(masked) else { return Merged::Leaf { value: plain, layer } };
        let mut members = match below {
            Some(Merged::Map { members, .. }) => members,
            _ => BTreeMap::new(),
        };
        for (key, value) in given {
            let below = members.remove(key.as_str());
            if layer == 0 || !value.is_null() {
                members.insert(key, Merged::overlay(below, [value, &plain[key]], layer));
            }
        }
        Merged::Map { members, layer }
    }

    /// `None` if all paths are absent.
    pub fn of(reading: &'a Reading, paths: &[String]) -> Option<Self> {
        let layers =
            paths.iter().enumerate().filter_map(|(at, path)| Some((reading.both(path)?, at)));
        layers.fold(None, |below, (values, layer)| Some(Merged::overlay(below, values, layer)))
    }

    pub fn to_value(&self) -> Value {
        match self {
            Merged::Leaf { value, .. } => (*value).clone(),
            Merged::Map { members, .. } => {
                members.iter().map(|(key, it)| (*key, it.to_value())).collect()
            }
        }
    }

    /// Each value with its keys and its layer. An empty map counts as a value.
    #[cfg(feature = "cli")]
    pub fn leaves(&self) -> Vec<(Vec<&'a str>, Value, usize)> {
        match self {
            Merged::Map { members, .. } if !members.is_empty() => {
                let all = members.iter().flat_map(|(key, it)| {
                    let below = it.leaves().into_iter();
                    below.map(|(keys, value, layer)| ([vec![*key], keys].concat(), value, layer))
                });
                all.collect()
            }
            Merged::Map { layer, .. } | Merged::Leaf { layer, .. } => {
                vec![(Vec::new(), self.to_value(), *layer)]
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_later_layer_wins_and_a_secret_is_one_value() {
        let hash = json!({"secret": "sha256:00"});
        let base = json!({"a": {"b": 1, "c": 2}, "gone": 1, "null": null, "key": {"x": 1}});
        let masked = json!({"a": {"c": [3], "d": null}, "gone": null, "key": hash});
        let plain = json!({"a": {"c": [3], "d": null}, "gone": null, "key": {"y": 2}});
        let below = Merged::overlay(None, [&base, &base], 0);
        let merged = Merged::overlay(Some(below), [&masked, &plain], 1);
        let expected = json!({"a": {"b": 1, "c": [3]}, "null": null, "key": {"y": 2}});
        assert_eq!(merged.to_value(), expected);
    }
}
