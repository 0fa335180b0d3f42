//! Reads a `.env` file as python-dotenv does without expansion. That library skips a line which it
//! cannot read, and this reader refuses the file.

use super::Settings;

type Parsed<'a, T> = Result<(T, &'a str), &'static str>;

fn is_blank(letter: char) -> bool {
    letter != '\n' && letter.is_whitespace()
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_at(text.find('\n').unwrap_or(text.len()))
}

fn unescape(quote: char, letter: char) -> Option<char> {
    match letter {
        '\\' | '\'' => Some(letter),
        _ if quote == '\'' => None,
        _ => "\"abfnrtv".find(letter).map(|at| char::from(b"\"\x07\x08\x0c\n\r\t\x0b"[at])),
    }
}

fn quoted(quote: char, text: &str) -> Parsed<'_, String> {
    let mut value = String::new();
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        if letter == quote {
            return Ok((value, letters.as_str()));
        }
        if letter != '\\' {
            value.push(letter);
        } else if let Some(next) = letters.next() {
            match unescape(quote, next) {
                Some(meant) => value.push(meant),
                None => value.extend([letter, next]),
            }
        }
    }
    Err("the value's quote is never closed")
}

fn value(text: &str) -> Parsed<'_, String> {
    let mut letters = text.trim_start_matches(is_blank).chars();
    if let Some(quote @ ('"' | '\'')) = letters.next() {
        return quoted(quote, letters.as_str());
    }
    let (line, rest) = split_line(text);
    let mut before_hashes = line.match_indices('#').map(|(at, _)| &line[..at]);
    let value = before_hashes.find(|before| before.ends_with(is_blank)).unwrap_or(line);
    Ok((value.trim().to_owned(), rest))
}

fn assignment(text: &str) -> Parsed<'_, (&str, Option<String>)> {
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
    let mut settings = Settings::default();
    let mut line = 1;
    while !text.is_empty() {
        let mut rest = text.trim_start_matches(is_blank);
        if let Some(exported) = rest.strip_prefix("export").filter(|it| it.starts_with(is_blank)) {
            rest = exported.trim_start_matches(is_blank);
        }
        if !rest.is_empty() && !rest.starts_with(['#', '\n']) {
            let ((key, value), after) =
                assignment(rest).map_err(|cause| format!("line {line}: {cause}"))?;
            if value.is_none() {
                settings.warnings.push(format!("line {line} has no `=`, so its value is null"));
            }
            settings.assign(line, key.to_owned(), value.into());
            rest = after;
        }
        rest = rest.split_once('\n').map_or("", |(_, next)| next);
        line += text[..text.len() - rest.len()].matches('\n').count();
        text = rest;
    }
    Ok(settings)
}
