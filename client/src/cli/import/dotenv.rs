//! Reads a `.env` file where a shell, Compose and python-dotenv agree, and refuses a line that it
//! cannot read. A `$` refers only to the file's earlier lines, and never to the environment.

use super::Settings;
use serde_json::Value;
use std::collections::BTreeSet;

/// Each line can double a value, so a short file could fill the memory.
const EXPANDED_BYTES_MAX: usize = 16 << 20;

type Parsed<'a, T> = Result<(T, &'a str), &'static str>;

fn is_blank(letter: char) -> bool {
    letter != '\n' && letter.is_whitespace()
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_at(text.find('\n').unwrap_or(text.len()))
}

/// A value as it is written, without its quotes.
struct Raw<'a> {
    quote: Option<char>,
    text: &'a str,
}

impl Raw<'_> {
    /// What a backslash and this letter stand for. In `C:\apps\bin` they stand for themselves.
    fn unescape(&self, letter: char) -> Option<char> {
        match (self.quote?, letter) {
            (_, '\\' | '\'') | ('"', '"' | '$') => Some(letter),
            ('"', 'n') => Some('\n'),
            ('"', 'r') => Some('\r'),
            ('"', 't') => Some('\t'),
            _ => None,
        }
    }
}

fn quoted(quote: char, text: &str) -> Parsed<'_, Raw<'_>> {
    let mut letters = text.char_indices();
    while let Some((at, letter)) = letters.next() {
        if letter == quote {
            return Ok((Raw { quote: Some(quote), text: &text[..at] }, letters.as_str()));
        }
        if letter == '\\' {
            letters.next();
        }
    }
    Err("the value's quote is never closed")
}

fn value(text: &str) -> Parsed<'_, Raw<'_>> {
    let mut letters = text.trim_start_matches(is_blank).chars();
    if let Some(quote @ ('"' | '\'')) = letters.next() {
        return quoted(quote, letters.as_str());
    }
    let (line, rest) = split_line(text);
    let mut before_hashes = line.match_indices('#').map(|(at, _)| &line[..at]);
    let value = before_hashes.find(|before| before.ends_with(is_blank)).unwrap_or(line);
    Ok((Raw { quote: None, text: value.trim() }, rest))
}

fn split_name(text: &str) -> (&str, &str) {
    let end = text.find(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    text.split_at(end.unwrap_or(text.len()))
}

#[derive(Default)]
struct Reader {
    settings: Settings,
    expanded_bytes: usize,
}

impl Reader {
    fn earlier(&self, name: &str) -> Option<&str> {
        self.settings.values.get(name)?.as_str()
    }

    /// Reads what follows a `$`. Returns its text, the variable that has given it, and its length.
    fn reference<'a>(&'a self, after: &'a str) -> Option<(&'a str, Option<&'a str>, usize)> {
        let Some(braced) = after.strip_prefix('{') else {
            let (name, _) = split_name(after);
            return Some(
                self.earlier(name).map_or(("$", None, 0), |it| (it, Some(name), name.len())),
            );
        };
        let (inside, _) = braced.split_once('}')?;
        let (name, default) =
            inside.split_once(":-").map_or((inside, None), |it| (it.0, Some(it.1)));
        let length = inside.len() + 2;
        match (self.earlier(name), default.filter(|it| !it.contains('$'))) {
            (Some("") | None, Some(default)) => Some((default, None, length)),
            (Some(text), _) if !inside.contains('$') => Some((text, Some(name), length)),
            _ => None,
        }
    }

    /// Returns the value, and the variables that it has taken in.
    fn expand(&mut self, raw: &Raw<'_>) -> Result<(String, BTreeSet<String>), &'static str> {
        let (mut value, mut sources) = (String::new(), BTreeSet::new());
        let mut letters = raw.text.chars();
        while let Some(letter) = letters.next() {
            let rest = letters.as_str();
            let escaped = rest.chars().next().filter(|_| letter == '\\');
            if matches!((raw.quote, escaped), (None, Some('$')) | (Some('\''), Some('\\'))) {
                return Err(
                    "has a backslash that a shell and python-dotenv read differently: use \
                            double quotes, with `\\$` for `$` and `\\\\` for each backslash",
                );
            }
            if let Some(meant) = escaped.and_then(|next| raw.unescape(next)) {
                value.push(meant);
                letters.next();
            } else if letter == '$' && raw.quote != Some('\'') {
                let (text, source, length) = self.reference(rest).ok_or(
                    "has a `${…}` that no earlier line sets: set it, or put the value in single \
                     quotes",
                )?;
                value.push_str(text);
                sources.extend(source.map(str::to_owned));
                letters = rest[length..].chars();
                self.expanded_bytes += text.len();
                if self.expanded_bytes > EXPANDED_BYTES_MAX {
                    return Err("takes in too much of other values");
                }
            } else {
                value.push(letter);
            }
        }
        Ok((value, sources))
    }

    fn assign(&mut self, line: usize, key: &str, raw: Option<Raw<'_>>) {
        let (value, sources) = match raw.map(|raw| self.expand(&raw)) {
            Some(Ok((text, sources))) => (text.into(), sources),
            Some(Err(cause)) => {
                self.settings.refused.push(format!("{key} in line {line} {cause}"));
                ("".into(), BTreeSet::new())
            }
            None => {
                self.settings
                    .warnings
                    .push(format!("line {line} has no `=`, so its value is null"));
                (Value::Null, BTreeSet::new())
            }
        };
        self.settings.takes_in.extend(sources.into_iter().map(|source| (key.to_owned(), source)));
        self.settings.assign(line, key.to_owned(), value);
    }
}

fn assignment(text: &str) -> Parsed<'_, (&str, Option<Raw<'_>>)> {
    let is_end = |letter: char| matches!(letter, '=' | '#') || letter.is_whitespace();
    let (key, rest) = match text.strip_prefix('\'') {
        Some(rest) => rest.split_once('\'').ok_or("the name's quote is never closed")?,
        None => text.split_at(text.find(is_end).unwrap_or(text.len())),
    };
    let (value, rest) = match rest.trim_start_matches(is_blank).strip_prefix('=') {
        Some(rest) => value(rest).map(|(value, rest)| (Some(value), rest))?,
        None => (None, rest),
    };
    match rest.trim_start_matches(is_blank).chars().next() {
        _ if key.is_empty() => Err("the name is missing: write NAME=VALUE"),
        None | Some('#' | '\n') => Ok(((key, value), rest)),
        _ if value.is_none() => Err("`=` is missing after the name: write NAME=VALUE"),
        _ => Err("text follows the closing quote: a quote is missing, or needs a backslash"),
    }
}

