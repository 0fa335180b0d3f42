//! Wraps JSON Schema validation for `daemon/core/src/config`.
//!
//! The `jsonschema` library is generic over the JSON type, so each crate that calls it compiles
//! most of it again. This crate instantiates it once, at a lower optimisation level than the core
//! (see the workspace's `Cargo.toml`). That is fast enough, because a schema is evaluated only when
//! a configuration value that it governs changes. Errors never include a value, because the value
//! may be a secret.

mod expectation;
pub mod keywords;
pub mod limits;
mod meter;
mod opaque_branches;
mod references;
mod subschemas;
#[cfg(test)]
mod tests;

use jsonschema::error::ValidationErrorKind as Kind;
use limits::{Budget, Exceeded};
use meter::{Counted, Metered};
use serde_json::{Value, json};

type Validator = jsonschema::Validator<Metered>;
type Options<'a> =
    jsonschema::ValidationOptions<'a, std::sync::Arc<dyn jsonschema::Retrieve>, Metered>;

/// The URI under which the root schema is registered while a subschema is evaluated.
const ROOT_SCHEMA_URI: &str = "urn:tiebeam:schema";

/// The error for a value that is not a valid JSON Schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidJsonSchema;

/// The first violation of a schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JsonSchemaViolation {
    /// A JSON pointer into the value.
    pub value_path: String,
    /// A JSON pointer to the rule in the schema.
    pub rule: String,
    /// What the rule expects, in plain words.
    pub expected: String,
    /// The same for a secret: without choices, patterns or the value's keys.
    pub expected_of_secret: String,
}

fn checks_formats(schema: &Value) -> bool {
    schema[keywords::CHECK_FORMATS] == true
}

/// Without `has_formats`, the schema's draft decides whether formats are checked.
fn options<'a>(has_formats: bool) -> Options<'a> {
    let options = jsonschema::options_for();
    if has_formats { options.should_validate_formats(true) } else { options }
}

fn compile(schema: &Value) -> Option<Validator> {
    options(checks_formats(schema)).build(schema).ok()
}

/// A schema that is ready for many values.
pub struct Compiled(Validator);

impl Compiled {
    /// Returns `None` for an invalid schema.
    pub fn new(schema: &Value) -> Option<Compiled> {
        compile(schema).map(Compiled)
    }

    pub fn accepts(&self, value: &Value) -> bool {
        self.0.is_valid(Counted(value))
    }
}

/// Checks that `schema` is a valid JSON Schema.
///
/// # Errors
/// The schema is invalid.
pub fn check_schema(schema: &Value) -> Result<(), InvalidJsonSchema> {
    compile(schema).map(drop).ok_or(InvalidJsonSchema)
}

/// The first violation of `schema` by `value`.
///
/// # Errors
/// The schema is invalid.
pub fn first_schema_violation(
    schema: &Value,
    value: &Value,
) -> Result<Option<JsonSchemaViolation>, InvalidJsonSchema> {
    first_violation(schema, value, compile)
}

/// The first violation of the subschema at `pointer`. Its references resolve against the whole
/// schema, and the rule's pointer is relative to the subschema.
///
/// # Errors
/// The check exceeds a limit, or the schema is invalid.
pub fn first_subschema_violation(
    schema: &Value,
    pointer: &str,
    value: &Value,
) -> Result<Result<Option<JsonSchemaViolation>, InvalidJsonSchema>, Exceeded> {
    let (has_formats, pruned) = (checks_formats(schema), prune_to_subschema(schema, pointer));
    let schema = pruned.as_ref().unwrap_or(schema);
    let subschema =
        json!({ "$ref": format!("{ROOT_SCHEMA_URI}#{}", encode_uri_fragment(pointer)) });
    Budget::of(schema).run(|| {
        let found = first_violation(schema, value, |schema| {
            let registry = jsonschema::Registry::new().add(ROOT_SCHEMA_URI, schema);
            let registry = registry.and_then(|registry| registry.prepare()).ok()?;
            options(has_formats).with_registry(&registry).build(&subschema).ok()
        })?;
        Ok(found.map(|violation| {
            let rule = violation.rule.strip_prefix("/$ref").unwrap_or(&violation.rule).to_owned();
            JsonSchemaViolation { rule, ..violation }
        }))
    })
}

/// The schema without the subschema's siblings, so that checking each of many subschemas takes
/// linear time. Returns `None` if the subschema may refer to them.
fn prune_to_subschema(schema: &Value, pointer: &str) -> Option<Value> {
    let Some(rest) = pointer.strip_prefix('/') else {
        return (!schema.to_string().contains("\"$")).then(|| schema.clone());
    };
    let (name, rest) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let name = name.replace("~1", "/").replace("~0", "~");
    let mut pruned = json!({&name: prune_to_subschema(schema.get(&name)?, rest)?});
    if let Some(draft) = schema.get("$schema") {
        pruned["$schema"] = draft.clone();
    }
    Some(pruned)
}

/// Looks for the place only after the value has failed, because errors cost more than a verdict.
fn first_violation(
    schema: &Value,
    value: &Value,
    compile: impl Fn(&Value) -> Option<Validator>,
) -> Result<Option<JsonSchemaViolation>, InvalidJsonSchema> {
    let checker = compile(schema).ok_or(InvalidJsonSchema)?;
    if checker.is_valid(Counted(value)) {
        return Ok(None);
    }
    meter::weigh_errors(schema, value);
    let cheaper = opaque_branches::rewrite(schema).and_then(|schema| compile(&schema));
    let found = cheaper.and_then(|cheaper| first_validator_error(&cheaper, value));
    Ok(found.or_else(|| first_validator_error(&checker, value)))
}

fn first_validator_error(checker: &Validator, value: &Value) -> Option<JsonSchemaViolation> {
    let error = checker.iter_errors(Counted(value)).next()?;
    let place = error.instance_path().to_string();
    let rule = error.schema_path().to_string();
    // Without `properties` beside it, the library reports `additionalProperties: false` as a false
    // schema of the whole map.
    let is_closed =
        matches!(error.kind(), Kind::FalseSchema) && rule.ends_with("/additionalProperties");
    let map = value.pointer(&place).and_then(Value::as_object).filter(|_| is_closed);
    let closed =
        map.map(|it| Kind::AdditionalProperties { unexpected: it.keys().cloned().collect() });
    let kind = closed.as_ref().unwrap_or(error.kind());
    let [expected, expected_of_secret] =
        [value.pointer(&place), None].map(|it| expectation::describe(kind, it));
    Some(JsonSchemaViolation { value_path: place, rule, expected, expected_of_secret })
}

fn decode_fragment(fragment: &str) -> String {
    percent_encoding::percent_decode_str(fragment).decode_utf8_lossy().into_owned()
}

/// Encodes a JSON pointer as a URI fragment. All bytes except letters, digits and `/-._~` are
/// percent-encoded.
fn encode_uri_fragment(pointer: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~".contains(&byte);
    pointer.bytes().fold(String::new(), |out, byte| match plain(byte) {
        true => out + char::from(byte).encode_utf8(&mut [0; 4]),
        false => out + &format!("%{byte:02X}"),
    })
}
