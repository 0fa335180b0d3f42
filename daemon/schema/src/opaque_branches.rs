//! Rewrites a schema so that the library finds its first error cheaply.
//!
//! For a failed `oneOf` or `anyOf`, the library collects the errors of every branch. With a `$ref`
//! in the branches, that multiplies at each level of the value. A violation names only the keyword,
//! so each such branch is wrapped in a keyword that has a verdict and no errors of its own.

use crate::subschemas::{self, REFERENCES, any_entry};
use serde_json::{Value, json};

const CHOICES: [&str; 2] = ["oneOf", "anyOf"];
/// A reference can lead into a branch by one of these, and its error would then name the wrapper.
const NAMES: [&str; 5] = ["$anchor", "$dynamicAnchor", "$recursiveAnchor", "$id", "id"];

/// A schema with the same first violation. Returns `None` if nothing needs a wrapper, or if a
/// reference may point into a branch.
pub fn rewrite(schema: &Value) -> Option<Value> {
    let points_into_branch = |key: &str, value: &Value| {
        let target =
            value.as_str().filter(|_| REFERENCES.contains(&key)).map(crate::decode_fragment);
        target.is_some_and(|target| target.split('/').any(|name| CHOICES.contains(&name)))
    };
    if any_entry(schema, &points_into_branch) {
        return None;
    }
    let lacks_if = any_entry(schema, &|key, uri| {
        key == "$schema"
            && uri.as_str().is_some_and(|uri| uri.contains("draft-04") || uri.contains("draft-06"))
    });
    let mut rewritten = schema.clone();
    wrap_branches(&mut rewritten, lacks_if);
    (rewritten != *schema).then_some(rewritten)
}

fn wrap_branches(schema: &mut Value, lacks_if: bool) {
    subschemas::all_mut(schema).into_iter().for_each(|below| wrap_branches(below, lacks_if));
    for choice in CHOICES {
        for branch in schema.get_mut(choice).and_then(Value::as_array_mut).into_iter().flatten() {
            let has = |keys: &[&str]| {
                any_entry(branch, &|key, value| keys.contains(&key) && !value.is_object())
            };
            if has(&REFERENCES) && !has(&NAMES) {
                // Unlike `not`, `if` passes on which keys its schema has evaluated.
                *branch = match lacks_if {
                    true => json!({"not": {"not": branch.take()}}),
                    false => json!({"if": branch.take(), "else": false}),
                };
            }
        }
    }
}
