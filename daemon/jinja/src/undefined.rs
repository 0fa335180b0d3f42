//! Makes an undefined value an error where MiniJinja's strict mode lets it pass: as an argument,
//! and inside a list or map.

use crate::Dialect;
use crate::error::with_hint;
use minijinja::value::{Rest, ValueKind, ValueOrKwargs};
use minijinja::{Environment, Error, ErrorKind, State, Value};

/// No text can spell the names of these three filters. The first two call the filter or test that
/// their last argument names.
pub(crate) const APPLY_FILTER: &str = "<filter>";
pub(crate) const PERFORM_TEST: &str = "<test>";
pub(crate) const REQUIRE: &str = "<require>";

/// The filters that pass a list's items on unread. A later `default` or `defined` may handle them.
const PASS_ITEMS_ON: &str = "attr batch chain combine count dict2items dictsort first items last \
    length list map reject rejectattr reverse select selectattr slice zip";
const TESTS_OF_TYPE: &str =
    "boolean defined false float integer mapping none number sameas string true undefined";
const DEPTH_MAX: usize = 100;

fn require(state: &State, value: &Value) -> Result<(), Error> {
    // MiniJinja's own check names the variable, and allows the result of an `if` without `else`.
    minijinja::filters::bool(state, value).map(drop)
}

fn require_deeply(state: &State, value: &Value, depth: usize) -> Result<(), Error> {
    let require_member = |member: Value| require_deeply(state, &member, depth + 1);
    match value.kind() {
        ValueKind::Undefined => require(state, value),
        _ if depth > DEPTH_MAX => Ok(()),
        ValueKind::Seq | ValueKind::Iterable => value.try_iter()?.try_for_each(require_member),
        ValueKind::Map => {
            let mut keys = value.try_iter().into_iter().flatten();
            keys.try_for_each(|key| require_member(value.get_item(&key)?))
        }
        _ => Ok(()),
    }
}

fn has_path(item: Value, path: &str) -> bool {
    let member = |parent: Value, key: &str| match key.parse() {
        Ok(index) => parent.get_item_by_index(index),
        Err(_) => parent.get_attr(key),
    };
    path.split('.').try_fold(item, member).is_ok_and(|found| !found.is_undefined())
}

fn accepts_undefined(test: &str) -> bool {
    TESTS_OF_TYPE.split(' ').any(|name| name == test)
}

/// Checks the attribute by which a filter selects, sorts or joins the items of a list.
fn check_attribute(filter: &str, args: &[Value]) -> Result<(), Error> {
    let word = |at: usize| args.get(at).and_then(Value::as_str);
    let keywords = args.last().filter(|last| last.is_kwargs());
    let keyword = |name| keywords?.get_attr(name).ok().filter(|it| !it.is_undefined());
    let named = keyword("attribute");
    let paths = match filter {
        _ if filter == "map" || keyword("default").is_some() => None,
        "selectattr" | "rejectattr" => word(1).filter(|_| !word(2).is_some_and(accepts_undefined)),
        "groupby" if named.is_none() => word(1),
        _ => named.as_ref().and_then(Value::as_str),
    };
    for path in paths.into_iter().flat_map(|paths| paths.split(',')) {
        let found = Vec::from_iter(args[0].try_iter()?.map(|item| has_path(item, path.trim())));
        // Labels are optional, so a selection by a key that only some items have is no mistake.
        let is_optional = filter.ends_with("attr") && found.contains(&true);
        if found.contains(&false) && !is_optional {
            return Err(with_hint(ErrorKind::UndefinedError, "an item lacks that attribute"));
        }
    }
    Ok(())
}

fn check_filter(state: &State, filter: &str, args: &[Value]) -> Result<(), Error> {
    let inner = args.get(1).and_then(Value::as_str);
    let reads_items = match filter {
        "ternary" => return Ok(()),
        "map" => inner.is_some_and(|inner| !matches!(inner, "default" | "d")),
        "select" | "reject" => !inner.is_some_and(accepts_undefined),
        _ => !PASS_ITEMS_ON.split(' ').any(|name| name == filter),
    };
    for arg in args {
        if reads_items { require_deeply(state, arg, 0)? } else { require(state, arg)? }
    }
    check_attribute(filter, args)
}

fn split_name(args: Rest<ValueOrKwargs>) -> (String, Vec<Value>) {
    let mut args = args.into_values();
    (args.pop().unwrap_or_default().to_string(), args)
}

pub(crate) fn register(environment: &mut Environment<'_>, dialect: Dialect) {
    let is_strict = dialect.is_strict();
    environment.add_filter(APPLY_FILTER, move |state: &mut State, args: Rest<ValueOrKwargs>| {
        let (name, args) = split_name(args);
        if is_strict && !args.is_empty() && !matches!(&*name, "default" | "d") {
            // A filter passes an undefined value on, so that a later `default` can replace it.
            if require(state, &args[0]).is_err() && name != "mandatory" {
                return Ok(args[0].clone());
            }
            check_filter(state, &name, &args)?;
        }
        state.apply_filter(&name, &args)
    });
    environment.add_filter(PERFORM_TEST, move |state: &mut State, args: Rest<ValueOrKwargs>| {
        let (name, args) = split_name(args);
        if is_strict && !accepts_undefined(&name) {
            args.iter().try_for_each(|arg| require(state, arg))?;
            crate::predicates::check_order(&name, &args)?;
        }
        state.perform_test(&name, &args)
    });
    environment.add_filter(REQUIRE, |state: &State, value: Value| {
        require_deeply(state, &value, 0).map(|()| value)
    });
    environment.set_unknown_method_callback(move |state, value, method, args| {
        if value.is_undefined() {
            return Ok(value.clone());
        }
        if method != "get" {
            args.iter().try_for_each(|arg| require_deeply(state, arg, 0))?;
        }
        crate::filters::call_method(state, value, method, args, dialect)
    });
    if is_strict || dialect.is_edition_2() {
        environment.set_formatter(move |output, state, value| {
            if is_strict {
                require_deeply(state, value, 0)?;
            }
            if value.is_none() && dialect.is_edition_2() {
                return Ok(());
            }
            minijinja::escape_formatter(output, state, value)
        });
    }
}
