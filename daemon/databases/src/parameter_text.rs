//! Splits a text such as `work_mem=4MB log_line_prefix='%m [%p] '` into PostgreSQL's parameters.
//!
//! Quotes, escapes and comments mean what they mean in `postgresql.conf`. Unlike there, one line
//! may have several parameters, and a value such as `a, b` needs no quotes.

/// An error is a clause that follows "entry N". It quotes no value.
type Parsed<'a, T> = Result<(T, &'a str), &'static str>;

const MALFORMED: &str = "is not of the form name=value";
const NEEDS_QUOTES: &str = "has a value whose end is unclear: put it in single quotes";

fn split_name(text: &str) -> (&str, &str) {
    let end = text.find(|it: char| !it.is_ascii_alphanumeric() && !"_.-".contains(it));
    text.split_at(end.unwrap_or(text.len()))
}

fn is_name(name: &str) -> bool {
    let name = name.trim_start_matches('-');
    name.starts_with(char::is_alphabetic) && !name.contains('-')
}

/// Exasol's form with a leading `-` may be a switch without a value.
fn begins_parameter(text: &str) -> bool {
    let (name, rest) = split_name(text);
    let is_switch = name.starts_with('-') && rest.chars().next().is_none_or(char::is_whitespace);
    is_name(name) && (is_switch || rest.trim_start().starts_with('='))
}

fn quoted(text: &str) -> Parsed<'_, String> {
    let (mut value, mut letters) = (String::new(), text.chars());
    while let Some(letter) = letters.next() {
        value.push(match letter {
            '\'' if !letters.as_str().starts_with('\'') => return Ok((value, letters.as_str())),
            '\'' | '\\' => match letters.next() {
                Some(escaped @ ('\'' | '\\')) => escaped,
                Some('t') => '\t',
                _ => return Err(r"has a backslash, which PostgreSQL takes as an escape: write \\"),
            },
            other => other,
        });
    }
    Err("has a quote that is never closed")
}

/// With `is_alone`, no parameter follows in this text.
fn unquoted(text: &str, is_alone: bool) -> Parsed<'_, String> {
    let after_blanks = text.char_indices().filter(|(_, it)| it.is_whitespace());
    let mut words = after_blanks.map(|(at, blank)| at + blank.len_utf8());
    let is_end =
        |at: &usize| text[*at..].starts_with('#') || !is_alone && begins_parameter(&text[*at..]);
    let (value, rest) = text.split_at(words.find(is_end).unwrap_or(text.len()));
    let value = value.trim();
    let is_cut = value.contains(char::is_whitespace) || value.matches('"').count() % 2 == 1;
    if value.contains('#') || !rest.is_empty() && is_cut {
        return Err(NEEDS_QUOTES);
    }
    Ok((value.to_owned(), rest))
}

fn parameter(text: &str, is_alone: bool) -> Parsed<'_, (&str, String)> {
    if !begins_parameter(text) {
        return Err(MALFORMED);
    }
    let (name, rest) = split_name(text);
    let (value, rest) = match rest.trim_start().strip_prefix('=') {
        None => (String::new(), rest),
        Some(rest) => match rest.trim_start().strip_prefix('\'') {
            Some(inside) => quoted(inside)?,
            None => unquoted(rest, is_alone)?,
        },
    };
    let next = rest.trim_start();
    if !next.is_empty() && !next.starts_with('#') && !begins_parameter(next) {
        return Err("has text after its end that is no further name=value: check its quotes");
    }
    Ok(((name, value), next))
}

/// The names as they are written, each with its value. In a list of several entries, a value
/// without quotes ends with its entry.
pub(crate) fn split(entries: &[String]) -> Result<Vec<(&str, String)>, String> {
    let mut found = Vec::new();
    let entries = entries.iter().map(|it| it.trim());
    let entries = Vec::from_iter(entries.filter(|it| !it.is_empty() && !it.starts_with('#')));
    for mut rest in entries.iter().copied() {
        while !rest.is_empty() && !rest.starts_with('#') {
            let number = found.len() + 1;
            let (pair, after) = parameter(rest, entries.len() > 1)
                .map_err(|why| format!("entry {number} {why}"))?;
            found.push(pair);
            rest = after;
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_parameter_gets_its_own_value_or_the_text_is_refused() {
        for (entries, expected) in [
            (&["a='%m [%p] ' b=500"][..], Ok("a=%m [%p] ;b=500;")),
            (&["a=9MB b='ISO, DMY'"], Ok("a=9MB;b=ISO, DMY;")),
            (&["a='user=%u db=%d'"], Ok("a=user=%u db=%d;")),
            (&["a='user=%u db=%d'", "b=%m user=%u"], Ok("a=user=%u db=%d;b=%m user=%u;")),
            (&["a = x b = -1 -on c= d=''"], Ok("a=x;b=-1;-on=;c=;d=;")),
            (&[r#"a = "$user", public"#], Ok(r#"a="$user", public;"#)),
            (&[r"a='it''s \'so\' \\ # no comment'"], Ok(r"a=it's 'so' \ # no comment;")),
            (&["a = 4MB  # b = 1", "# c = 1", "d='x'# e"], Ok("a=4MB;d=x;")),
            (&["a=x, y b=1"], Err("entry 1 has a value whose end")),
            (&["# tuning", "a=x b=1"], Ok("a=x;b=1;")),
            (&[r#"a="%m #%p""#], Err("single quotes")),
            (&["a=x#y"], Err("single quotes")),
            (&["a=1 b='x', 'y'"], Err("entry 2 has text after")),
            (&["a='x b=1"], Err("never closed")),
            (&[r"a='x\ny'"], Err("backslash")),
            (&["a 1"], Err("name=value")),
        ] {
            let entries = Vec::from_iter(entries.iter().map(ToString::to_string));
            let shown = |all: Vec<(&str, String)>| -> String {
                all.iter().map(|(name, value)| format!("{name}={value};")).collect()
            };
            match (split(&entries).map(shown), expected) {
                (Err(why), Err(said)) => assert!(why.contains(said), "{entries:?}: {why}"),
                (found, _) => assert_eq!(found.as_deref().ok(), expected.ok(), "{entries:?}"),
            }
        }
    }
}
