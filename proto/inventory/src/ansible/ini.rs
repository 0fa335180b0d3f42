//! Ansible's INI syntax: `[group]` with hosts, `[group:vars]` and `[group:children]`.

use super::{AnsibleInventory, AnsibleVariables};
use crate::builder::{ImportedDeviceListBuilder, InventoryParseResult};
use crate::name_validation;

/// Parses a header such as `[web:vars]` into group and kind. Rejects `[1-4]`, which is a range in
/// other formats.
fn parse_section(line: &str) -> Option<(&str, &str)> {
    let inside = line.split(['#', ';']).next()?.trim().strip_prefix('[')?.strip_suffix(']')?;
    let (group, kind) = inside.split_once(':').unwrap_or((inside, "hosts"));
    let is_name = name_validation::is_valid_identifier(group, 255)
        && group.contains(|c: char| c.is_ascii_alphabetic());
    is_name.then_some((group, kind))
}

pub fn is_section_header(line: &str) -> bool {
    parse_section(line).is_some()
}

pub(super) fn parse_ini(
    text: &str,
    model: &mut AnsibleInventory,
    builder: &mut ImportedDeviceListBuilder,
) -> InventoryParseResult {
    let mut current = ("ungrouped", "hosts");
    for (at, line) in text.lines().map(str::trim).enumerate() {
        builder.line = at + 1;
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if let Some((group, kind)) = parse_section(line) {
            if !["hosts", "vars", "children"].contains(&kind) {
                return Err(
                    builder.error_at_line("a section is [group], [group:vars] or [group:children]")
                );
            }
            model.get_or_add_group(group, at + 1);
            current = (group, kind);
            continue;
        }
        match current {
            (group, "vars") => {
                let pair = line.split_once('=');
                let (key, value) = pair.ok_or_else(|| builder.error_at_line("write name=value"))?;
                let value = (at + 1, parse_scalar(value.trim()));
                model
                    .get_or_add_group(group, at + 1)
                    .variables
                    .insert(key.trim().to_owned(), value);
            }
            (group, "children") => {
                let child = line.split([' ', '\t', '#']).next().unwrap_or_default();
                model.get_or_add_group(child, at + 1).parents.insert(group.to_owned());
            }
            (group, _) => parse_host_line(line, group, model, builder)?,
        }
    }
    Ok(())
}

fn parse_host_line(
    line: &str,
    group: &str,
    model: &mut AnsibleInventory,
    builder: &mut ImportedDeviceListBuilder,
) -> InventoryParseResult {
    let words = shlex::split(before_comment(line))
        .ok_or_else(|| builder.error_at_line("a quote is not closed"))?;
    let Some((pattern, pairs)) = words.split_first() else { return Ok(()) };
    let mut variables = AnsibleVariables::new();
    for pair in pairs {
        let syntax_error =
            || builder.error_at_line("write a host, then name=value; quote a value with blanks");
        let (key, value) = pair.split_once('=').ok_or_else(syntax_error)?;
        variables.insert(key.to_owned(), (builder.line, parse_scalar(value)));
    }
    model.add_hosts(pattern, group, &variables, builder)
}

/// The text up to the first `#` outside quotes, as Python reads it.
fn before_comment(text: &str) -> &str {
    let (mut quote, mut letters) = (None, text.char_indices());
    while let Some((at, letter)) = letters.next() {
        match (quote, letter) {
            (None, '#') => return text[..at].trim_end(),
            (None, '"' | '\'') => quote = Some(letter),
            (_, '\\') => drop(letters.next()),
            _ if quote == Some(letter) => quote = None,
            _ => {}
        }
    }
    text
}

/// Ansible reads a value as a Python literal, which a comment may follow. Any other value is a
/// string with all its text. Returns `None` for a list or map.
fn parse_scalar(value: &str) -> Option<String> {
    if value.starts_with(['[', '{']) && !value.starts_with("{{") {
        return None;
    }
    let literal = before_comment(value);
    let inside = |quote: char| literal.strip_prefix(quote)?.strip_suffix(quote);
    let is_number = literal.parse::<serde_json::Number>().is_ok();
    let bare = if is_number || ["True", "False"].contains(&literal) { literal } else { value };
    Some(inside('"').or_else(|| inside('\'')).unwrap_or(bare).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_ends_only_a_literal() {
        for (written, value) in [
            ("2222  # checked", "2222"),
            ("1.5#a", "1.5"),
            ("True # a", "True"),
            ("'a # b' # it's c", "a # b"),
            ("\"deploy\"  # a", "deploy"),
            ("r1 # a", "r1 # a"),
            ("010 # a", "010 # a"),
        ] {
            assert_eq!(parse_scalar(written).as_deref(), Some(value));
        }
        assert_eq!(before_comment("w1 a='#1' b=2#c"), "w1 a='#1' b=2");
    }
}
