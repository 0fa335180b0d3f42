//! Filters and tests with Python's regular expressions.

use crate::error::invalid;
use fancy_regex::{Captures, Expander, Regex, RegexBuilder};
use minijinja::value::Kwargs;
use minijinja::{Error, Value};

fn too_slow(_: fancy_regex::Error) -> Error {
    invalid("the regular expression backtracks too much")
}

/// Lets `$` also match before a final newline, as it does in Python.
fn with_python_anchors(pattern: &str) -> String {
    let mut translated = String::new();
    let mut is_in_class = false;
    let mut signs = pattern.chars();
    while let Some(sign) = signs.next() {
        is_in_class = sign == '[' || is_in_class && sign != ']';
        match sign {
            '$' if !is_in_class => translated.push_str(r"(?:$|(?=\n\z))"),
            '\\' => match signs.next() {
                Some('Z') => translated.push_str(r"\z"),
                Some(bracket @ ('<' | '>')) => translated.push(bracket),
                next => translated.extend(['\\'].into_iter().chain(next)),
            },
            _ => translated.push(sign),
        }
    }
    translated
}

fn compile(pattern: &str, named: &Kwargs) -> Result<Regex, Error> {
    let flag = |key| named.get::<Option<Value>>(key).map(|it| it.is_some_and(|it| it.is_true()));
    let mut builder = RegexBuilder::new(&with_python_anchors(pattern));
    builder.case_insensitive(flag("ignorecase")?).multi_line(flag("multiline")?);
    named.assert_all_used()?;
    builder.build().map_err(|_| invalid("the regular expression is malformed"))
}

/// All matches. Python, unlike the crate's iterator, also finds an empty one behind a longer one.
fn all_matches<'a>(regex: &Regex, text: &'a str) -> Result<Vec<Captures<'a, str>>, Error> {
    let mut matches = Vec::new();
    let mut from = 0;
    while from <= text.len()
        && let Some(groups) = regex.captures_from_pos(text, from).map_err(too_slow)?
        && let Some(found) = groups.get(0)
    {
        let next_sign = text[found.end()..].chars().next().map_or(1, char::len_utf8);
        from = found.end() + if found.range().is_empty() { next_sign } else { 0 };
        matches.push(groups);
    }
    Ok(matches)
}

/// Resolves the escapes of a replacement that name no group. A backslash before a sign stays.
fn unescape(replacement: &str) -> String {
    let mut resolved = String::new();
    let mut signs = replacement.chars();
    while let Some(sign) = signs.next() {
        match (sign == '\\').then(|| signs.next()).flatten() {
            None => resolved.push(sign),
            Some('n') => resolved.push('\n'),
            Some('r') => resolved.push('\r'),
            Some('t') => resolved.push('\t'),
            Some(next) if next == sign || next.is_alphanumeric() => resolved.extend([sign, next]),
            Some(next) => resolved.extend([sign, sign, next]),
        }
    }
    resolved
}

pub(super) fn replace(
    text: String,
    pattern: &str,
    replacement: Option<&str>,
    named: Kwargs,
) -> Result<String, Error> {
    let count = named.get::<Option<usize>>("count")?.filter(|count| *count > 0);
    let regex = compile(pattern, &named)?;
    let replacement = unescape(replacement.unwrap_or_default());
    let expander = Expander::python();
    let checked = expander.check(&replacement, &regex);
    checked.map_err(|_| invalid("a backslash in the replacement names no group"))?;
    let mut replaced = String::new();
    let mut copied = 0;
    for groups in all_matches(&regex, &text)?.iter().take(count.unwrap_or(usize::MAX)) {
        let Some(found) = groups.get(0) else { continue };
        replaced.push_str(&text[copied..found.start()]);
        expander.append_expansion(&mut replaced, &replacement, groups);
        copied = found.end();
    }
    Ok(replaced + &text[copied..])
}

pub(super) fn search(text: String, pattern: &str, named: Kwargs) -> Result<Value, Error> {
    let found = compile(pattern, &named)?.find(text.as_str()).map_err(too_slow)?;
    Ok(found.map(|found| found.as_str()).into())
}

pub(super) fn find_all(
    text: String,
    pattern: &str,
    multiline: Option<bool>,
    named: Kwargs,
) -> Result<Value, Error> {
    let flags = if multiline == Some(true) { "(?m)" } else { "" };
    let regex = compile(&format!("{flags}{pattern}"), &named)?;
    let item = |groups: &Captures<'_, str>| {
        let group = |at| Value::from(groups.get(at).map_or("", |found| found.as_str()));
        match groups.len() {
            count @ (1 | 2) => group(count - 1),
            count => (1..count).map(group).collect(),
        }
    };
    Ok(all_matches(&regex, &text)?.iter().map(item).collect())
}

pub(crate) fn matches(text: String, pattern: &str, named: Kwargs) -> Result<bool, Error> {
    compile(pattern, &named)?.is_match(text.as_str()).map_err(too_slow)
}

pub(crate) fn matches_at_start(text: String, pattern: &str, named: Kwargs) -> Result<bool, Error> {
    let found = compile(pattern, &named)?.find(text.as_str()).map_err(too_slow)?;
    Ok(found.is_some_and(|found| found.start() == 0))
}
