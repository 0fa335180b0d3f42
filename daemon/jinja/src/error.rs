//! Describes MiniJinja's errors. Their details may quote values, so a message takes its words only
//! from the template's text and from this crate.

use crate::syntax::Source;
use minijinja::{Error, ErrorKind};

const QUOTE_CHARS_MAX: usize = 80;

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Hint(&'static str);

pub(crate) fn with_hint(kind: ErrorKind, hint: &'static str) -> Error {
    Error::from(kind).with_source(Hint(hint))
}

pub(crate) fn invalid(hint: &'static str) -> Error {
    with_hint(ErrorKind::InvalidOperation, hint)
}

/// The variable that an error calls undefined, if the text spells it so.
fn undefined_name<'a>(error: &'a Error, source: &Source<'_>) -> Option<&'a str> {
    let (before, _) = error.detail()?.rsplit_once("` is undefined")?;
    let (_, name) = before.rsplit_once('`')?;
    source.body.contains(name).then_some(name)
}

pub(crate) fn describe(error: &Error, source: &Source<'_>) -> String {
    let cause = std::error::Error::source(error);
    if let Some(inner) = cause.and_then(|cause| cause.downcast_ref::<Error>())
        && inner.line().is_some()
    {
        return describe(inner, source);
    }
    let line = source.line(error.line().unwrap_or(1));
    if let Some(name) = undefined_name(error, source) {
        return format!("line {line}: undefined value `{name}`");
    }
    let kind = error.kind();
    if kind == ErrorKind::OutOfFuel {
        return format!("line {line}: the text takes more than 20 million instructions");
    }
    let mut message = format!("line {line}: {kind}");
    if let Some(part) = error.range().and_then(|range| source.body.get(range)) {
        let words = Vec::from_iter(part.split_whitespace()).join(" ");
        let quote = String::from_iter(words.chars().take(QUOTE_CHARS_MAX));
        message.push_str(&format!(" at `{quote}`"));
    }
    if let Some(hint) = cause.and_then(|cause| cause.downcast_ref::<Hint>()) {
        message.push_str(&format!(": {hint}"));
    }
    message
}
