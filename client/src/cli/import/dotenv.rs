//! Reads a `.env` file where a shell, Compose and python-dotenv agree, and refuses a line that it
//! cannot read. A `$` refers only to the file's earlier lines, and never to the environment.

use super::{Settings, WRAPPED, is_wrapped_token};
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
    if text.trim_start_matches(is_blank).starts_with('`') {
        return Err(
            "a shell runs what is in backticks, and Node takes it as text: use single quotes",
        );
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

/// Whether a name is spelt as variables are. The `h4u` of the password `ca$h4u` is not.
fn is_in_capitals(name: &str) -> bool {
    name.starts_with(|it: char| it.is_ascii_uppercase())
        && !name.contains(|it: char| it.is_ascii_lowercase())
}

/// Whether the first line that is no comment assigns such a name.
pub(super) fn begins_with_variable(text: &str) -> bool {
    let first = text.lines().map(str::trim).find(|it| !it.is_empty() && !it.starts_with('#'));
    let first = first.unwrap_or_default();
    let (name, rest) = split_name(first.strip_prefix("export ").unwrap_or(first));
    is_in_capitals(name) && rest.starts_with('=')
}

const UNSET: &str =
    "refers to a variable that no earlier line sets: set it, or put the value in single quotes";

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
    fn reference<'a>(
        &'a self,
        after: &'a str,
    ) -> Result<(&'a str, Option<&'a str>, usize), &'static str> {
        let Some(braced) = after.strip_prefix('{') else {
            let (name, _) = split_name(after);
            return match self.earlier(name) {
                Some(text) => Ok((text, Some(name), name.len())),
                None if name.len() > 1 && is_in_capitals(name) => Err(UNSET),
                None if after.starts_with('$') => Err(
                    "has `$$`, which Compose reads as one `$` and python-dotenv as two: write the \
                     value that you mean in single quotes",
                ),
                None if after.starts_with('(') && after.contains(')') => Err(
                    "has a `$(…)`, which only a shell runs: write its result, or put the value in \
                     single quotes",
                ),
                None => Ok(("$", None, 0)),
            };
        };
        let (inside, _) = braced.split_once('}').ok_or(UNSET)?;
        let (name, default) =
            inside.split_once(":-").map_or((inside, None), |it| (it.0, Some(it.1)));
        let length = inside.len() + 2;
        match (self.earlier(name), default.filter(|it| !it.contains('$'))) {
            (Some("") | None, Some(default)) => Ok((default, None, length)),
            (Some(text), _) if !inside.contains('$') => Ok((text, Some(name), length)),
            _ => Err(UNSET),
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
                let (text, source, length) = self.reference(rest)?;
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

    fn assign(&mut self, line: usize, key: &str, raw: &Raw<'_>) {
        let (value, sources) = self.expand(raw).unwrap_or_else(|cause| {
            self.settings.refused.push(format!("{key} in line {line} {cause}"));
            Default::default()
        });
        self.settings.takes_in.extend(sources.into_iter().map(|source| (key.to_owned(), source)));
        self.settings.assign(line, key.to_owned(), value.into());
    }
}

/// No error quotes the name, which may be a part of the secret in the line above.
fn assignment(text: &str) -> Parsed<'_, (&str, Raw<'_>)> {
    let is_end = |letter: char| matches!(letter, '=' | '#') || letter.is_whitespace();
    let (key, rest) = match text.strip_prefix('\'') {
        Some(rest) => rest.split_once('\'').ok_or("the name's quote is never closed")?,
        None => text.split_at(text.find(is_end).unwrap_or(text.len())),
    };
    let rest = rest.trim_start_matches(is_blank).strip_prefix('=').ok_or(
        "it is not of the form NAME=VALUE. Join it to the line above if it belongs to that value, \
         or delete it if it only passes a variable through",
    )?;
    let (value, rest) = value(rest)?;
    match rest.trim_start_matches(is_blank).chars().next() {
        _ if key.is_empty() => Err("the name is missing: write NAME=VALUE"),
        _ if key.contains(['?', '&']) || key.contains("://") => Err(WRAPPED),
        _ if value.quote.is_none() && is_wrapped_token(key, value.text) => Err(WRAPPED),
        None | Some('#' | '\n') => Ok(((key, value), rest)),
        _ => Err("text follows the closing quote: a quote is missing, or needs a backslash"),
    }
}

/// Whether what follows `export` has only names, so that a shell assigns nothing.
fn has_only_names(text: &str) -> bool {
    let (line, _) = split_line(text);
    let mut words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
    words.all(|word| split_name(word).1.is_empty())
}

