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

use jsonschema::ValidationError;
use jsonschema::error::ValidationErrorKind as Kind;
use meter::{Counted, Metered};
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::OnceLock;

type Validator = jsonschema::Validator<Metered>;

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

/// Without [`keywords::CHECK_FORMATS`], the schema's draft decides whether formats are checked.
fn compile(schema: &Value) -> Option<Validator> {
    let options = jsonschema::options_for::<Metered>();
    let has_formats = schema[keywords::CHECK_FORMATS] == true;
    if has_formats { options.should_validate_formats(true) } else { options }.build(schema).ok()
}

/// A schema that is ready for many values.
pub struct Compiled {
    schema: Value,
    checker: Validator,
    /// Finds the same errors at less cost.
    cheaper: OnceLock<Option<Validator>>,
}

impl Compiled {
    /// Returns `None` for an invalid schema.
    pub fn new(schema: &Value) -> Option<Compiled> {
        Some(Compiled {
            checker: compile(schema)?,
            schema: schema.clone(),
            cheaper: OnceLock::new(),
        })
    }

    pub fn accepts(&self, value: &Value) -> bool {
        self.checker.is_valid(Counted(value))
    }

    /// The first violation at a place that `counts`, which gets a JSON pointer into the value.
    pub fn first_violation(
        &self,
        value: &Value,
        counts: &dyn Fn(&str) -> bool,
    ) -> Option<JsonSchemaViolation> {
        let error = self.errors(value)?.find(|it| counts(&it.instance_path().to_string()))?;
        Some(describe(&error, value))
    }

    /// The JSON pointer of each place that violates the schema.
    pub fn places_of_violations(&self, value: &Value) -> BTreeSet<String> {
        self.errors(value).into_iter().flatten().map(|it| it.instance_path().to_string()).collect()
    }

    fn errors<'a>(&'a self, value: &'a Value) -> Option<impl Iterator<Item = ValidationError<'a>>> {
        // Errors cost more than a verdict.
        if self.accepts(value) {
            return None;
        }
        meter::weigh_errors(&self.schema, value);
        let cheaper =
            self.cheaper.get_or_init(|| compile(&opaque_branches::rewrite(&self.schema)?));
        cheaper.iter().chain([&self.checker]).find_map(|checker| {
            let mut errors = checker.iter_errors(Counted(value)).peekable();
            errors.peek().is_some().then_some(errors)
        })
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
    Ok(Compiled::new(schema).ok_or(InvalidJsonSchema)?.first_violation(value, &|_| true))
}

fn describe(error: &ValidationError<'_>, value: &Value) -> JsonSchemaViolation {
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
    JsonSchemaViolation { value_path: place, rule, expected, expected_of_secret }
}

fn decode_fragment(fragment: &str) -> String {
    percent_encoding::percent_decode_str(fragment).decode_utf8_lossy().into_owned()
}
