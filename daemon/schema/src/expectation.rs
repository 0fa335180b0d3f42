//! Says in plain words what a failed rule expects. Of the value, it quotes only keys.

use jsonschema::JsonType;
use jsonschema::error::{TypeKind, ValidationErrorKind as Kind};
use serde_json::Value;

const LISTED_MAX: usize = 20;
const QUOTED_CHARS_MAX: usize = 100;

fn cut(text: &str, is_allowed: impl Fn(&char) -> bool) -> String {
    let start = String::from_iter(text.chars().take_while(is_allowed).take(QUOTED_CHARS_MAX));
    if start.len() < text.len() { start + "…" } else { start }
}

/// A mistyped `password:hunter2` is read as one key, so a key is shown only while it is a name.
fn key(name: &str) -> String {
    format!("`{}`", cut(name, |it| it.is_alphanumeric() || "_-.".contains(*it)))
}

fn list(items: impl ExactSizeIterator<Item = String>) -> String {
    let more = (items.len() > LISTED_MAX).then(|| format!("and {} more", items.len() - LISTED_MAX));
    Vec::from_iter(items.take(LISTED_MAX).chain(more)).join(", ")
}

/// A map or list among the choices could have a secret inside.
fn choices(allowed: &[Value]) -> Option<String> {
    let texts = allowed.iter().map(|it| cut(&it.to_string(), |_| true));
    let which = if allowed.len() == 1 { "" } else { "one of " };
    allowed
        .iter()
        .all(|it| !it.is_object() && !it.is_array())
        .then(|| format!("it must be {which}{}", list(texts)))
}

/// The texts that could give away a secret, or a part of one.
fn quoting(kind: &Kind, value: &Value) -> Option<String> {
    match kind {
        Kind::Enum { options } => choices(options.as_array()?),
        Kind::Constant { expected_value } => choices(std::slice::from_ref(&**expected_value)),
        Kind::Pattern { pattern } => Some(format!("it must match `{}`", cut(pattern, |_| true))),
        Kind::AdditionalProperties { unexpected } | Kind::UnevaluatedProperties { unexpected } => {
            // In `{password: abc,def}`, the end of the password is read as a key without a value.
            let name = |it: &String| {
                if value[it].is_null() { "a key without a value".to_owned() } else { key(it) }
            };
            Some(format!("it must not have {}", list(unexpected.iter().map(name))))
        }
        Kind::PropertyNames { error } => {
            let name = key(error.instance().as_str().filter(|it| !value[*it].is_null())?);
            Some(format!(
                "the key {name} is not allowed, because {}",
                describe(error.kind(), Some(&Value::Null))
            ))
        }
        _ => None,
    }
}

/// `value` is what has failed, or `None` for a secret.
pub(crate) fn describe(kind: &Kind, value: Option<&Value>) -> String {
    if let Some(text) = value.and_then(|it| quoting(kind, it)) {
        return text;
    }
    let demand = match kind {
        Kind::Required { property } => {
            return format!(
                "`{}` is missing",
                cut(property.as_str().unwrap_or_default(), |_| true)
            );
        }
        Kind::Type { kind: TypeKind::Single(JsonType::String) }
            if value.is_some_and(|it| it.is_number() || it.is_boolean()) =>
        {
            "be of type string; put quotes around it, or give --string to `config set`".to_owned()
        }
        Kind::Type { kind: TypeKind::Single(one) } => format!("be of type {one}"),
        Kind::Type { kind: TypeKind::Multiple(all) } => {
            format!(
                "be of type {}",
                Vec::from_iter(all.iter().map(|it| it.to_string())).join(" or ")
            )
        }
        Kind::Minimum { limit } => format!("be at least {limit}"),
        Kind::Maximum { limit } => format!("be at most {limit}"),
        Kind::ExclusiveMinimum { limit } => format!("be greater than {limit}"),
        Kind::ExclusiveMaximum { limit } => format!("be less than {limit}"),
        Kind::MultipleOf { multiple_of } => format!("be a multiple of {multiple_of}"),
        Kind::MinLength { limit: 1 }
        | Kind::MinItems { limit: 1 }
        | Kind::MinProperties { limit: 1 } => "not be empty".to_owned(),
        Kind::MinLength { limit } => format!("have at least {limit} characters"),
        Kind::MaxLength { limit } => format!("have at most {limit} characters"),
        Kind::MinItems { limit } => format!("have at least {limit} items"),
        Kind::MaxItems { limit } => format!("have at most {limit} items"),
        Kind::MinProperties { limit } => format!("have at least {limit} keys"),
        Kind::MaxProperties { limit } => format!("have at most {limit} keys"),
        Kind::Format { format } => format!("have the format {format}"),
        other => match other {
            Kind::Enum { .. } | Kind::Constant { .. } => "be a value that the schema lists",
            Kind::Pattern { .. } => "match the schema's pattern",
            Kind::AdditionalProperties { .. }
            | Kind::UnevaluatedProperties { .. }
            | Kind::PropertyNames { .. } => "have only keys that the schema allows",
            Kind::AdditionalItems { .. } | Kind::UnevaluatedItems { .. } => {
                "have only items that the schema lists"
            }
            Kind::UniqueItems => "not have an item twice",
            Kind::Contains => "have the items that `contains` asks for",
            Kind::AnyOf { .. } | Kind::OneOfNotValid { .. } => "fit one of the alternatives there",
            Kind::OneOfMultipleValid { .. } => "fit only one of the alternatives there",
            Kind::Not { .. } => "not fit the rule there",
            Kind::FalseSchema => "be left out",
            _ => "fit the rule there",
        }
        .to_owned(),
    };
    format!("it must {demand}")
}