pub(super) fn read(mut text: &str) -> Result<Settings, String> {
    let mut reader = Reader::default();
    let mut line = 1;
    while !text.is_empty() {
        let start = text.trim_start_matches(is_blank);
        let exported = start.strip_prefix("export").filter(|it| it.starts_with(is_blank));
        let mut rest = exported.unwrap_or(start).trim_start_matches(is_blank);
        let is_empty = rest.is_empty() || rest.starts_with(['#', '\n']);
        if !is_empty && !exported.is_some_and(has_only_names) {
            let ((key, value), after) =
                assignment(rest).map_err(|cause| format!("line {line}: {cause}"))?;
            reader.assign(line, key, &value);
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
            ("\"${A} and $a_b\"", Some("one and $a_b")),
            ("ca$h4u $5 $X $Home a$(b ^a$", Some("ca$h4u $5 $X $Home a$(b ^a$")),
            ("'$HOME $$ $(id) `id`'", Some("$HOME $$ $(id) `id`")),
            ("Host(`a.test`)", Some("Host(`a.test`)")),
            ("$HOME/shop", None),
            ("\"$PATH:/opt\"", None),
            ("$LATER", None),
            ("admin:$$2y$$05$$abc", None),
            ("$(pwd)/data", None),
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
    fn a_line_that_assigns_nothing_is_refused_by_its_number_or_skipped() {
        for (format, line, is_refused) in [
            (Format::Env, "Zk3vQ9canary", true),
            (Format::Env, "Zk3vQ9xT1mR7canaryW2pL8==", true),
            (Format::Env, "https://h.test/canary?a=b", true),
            (Format::Env, "B=`[\n  canary\n]`", true),
            (Format::Env, "export HOME_DIR OTHER # canary", false),
            (Format::Env, "googleOauth2ClientSecret=\nDb:Url=\nlog.level[0]=a", false),
            (Format::Env, "Qx7canary9A==", true),
            (Format::Env, "mDZKLNHT+canary17n64Q==", true),
            (Format::Env, "JBSWY3DPEHPK3PXPMZXW====", true),
            (Format::Env, "sv.Zk3vQ9xT1mR7aaW2pL8bc==", true),
            (Format::Env, "Zk3vQ9xT1mR7aaW2pL8=", true),
            (Format::Env, "aws_s3_kms_key_id=\nTF_VAR_s3_kms_key_id=\nawsS3AccessKeyId=", false),
            (Format::Env, "KV_SEPARATOR==\nS3_SEPARATOR==\nRULER=====", false),
            (Format::Properties, "proxy.user\nb2c_app_client_id=\ns3-kms-key-id-v2=", false),
            (Format::Properties, "Zk3vQ9canary", true),
            (Format::Properties, "Zk3vQ9xT1mR7canaryW2pL8==", true),
            (Format::Properties, "https://h.test/canary", true),
            (Format::Properties, "a=b\nflag\nc=\nd=", false),
        ] {
            match read(format, format!("TOKEN=\n{line}\n").as_bytes()) {
                Ok(found) => {
                    assert!(!is_refused && !found.values.contains_key("HOME_DIR"), "{line}")
                }
                Err(why) => {
                    assert!(is_refused && why.starts_with("line 2"), "{line}: {why}");
                    assert!(!why.contains("canary"), "{why}");
                }
            }
        }
    }

    #[test]
    fn only_a_text_of_variables_is_taken_for_this_format() {
        for (text, expected) in [
            ("HOST = db1\n", Some(Format::Env)),
            ("_JAVA_OPTIONS=-Xmx1g\nexport  A=1\n", Some(Format::Env)),
            ("A=$HOME\n", Some(Format::Env)),
            ("TITLE=\"x\"\n[db]\nport=5\n", Some(Format::Toml)),
            ("NAME=x\ndb.url=jdbc\\:pg\n", None),
            ("NAME=\"x\"\nport=5\n", None),
        ] {
            assert_eq!(Format::of_text(text.as_bytes()), expected, "{text}");
        }
    }

    #[test]
    fn many_faults_give_a_short_message() {
        let lines = |line: &str| -> String {
            (0..20_000).map(|number| line.replace('N', &number.to_string())).collect()
        };
        let why = read(Format::Env, lines("AN=$HOME\n").as_bytes()).unwrap_err();
        assert!(why.contains("A0 in line 1 ") && why.contains("19990 more") && why.len() < 2000);
        assert_eq!(read(Format::Env, lines("A=N\n").as_bytes()).unwrap().warnings.len(), 11);
    }

    #[test]
    fn values_that_double_in_each_line_are_refused() {
        let text = format!("A=x\n{}", "A=$A$A\n".repeat(100));
        assert!(read(Format::Env, text.as_bytes()).unwrap_err().contains("too much"));
    }
}
