//! A minimal Python scanner that recognizes comments, strings and the ends of functions.

/// Replaces comments with spaces and strings with quote characters, preserving line breaks.
fn mask(source: &str) -> String {
    let mut out = String::with_capacity(source.len());
    let mut rest = source;
    while let Some(c) = rest.chars().next() {
        let (length, fill) = match c {
            '#' => (rest.find('\n').unwrap_or(rest.len()), Some(' ')),
            '"' | '\'' => (string_length(rest, c), Some('"')),
            _ => (c.len_utf8(), None),
        };
        let keep = |c: char| if c == '\n' { c } else { fill.unwrap_or(c) };
        out.extend(rest[..length].chars().map(keep));
        rest = &rest[length..];
    }
    out
}

/// The length in bytes of the string literal at the start of `rest`, including its quotes.
fn string_length(rest: &str, quote: char) -> usize {
    let triple = quote.to_string().repeat(3);
    let end = if rest.starts_with(&triple) { triple } else { quote.to_string() };
    let mut at = end.len();
    while let Some(c) = rest[at..].chars().next() {
        if rest[at..].starts_with(&end) {
            return at + end.len();
        }
        let escaped = rest[at + c.len_utf8()..].chars().next().filter(|_| c == '\\');
        at += c.len_utf8() + escaped.map_or(0, char::len_utf8);
    }
    rest.len()
}

/// Counts the lines that contain code.
pub fn code_lines(source: &str) -> usize {
    mask(source).lines().filter(|line| !line.trim_matches(['"', ' ']).is_empty()).count()
}

/// Returns each function's name and line count. A repeated name gets a suffix such as `(2)`.
pub fn functions(source: &str) -> Vec<(String, usize)> {
    let masked = mask(source);
    let lines: Vec<&str> = masked.lines().collect();
    let mut found = Vec::new();
    let mut name_counts = std::collections::BTreeMap::new();
    for (at, line) in lines.iter().enumerate() {
        let declaration = line.trim_start().trim_start_matches("async ").strip_prefix("def ");
        let Some(name) = declaration.and_then(|rest| rest.split('(').next()) else { continue };
        let count = name_counts.entry(name.to_owned()).and_modify(|n| *n += 1).or_insert(1);
        let name = if *count == 1 { name.to_owned() } else { format!("{name}({count})") };
        found.push((name, function_lines(&lines[at..])));
    }
    found
}

/// Counts the lines of the function that starts at `lines[0]`. These are the lines indented deeper
/// and the signature, whose closing bracket may align with `def`. The contents of a multi-line
/// string may have any indentation.
fn function_lines(lines: &[&str]) -> usize {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let own = indent(lines[0]);
    let mut open = 0_i32;
    let mut length = 0;
    for (at, line) in lines.iter().enumerate() {
        let inside = at == 0 || open > 0 || indent(line) > own;
        let only_text = line.trim_matches(['"', ' ']).is_empty();
        if !inside && !only_text {
            break;
        }
        let count = |of: [char; 3]| line.matches(of).count() as i32;
        open += count(['(', '[', '{']) - count([')', ']', '}']);
        if inside && !line.trim().is_empty() {
            length = at + 1;
        }
    }
    length
}

#[test]
fn python_functions_are_found_with_their_lines() {
    let source = [
        "class A:",
        "    def one(self):",
        "        \"\"\"Doc:",
        "",
        "def not_this():",
        "        \"\"\"",
        "        return '#'  # def no():",
        "",
        "    async def two(",
        "        self,",
        "    ) -> None:",
        "        pass",
        "",
        "x = 1",
    ];
    let source = source.join("\n");
    let expected = [("one".to_owned(), 6), ("two".to_owned(), 4)];
    assert_eq!(functions(&source), expected);
    assert_eq!(code_lines(&source), 8);
}
