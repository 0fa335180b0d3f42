//! The search of `config_get` for a text in names and values.

use crate::shared::old_secrets::Redactor;
use serde_json::{Map, Value, json};
use tiebeam_core::ConfigPath;
use tiebeam_core::config::tree::TreeNode;
use tiebeam_proto::limits::VALUES_BYTES_MAX;

/// Names and values each have this many, so that neither crowds out the other.
const FOUND_MAX: usize = 200;

struct Search<'a> {
    redactor: &'a Redactor,
    /// In lower case.
    text: String,
    names: usize,
    values: usize,
    bytes: usize,
}

/// The map at `at`, with only the keys that match. A map that matches by its name comes without
/// its other keys.
pub(super) fn find(redactor: &Redactor, at: &ConfigPath, node: &TreeNode, text: &str) -> Value {
    let mut search = Search { redactor, text: text.to_lowercase(), names: 0, values: 0, bytes: 0 };
    Value::Object(search.below(at, node))
}

impl Search<'_> {
    fn below(&mut self, at: &ConfigPath, node: &TreeNode) -> Map<String, Value> {
        let mut kept = Map::new();
        for (name, child) in node.children() {
            if self.names.min(self.values) >= FOUND_MAX || self.bytes >= VALUES_BYTES_MAX / 2 {
                break;
            }
            let at = at.child(name);
            let is_named = self.names < FOUND_MAX
                && (name.to_lowercase().contains(&self.text) || self.ends_in_name(&at));
            let is_map = child.as_map().is_some() && child.secret_digest().is_none();
            let inner = if is_map { self.below(&at, child) } else { Map::new() };
            let value = match is_map {
                true if inner.is_empty() && !is_named => continue,
                true => Value::Object(inner),
                false if is_named || self.is_in_value(child) => child.to_redacted_value(),
                false => continue,
            };
            // A match within a withheld value would confirm a guess of it.
            let mut seen = value.clone();
            self.redactor.redact(&at, &mut seen);
            if is_named || seen != json!({"secret": "withheld"}) {
                self.names += usize::from(is_named);
                self.values += usize::from(!is_named && !is_map);
                self.bytes += if is_map { 0 } else { child.size_bytes() };
                kept.insert(name.to_string(), seen);
            }
        }
        kept
    }

    /// Whether a text such as `shop/po` ends in the last name of this path.
    fn ends_in_name(&self, at: &ConfigPath) -> bool {
        let Some((above, start)) = self.text.rsplit_once('/') else { return false };
        let path = at.as_str().to_lowercase();
        path.rsplit_once('/').is_some_and(|it| it.0.ends_with(above) && it.1.starts_with(start))
    }

    fn is_in_value(&self, node: &TreeNode) -> bool {
        let TreeNode::Leaf(leaf) = node else { return false };
        let text = leaf.value.as_str().map_or_else(|| leaf.value.to_string(), str::to_owned);
        self.values < FOUND_MAX && !node.is_sealed() && text.to_lowercase().contains(&self.text)
    }
}