pub(super) fn read(mut text: &str) -> Result<Settings, String> {
    let mut reader = Reader::default();
    let mut line = 1;
    while !text.is_empty() {
        let mut rest = text.trim_start_matches(is_blank);
        if let Some(exported) = rest.strip_prefix("export").filter(|it| it.starts_with(is_blank)) {
            rest = exported.trim_start_matches(is_blank);
        }
        if !rest.is_empty() && !rest.starts_with(['#', '\n']) {
            let ((key, value), after) =
                assignment(rest).map_err(|cause| format!("line {line}: {cause}"))?;
            reader.assign(line, key, value);
            rest = after;
        }
        rest = rest.split_once('\n').map_or("", |(_, next)| next);
        line += text[..text.len() - rest.len()].matches('\n').count();
        text = rest;
    }
    Ok(reader.settings)
}

#[cfg(test)]
mod tests {
    use super::super::{Format, read};

    #[test]
    fn a_dollar_refers_to_earlier_lines() {
        for (line, expected) in [
            ("${A}/$A/\"$A\"", Some("one/one/\"one\"")),
            ("\"${A} and $A_B\"", Some("one and $A_B")),
            ("'${A} $A'", Some("${A} $A")),
            ("${EMPTY:-x}${A:-x}${NONE:-y}${EMPTY}", Some("xoney")),
            ("pa$word$", Some("pa$word$")),
            (r#""pa\$\$A \${A}""#, Some("pa$$A ${A}")),
            (r#""C:\apps\bin\\n\n""#, Some("C:\\apps\\bin\\n\n")),
            (r"a\$A", None),
            (r"'\\srv\share'", None),
            (r"'C:\apps'", Some(r"C:\apps")),
            ("${HOME}", None),
            ("${LATER}", None),
            ("${NONE:-${A}}", None),
            ("${A:?x}", None),
        ] {
            let text = format!("A=one\nEMPTY=\nIT={line}\nLATER=1\n");
            match read(Format::Env, text.as_bytes()) {
                Ok(settings) => assert_eq!(settings.values["IT"].as_str(), expected, "{line}"),
                Err(why) => assert!(expected.is_none() && why.contains("IT in line 3"), "{why}"),
            }
        }
    }

    #[test]
    fn values_that_double_in_each_line_are_refused() {
        let text = format!("A=x\n{}", "A=$A$A\n".repeat(100));
        assert!(read(Format::Env, text.as_bytes()).unwrap_err().contains("too much"));
    }
}
