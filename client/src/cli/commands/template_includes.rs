//! Pastes each `{% include "NAME" %}` into a template's text, because nodes have no other files.

use crate::cli::output::cli_error::CliError;
use tiebeam_proto::limits::BODY_BYTES_MAX;

const DEPTH_MAX: usize = 16;

/// The name in a tag's words, if they are `include` and one string.
fn fixed_name(words: &str) -> Option<&str> {
    let quoted = words.strip_prefix("include")?.trim_end_matches("with context").trim();
    let quoted = quoted.strip_prefix('(').and_then(|it| it.strip_suffix(')')).unwrap_or(quoted);
    let name = ['"', '\''].into_iter().find_map(|it| quoted.strip_prefix(it)?.strip_suffix(it))?;
    (!name.contains(['"', '\'', '\\'])).then_some(name)
}

/// The length of the comment, expression or tag at the start of `text`.
fn markup_length(text: &str) -> Option<usize> {
    let end = match text.get(..2)? {
        "{#" => return Some(text[2..].find("#}")? + 4),
        "{{" => "}}",
        "{%" => "%}",
        _ => return None,
    };
    let mut quote = None;
    let mut signs = text.char_indices().skip(2);
    while let Some((at, sign)) = signs.next() {
        match quote {
            None if text[at..].starts_with(end) => return Some(at + 2),
            None => quote = Some(sign).filter(|it| ['"', '\''].contains(it)),
            Some(_) if sign == '\\' => drop(signs.next()),
            Some(open) => quote = Some(open).filter(|it| *it != sign),
        }
    }
    None
}

pub(super) struct Includes<'a> {
    pub read: &'a dyn Fn(&str) -> Result<String, CliError>,
    pub unusable: &'a dyn Fn(String) -> CliError,
}

impl Includes<'_> {
    pub fn paste(&self, text: &str) -> Result<String, CliError> {
        // With other delimiters, `{%` may be plain text.
        let header = text.trim_start_matches('\u{feff}').lines().next().unwrap_or_default();
        if header.starts_with("#jinja2:") && header.contains("_start_string") {
            return Ok(text.to_owned());
        }
        let mut pasted = String::new();
        self.append(text, 0, &mut pasted).map(|()| pasted)
    }

    fn append(&self, mut rest: &str, depth: usize, out: &mut String) -> Result<(), CliError> {
        let mut is_raw = false;
        while let Some(start) = rest.find('{') {
            out.push_str(&rest[..start]);
            rest = &rest[start..];
            let mut markup = &rest[..markup_length(rest).unwrap_or(1)];
            let inner = markup.strip_prefix("{%").and_then(|it| it.strip_suffix("%}"));
            let words = inner.unwrap_or_default().trim_matches(['-', '+']).trim();
            is_raw = if is_raw { words != "endraw" } else { words == "raw" };
            if is_raw {
                markup = "{";
            }
            rest = &rest[markup.len()..];
            let Some((name, (opening, closing))) = fixed_name(words).zip(markup.split_once(words))
            else {
                out.push_str(markup);
                continue;
            };
            if depth == DEPTH_MAX || out.len() > BODY_BYTES_MAX {
                let why = format!("{name} includes itself, or the includes are too deep or large");
                return Err((self.unusable)(why));
            }
            // As in Jinja, the file has a scope of its own and loses its last newline.
            let text = (self.read)(name)?;
            let text = text.strip_suffix("\r\n").or(text.strip_suffix('\n')).unwrap_or(&text);
            out.extend([opening, "with +%}"]);
            self.append(text, depth + 1, out)?;
            out.extend([if text.ends_with('{') { " {%- endwith" } else { "{%+ endwith" }, closing]);
        }
        out.push_str(rest);
        Ok(())
    }
}
