//! The keywords whose values are schemas. Anything else, such as a `const`, is only data.

use serde_json::Value;

/// Keywords that apply their subschemas to the same value as their own schema.
pub const IN_PLACE: [&str; 9] =
    ["allOf", "anyOf", "oneOf", "not", "if", "then", "else", "dependentSchemas", "dependencies"];
/// Keywords that apply their subschemas to parts of the value.
pub const DESCENDING: [&str; 11] = [
    "properties",
    "patternProperties",
    "additionalProperties",
    "unevaluatedProperties",
    "propertyNames",
    "items",
    "prefixItems",
    "additionalItems",
    "unevaluatedItems",
    "contains",
    "contentSchema",
];
pub const DEFINITIONS: [&str; 2] = ["$defs", "definitions"];
pub const REFERENCES: [&str; 3] = ["$ref", "$dynamicRef", "$recursiveRef"];

/// Whether the keyword's value maps names to subschemas.
fn has_names(keyword: &str) -> bool {
    DEFINITIONS.contains(&keyword)
        || matches!(
            keyword,
            "properties" | "patternProperties" | "dependentSchemas" | "dependencies"
        )
}

/// The subschemas of `schema` under these keywords.
pub fn under<'a>(schema: &'a Value, keywords: &[&str]) -> Vec<&'a Value> {
    let mut found = Vec::new();
    for (keyword, value) in schema.as_object().into_iter().flatten() {
        match value {
            _ if !keywords.contains(&keyword.as_str()) => {}
            Value::Array(list) => found.extend(list),
            Value::Object(named) if has_names(keyword) => found.extend(named.values()),
            one => found.push(one),
        }
    }
    found
}

/// All subschemas directly below `schema`.
pub fn all_mut(schema: &mut Value) -> Vec<&mut Value> {
    let mut found = Vec::new();
    for (keyword, value) in schema.as_object_mut().into_iter().flatten() {
        let mut known = IN_PLACE.iter().chain(&DESCENDING).chain(&DEFINITIONS);
        if !known.any(|known| known == keyword) {
            continue;
        }
        if let Value::Array(list) = value {
            found.extend(list);
        } else if has_names(keyword) {
            found.extend(value.as_object_mut().into_iter().flat_map(|named| named.values_mut()));
        } else {
            found.push(value);
        }
    }
    found
}

/// Whether any map in `value` has an entry that passes the test. Data counts too.
pub fn any_entry(value: &Value, test: &impl Fn(&str, &Value) -> bool) -> bool {
    match value {
        Value::Array(items) => items.iter().any(|item| any_entry(item, test)),
        Value::Object(map) => map.iter().any(|(key, it)| test(key, it) || any_entry(it, test)),
        _ => false,
    }
}
