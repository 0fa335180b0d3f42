//! JSON Merge Patch (RFC 7396), by which jobs change a part of a value.

use serde_json::{Map, Value};

/// `patch` merged into `target` as RFC 7396 says: maps merge, `null` removes, the rest replaces.
pub fn merge_patch(target: Option<Value>, patch: &Value) -> Value {
    let Value::Object(patch) = patch else { return patch.clone() };
    let mut object = match target {
        Some(Value::Object(object)) => object,
        _ => Map::new(),
    };
    for (name, value) in patch {
        if value.is_null() {
            object.remove(name);
        } else {
            let merged = merge_patch(object.remove(name), value);
            object.insert(name.clone(), merged);
        }
    }
    Value::Object(object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_merge_patch_is_rfc_7396() {
        let target = json!({"a": {"b": 1, "c": 2}, "d": 3});
        let patch = json!({"a": {"b": null, "e": 5}, "d": [1]});
        assert_eq!(merge_patch(Some(target), &patch), json!({"a": {"c": 2, "e": 5}, "d": [1]}));
    }
}
