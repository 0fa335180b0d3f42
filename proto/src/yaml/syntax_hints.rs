//! Guesses the cause of a YAML syntax error, such as a character pasted from a web page. The YAML
//! parser's own message only names the violated grammar rule.

/// The error for a comment in JSON.
pub(super) const NO_COMMENT: &str =
    "`//` begins no comment: JSON has none, and YAML's begin with `#`";

/// Guesses the cause of a syntax error from the line at which the parser failed and the line before
/// it. `line` starts at 1.
pub(super) fn guess_syntax_error_cause(text: &str, line: usize) -> Option<&'static str> {
    let lines = text.lines().skip(line.saturating_sub(2)).take(if line < 2 { 1 } else { 2 });
    lines.filter_map(yaml_syntax_hint).next()
}

/// The cause of a syntax error in this line that JSON and TOML share with YAML.
pub fn guess_stray_text(text: &str, line: usize) -> Option<&'static str> {
    stray_text_hint(text.lines().nth(line.checked_sub(1)?)?)
}

/// Whether `//` or `/*` follows a comma, a bracket or a quoted string, as in JSON with comments.
fn has_json_style_comment(line: &str) -> bool {
    let mut is_quoted = false;
    line.match_indices(['"', '/']).any(|(at, found)| {
        is_quoted ^= found == "\"";
        let (before, rest) = line.split_at(at);
        !is_quoted
            && (rest.starts_with("//") || rest.starts_with("/*"))
            && before.trim_end().ends_with([',', '{', '[', '}', ']', '"'])
    })
}

fn stray_text_hint(line: &str) -> Option<&'static str> {
    let words = line.trim_start();
    if words.starts_with("```") {
        Some("the fence of a code block (```) is no part of the file: take both of its lines out")
    } else if words.starts_with("//") || words.starts_with("/*") || has_json_style_comment(words) {
        Some(NO_COMMENT)
    } else if line.contains('\u{a0}') {
        Some("a no-break space stands here, as in text from a web page: type a plain space")
    } else {
        None
    }
}

fn yaml_syntax_hint(line: &str) -> Option<&'static str> {
    let words = line.trim_start();
    let indentation = &line[..line.len() - words.len()];
    if let Some(hint) = stray_text_hint(line) {
        Some(hint)
    } else if indentation.contains('\t') {
        Some("a tab indents this line: YAML takes only spaces there")
    } else if words.split_once(": ").is_some_and(|(_, value)| value.starts_with('@')) {
        Some("a value that begins with `@` needs quotes")
    } else {
        None
    }
}
