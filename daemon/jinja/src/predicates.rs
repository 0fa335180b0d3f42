//! Ansible's tests, which a text calls with `is`.

use crate::error::invalid;
use crate::filters::regex;
use minijinja::value::{Kwargs, ValueKind};
use minijinja::{Environment, Error, Value};

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum VersionPart {
    Number(u128),
    Word(Vec<u8>),
}

/// Splits a version into runs of digits, of lower-case letters and of other signs, without dots.
fn version_parts(version: &Value) -> Result<Vec<VersionPart>, Error> {
    if !version.is_true() {
        return Err(invalid("a version is empty"));
    }
    let class = |byte: &u8| (byte.is_ascii_digit(), byte.is_ascii_lowercase());
    let part = |run: &[u8]| match String::from_utf8_lossy(run).parse() {
        Ok(number) => VersionPart::Number(number),
        Err(_) => VersionPart::Word(run.to_vec()),
    };
    let text = version.to_string();
    let runs = text.split('.').flat_map(|it| it.as_bytes().chunk_by(|a, b| class(a) == class(b)));
    Ok(runs.map(part).collect())
}

fn version(left: &Value, right: &Value, sign: Option<&str>, named: Kwargs) -> Result<bool, Error> {
    let operator = sign.or(named.get("operator")?).unwrap_or("eq");
    named.assert_all_used()?;
    let left = version_parts(left)?;
    let right = version_parts(right)?;
    let difference = left.iter().zip(&right).find(|(a, b)| a != b);
    if difference.is_some_and(|(a, b)| std::mem::discriminant(a) != std::mem::discriminant(b)) {
        return Err(invalid("one version has a number where the other has a word"));
    }
    Ok(match operator {
        "==" | "=" | "eq" => left == right,
        "!=" | "<>" | "ne" => left != right,
        "<" | "lt" => left < right,
        "<=" | "le" => left <= right,
        ">" | "gt" => left > right,
        ">=" | "ge" => left >= right,
        _ => return Err(invalid("the operators are ==, !=, <, <=, > and >=")),
    })
}

/// MiniJinja orders values of different types by their type, so that `"1" > 9` would be true.
pub(crate) fn check_order(test: &str, args: &[Value]) -> Result<(), Error> {
    let is_order = matches!(test, "<" | "<=" | ">" | ">=" | "lt" | "le" | "gt" | "ge");
    let is_number = minijinja::tests::is_number;
    match args {
        [left, right] if is_order && is_number(left) != is_number(right) => {
            Err(invalid("only one side is a number; convert the other by `int`"))
        }
        _ => Ok(()),
    }
}

pub(crate) fn register(environment: &mut Environment<'_>) {
    environment.add_test("version", version);
    environment.add_test("version_compare", version);
    environment.add_test("match", regex::matches_at_start);
    environment.add_test("search", regex::matches);
    environment.add_test("regex", regex::matches);
    environment.add_test("truthy", |value: &Value| value.is_true());
    environment.add_test("falsy", |value: &Value| !value.is_true());
    environment.add_test("contains", |state: &mut minijinja::State, list: Value, item: Value| {
        state.perform_test("in", &[item, list])
    });
    environment.add_test("iterable", |value: &Value| !value.is_none() && value.try_iter().is_ok());
    environment.add_test("sequence", |value: &Value| {
        value.len().is_some() || matches!(value.kind(), ValueKind::Undefined | ValueKind::Iterable)
    });
}
