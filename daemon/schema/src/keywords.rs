//! Finds the keywords that would check nothing, because JSON Schema ignores what it does not know.

use crate::references::{References, resource_of};
use crate::subschemas::{self, DEFINITIONS, DESCENDING, IN_PLACE, REFERENCES};
use serde_json::Value;
use std::collections::BTreeSet;
use std::ptr::from_ref;

/// A schema with this keyword at its top has its formats checked. Those that were stored without it
/// keep their meaning.
pub const CHECK_FORMATS: &str = "x-check-formats";

/// The keywords without subschemas, from draft 4 to draft 2020-12, and Tiebeam's `secret`.
const PLAIN: &str = "$anchor $comment $dynamicAnchor $id $recursiveAnchor $schema $vocabulary \
    const contentEncoding contentMediaType default dependentRequired deprecated description enum \
    examples exclusiveMaximum exclusiveMinimum format maxContains maxItems maxLength \
    maxProperties maximum minContains minItems minLength minProperties minimum multipleOf pattern \
    readOnly required secret title type uniqueItems writeOnly";

/// All keywords that have a meaning.
pub fn known() -> impl Iterator<Item = &'static str> + Clone {
    PLAIN.split(' ').chain(IN_PLACE).chain(DESCENDING).chain(DEFINITIONS).chain(REFERENCES)
}

/// A schema, its subschemas under these keywords, and all that they refer to, each once.
fn reachable<'a>(schema: &'a Value, keywords: &[&str]) -> Vec<&'a Value> {
    let references = References::new(schema);
    let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
    let mut pending = vec![(schema, schema)];
    while let Some((part, outer)) = pending.pop() {
        if !seen.insert(from_ref(part)) {
            continue;
        }
        found.push(part);
        let resource = resource_of(part, outer);
        pending.extend(references.targets(part, resource));
        let below = subschemas::under(part, keywords).into_iter().rev();
        pending.extend(below.map(|it| (it, resource)));
    }
    found
}

fn parts(schema: &Value) -> Vec<&Value> {
    reachable(schema, &[&IN_PLACE[..], &DESCENDING, &DEFINITIONS].concat())
}

fn holds_any(value: &Value, parts: &BTreeSet<*const Value>) -> bool {
    parts.contains(&from_ref(value))
        || value.as_object().is_some_and(|map| map.values().any(|it| holds_any(it, parts)))
        || value.as_array().is_some_and(|items| items.iter().any(|it| holds_any(it, parts)))
}

/// The keywords that are unknown and lack the prefix `x-`, and a `secret` that is no boolean.
///
/// A `$ref` may point anywhere. So a definition is judged only if something refers to it, and a
/// keyword has an effect if a reference leads through it.
pub fn without_effect(schema: &Value) -> Vec<&str> {
    let is_draft_4 = schema["$schema"].as_str().is_some_and(|uri| uri.contains("draft-04"));
    let keywords = [&IN_PLACE[..], &DESCENDING].concat();
    let mut applied = reachable(schema, &keywords);
    // In draft 4 a reference can name an `id`, which `References` does not follow.
    let named = parts(schema).into_iter().skip(1).filter(|it| is_draft_4 && it["id"].is_string());
    applied.extend(named.flat_map(|it| reachable(it, &keywords)));
    let addresses = BTreeSet::from_iter(applied.iter().map(|it| from_ref(*it)));
    let has_effect = |keyword: &str, value: &Value| match keyword {
        "secret" if value.is_boolean() => true,
        "id" if is_draft_4 => true,
        _ if keyword.starts_with("x-") => true,
        _ => keyword != "secret" && known().any(|it| it == keyword) || holds_any(value, &addresses),
    };
    let all = applied.into_iter().filter_map(Value::as_object).flatten();
    all.filter(|(keyword, value)| !has_effect(keyword, value)).map(|it| it.0.as_str()).collect()
}

/// Whether a part of the schema marks a secret, and gives a text for it.
pub fn spells_out_secret(schema: &Value) -> bool {
    let has_text = |value: &Value| value.as_str().is_some_and(|text| !text.is_empty());
    let mut marked = parts(schema).into_iter().filter(|part| part["secret"] == true);
    marked.any(|part| has_text(&part["default"]) || has_text(&part["const"]))
}

/// Whether a part of the schema has a `format`.
pub fn has_format(schema: &Value) -> bool {
    parts(schema).iter().any(|part| part.get("format").is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_keywords_are_judged() {
        for (schema, expected) in [
            (json!({"properties": {"port": {"minimun": 1}}}), &["minimun"][..]),
            (json!({"port": {"type": "integer"}}), &["port"]),
            (json!({"anyOf": [{"items": {"secret": "true"}}]}), &["secret"]),
            (json!({"properties": {"minimun": {"default": {"a": 1}, "x-own": {"b": 1}}}}), &[]),
            (json!({"$defs": {"a": true}, "dependencies": {"a": ["b"]}, "const": {"c": 1}}), &[]),
        ] {
            assert_eq!(without_effect(&schema), expected, "{schema}");
        }
    }

    #[test]
    fn a_reference_may_point_anywhere() {
        let port = |keyword: &str| json!({"type": "integer", keyword: 1});
        let grouped = |keyword: &str| {
            json!({"properties": {"port": {"$ref": "#/definitions/net/port"}},
                   "definitions": {"net": {"port": port(keyword), "unused": port("minimum")}}})
        };
        for (schema, expected) in [
            (grouped("minimum"), &[][..]),
            (grouped("minimun"), &["minimun"]),
            (json!({"$ref": "#/parts/0/a%20b", "parts": [{"a b": port("minimum")}]}), &[]),
            (json!({"$ref": "#/own/a", "own": {"a": {"$ref": "#"}}, "other": {}}), &["other"]),
            (json!({"$ref": "#/$defs/a", "$defs": {"a": port("minimun")}}), &["minimun"]),
            (json!({"$ref": "#a", "$defs": {"b": {"$anchor": "a", "tpye": 1}}}), &["tpye"]),
            (
                json!({"$schema": "http://json-schema.org/draft-04/schema#", "not": {"$ref": "#a"},
                       "definitions": {"b": {"id": "#a", "tpye": 1}}}),
                &["tpye"],
            ),
        ] {
            assert_eq!(without_effect(&schema), expected, "{schema}");
        }
        assert!(has_format(&json!({"$ref": "#/own/a", "own": {"a": {"format": "email"}}})));
    }

    #[test]
    fn a_known_format_is_checked_only_with_the_keyword() {
        for (format, is_checked, passes) in
            [("email", true, false), ("email", false, true), ("uint16", true, true)]
        {
            let schema =
                json!({"properties": {"a": {"format": format}}, CHECK_FORMATS: is_checked});
            let whole = crate::first_schema_violation(&schema, &json!({"a": "nobody"}));
            assert_eq!(whole.unwrap().is_none(), passes, "{schema}");
        }
    }
}
