//! Ansible's filters and Python's methods, as far as MiniJinja lacks them.

mod collections;
mod json;
pub(crate) mod regex;
mod text;
mod yaml;

use crate::Dialect;
use crate::error::{invalid, with_hint};
use minijinja::value::{Kwargs, Rest, ValueKind};
use minijinja::{Environment, Error, ErrorKind, State, Value};

/// The filter that stands for the operator `%`. No text can spell its name.
pub(crate) const PERCENT: &str = "<percent>";

fn to_bool(state: &State, value: &Value, dialect: Dialect) -> Result<bool, Error> {
    let is_true = minijinja::filters::bool(state, value)?;
    match value.to_string().to_lowercase().as_str() {
        "no" | "off" | "false" | "0" => Ok(false),
        "yes" | "on" | "true" | "1" | "1.0" => Ok(true),
        // Ansible takes any other word for false, and MiniJinja for true.
        _ if is_true && dialect.is_strict() => {
            Err(invalid("give yes, on, true or 1, or no, off, false or 0"))
        }
        _ => Ok(is_true),
    }
}

fn ternary(value: &Value, choices: Rest<Value>) -> Result<Value, Error> {
    match &choices[..] {
        [_, _, if_null] if value.is_none() && !if_null.is_none() => Ok(if_null.clone()),
        [yes, no] | [yes, no, _] => Ok(if value.is_true() { yes } else { no }.clone()),
        _ => Err(invalid("give the values for true and for false")),
    }
}

/// An empty string is 0. Any other word stays an error, unless there is a default.
fn to_int(
    state: &State,
    value: Value,
    default: Option<Value>,
    base: Option<u32>,
    named: Kwargs,
) -> Result<Value, Error> {
    let trimmed =
        value.as_str().map(|text| Value::from(Some(text.trim()).filter(|it| !it.is_empty())));
    minijinja::filters::int(state, &trimmed.unwrap_or(value), default, base, named)
}

fn type_debug(value: &Value) -> &'static str {
    match value.kind() {
        ValueKind::None | ValueKind::Undefined => "NoneType",
        ValueKind::Bool => "bool",
        ValueKind::Number if value.is_integer() => "int",
        ValueKind::Number => "float",
        ValueKind::Seq | ValueKind::Iterable => "list",
        ValueKind::Map => "dict",
        _ => "str",
    }
}

pub(crate) fn call_method(
    state: &mut State,
    value: &Value,
    method: &str,
    args: &[Value],
    dialect: Dialect,
) -> Result<Value, Error> {
    if matches!(method, "append" | "extend" | "update" | "pop") {
        let hint = "lists and maps cannot change; assign a new one to a member of a `namespace()`";
        return Err(with_hint(ErrorKind::UnknownMethod, hint));
    }
    match value.as_str() {
        Some(text) if matches!(method, "ljust" | "rjust") => text::justify(text, method, args),
        Some(text) if method == "rsplit" && dialect.is_edition_2() => text::rsplit(text, args),
        // The library's method differs from Python's after `_` and an apostrophe.
        Some(_) if method == "title" => Err(with_hint(ErrorKind::UnknownMethod, "use `| title`")),
        _ => minijinja_contrib::pycompat::unknown_method_callback(state, value, method, args),
    }
}

fn is_list(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable)
}

fn members(map: &Value) -> Result<Vec<(Value, Value)>, Error> {
    let object = map.as_object().filter(|_| map.kind() == ValueKind::Map);
    let pairs = object.and_then(|object| object.try_iter_pairs());
    pairs.map(Vec::from_iter).ok_or_else(|| invalid("give a map"))
}

pub(crate) fn register(environment: &mut Environment<'_>, dialect: Dialect) {
    environment.add_filter("bool", move |state: &State, it: &Value| to_bool(state, it, dialect));
    environment.add_filter("ternary", ternary);
    environment.add_filter("mandatory", |state: &State, value: Value| {
        minijinja::filters::bool(state, &value).map(|_| value)
    });
    environment.add_filter(PERCENT, text::percent);
    environment.add_filter("comment", text::comment);
    environment.add_filter("quote", text::quote);
    environment.add_filter("b64encode", text::b64encode);
    environment.add_filter("b64decode", text::b64decode);
    environment.add_filter("basename", text::basename);
    environment.add_filter("dirname", text::dirname);
    environment.add_filter("urlencode", text::urlencode);
    environment.add_filter("regex_replace", regex::replace);
    environment.add_filter("regex_search", regex::search);
    environment.add_filter("combine", collections::combine);
    environment.add_filter("dict2items", collections::dict2items);
    environment.add_filter("flatten", collections::flatten);
    environment.add_filter("to_json", json::to_json);
    environment.add_filter("to_nice_json", json::to_nice_json);
    environment.add_filter("from_json", json::from_json);
    environment.add_filter("to_yaml", yaml::to_yaml);
    environment.add_filter("to_nice_yaml", yaml::to_nice_yaml);
    if dialect.is_edition_2() {
        environment.add_filter("int", to_int);
        environment.add_filter("type_debug", type_debug);
        environment.add_filter("indent", text::indent);
        environment.add_filter("hash", text::hash);
        environment.add_filter("regex_findall", regex::find_all);
        environment.add_filter("difference", collections::difference);
        environment.add_filter("intersect", collections::intersect);
        environment.add_filter("union", collections::union);
    }
}
