//! JSON in the spelling of Python's `json.dumps`. MiniJinja's `tojson` escapes it for HTML.

use super::{is_list, members};
use crate::error::invalid;
use minijinja::value::{Kwargs, Serde, ValueKind};
use minijinja::{Error, Value};

fn quoted(value: &Value) -> String {
    serde_json::Value::from(value.to_string()).to_string()
}

fn dump(value: &Value, indent: Option<u8>) -> Result<String, Error> {
    let member =
        |(key, it): (Value, Value)| Ok(format!("{}: {}", quoted(&key), dump(&it, indent)?));
    let (open, items, close): (_, Result<Vec<_>, Error>, _) = match value.kind() {
        ValueKind::Map => ('{', members(value)?.into_iter().map(member).collect(), '}'),
        _ if is_list(value) => ('[', value.try_iter()?.map(|it| dump(&it, indent)).collect(), ']'),
        ValueKind::None => return Ok("null".to_owned()),
        ValueKind::Bool | ValueKind::Number => return Ok(value.to_string().to_lowercase()),
        _ => return Ok(quoted(value)),
    };
    let items = items?;
    let Some(indent) = indent.filter(|_| !items.is_empty()) else {
        return Ok(format!("{open}{}{close}", items.join(", ")));
    };
    let newline = format!("\n{}", " ".repeat(indent.into()));
    Ok(format!("{open}{newline}{}\n{close}", items.join(",\n").replace('\n', &newline)))
}

fn dump_with_options(value: &Value, indent: Option<u8>, named: &Kwargs) -> Result<String, Error> {
    let text = dump(value, named.get::<Option<u8>>("indent")?.or(indent))?;
    let is_ascii = named.get::<Option<bool>>("ensure_ascii")?.unwrap_or(true);
    // The keys of a map are always sorted.
    named.get::<Option<bool>>("sort_keys")?;
    named.assert_all_used()?;
    Ok(if is_ascii { crate::escape_non_ascii(&text) } else { text })
}

pub(super) fn to_json(value: &Value, named: Kwargs) -> Result<String, Error> {
    dump_with_options(value, None, &named)
}

pub(super) fn to_nice_json(
    value: &Value,
    indent: Option<u8>,
    named: Kwargs,
) -> Result<String, Error> {
    dump_with_options(value, indent.or(Some(4)), &named)
}

pub(super) fn from_json(text: &str) -> Result<Value, Error> {
    let parsed = serde_json::from_str::<serde_json::Value>(text);
    parsed.map(|value| Serde(&value).into()).map_err(|_| invalid("the string is not JSON"))
}
