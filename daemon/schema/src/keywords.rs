//! Finds the keywords that would check nothing, because JSON Schema ignores what it does not know.

use crate::subschemas::{self, DEFINITIONS, DESCENDING, IN_PLACE, REFERENCES};
use serde_json::{Map, Value};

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

/// A schema and all its subschemas that are maps.
fn parts(schema: &Value) -> Vec<&Map<String, Value>> {
    let below = subschemas::under(schema, &[&IN_PLACE[..], &DESCENDING, &DEFINITIONS].concat());
    schema.as_object().into_iter().chain(below.into_iter().flat_map(parts)).collect()
}

/// The keywords that are unknown and lack the prefix `x-`, and a `secret` that is no boolean.
pub fn without_effect(schema: &Value) -> Vec<&str> {
    let is_draft_4 = schema["$schema"].as_str().is_some_and(|uri| uri.contains("draft-04"));
    let has_effect = |keyword: &str, value: &Value| match keyword {
        "secret" => value.is_boolean(),
        "id" => is_draft_4,
        _ => keyword.starts_with("x-") || known().any(|it| it == keyword),
    };
    let all = parts(schema).into_iter().flatten();
    all.filter(|(keyword, value)| !has_effect(keyword, value)).map(|it| it.0.as_str()).collect()
}

/// Whether a part of the schema marks a secret, and gives a text for it.
pub fn spells_out_secret(schema: &Value) -> bool {
    let has_text = |part: &Map<String, Value>, keyword: &str| {
        part.get(keyword).and_then(Value::as_str).is_some_and(|text| !text.is_empty())
    };
    parts(schema).into_iter().any(|part| {
        part.get("secret") == Some(&Value::Bool(true))
            && (has_text(part, "default") || has_text(part, "const"))
    })
}

/// Whether a part of the schema has a `format`.
pub fn has_format(schema: &Value) -> bool {
    parts(schema).iter().any(|part| part.contains_key("format"))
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
    fn a_known_format_is_checked_only_with_the_keyword() {
        for (format, is_checked, passes) in
            [("email", true, false), ("email", false, true), ("uint16", true, true)]
        {
            let schema =
                json!({"properties": {"a": {"format": format}}, CHECK_FORMATS: is_checked});
            let whole = crate::first_schema_violation(&schema, &json!({"a": "nobody"}));
            let part = crate::first_subschema_violation(&schema, "/properties/a", &json!("nobody"));
            assert_eq!(whole.unwrap().is_none(), passes, "{schema}");
            assert_eq!(part.unwrap().unwrap().is_none(), passes, "{schema}");
        }
    }
}
