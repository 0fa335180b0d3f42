//! A small YAML emitter for JSON values, whose output all YAML parsers read identically.
//!
//! The emitter decides only the style: block maps, `- ` lists at the key's own indent, short
//! containers on one line, and literal blocks for multi-line strings. A string is unquoted only if
//! both YAML 1.1 and 1.2 read it as a string. Unprintable characters are escaped. [`super`] decides
//! the order of keys. The emitter never fails or panics.

use super::JobRecordYamlSection;
use serde_json::{Map, Number, Value};

/// The maximum line width for an inline list or map in a job file. A wider container is written
/// over several lines.
pub(super) const COLUMNS: usize = 100;

/// An implicit key of YAML has at most 1,024 characters; longer ones are written as `? key`.
const KEY_BYTES_MAX: usize = 1000;

/// Words that some YAML version reads as a boolean or null.
const RESERVED_WORDS: [&str; 9] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"];

/// Accumulates YAML output.
#[derive(Default)]
pub(super) struct JobYamlEmitter {
    /// The YAML text.
    pub(super) out: String,
    /// Maximum line width for a flow-style container. With 0, all containers use block style.
    pub(super) columns: usize,
}

impl JobYamlEmitter {
    /// Writes a user-supplied value as a complete document.
    pub(super) fn write_document(&mut self, value: &Value) {
        match value {
            Value::Array(items) if !items.is_empty() => {
                self.write_items(0, items, JobRecordYamlSection::Foreign, false)
            }
            Value::Object(map) if !map.is_empty() => {
                self.write_entries(0, map, JobRecordYamlSection::Foreign, false)
            }
            _ => {
                self.try_write_inline(2, value, JobRecordYamlSection::Foreign, false);
                // Remove the leading space that `try_write_inline` wrote, because no key precedes
                // this value.
                self.out.remove(0);
            }
        }
    }

    /// Writes `key: value` at the start of a line in a block map with this indent. If `open` is
    /// set, a container uses block style even if it would fit on one line.
    pub(super) fn write_key_value(
        &mut self,
        indent: usize,
        key: &str,
        value: &Value,
        (part, open): (JobRecordYamlSection, bool),
    ) {
        if key.len() > KEY_BYTES_MAX {
            self.write_explicit_key_pair(indent, key, value, part);
            return;
        }
        self.write_key(key);
        self.out.push(':');
        if self.try_write_inline(indent + 2, value, part, open) {
            return;
        }
        self.out.push('\n');
        match value {
            Value::Array(items) => self.write_items(indent, items, part, false),
            Value::Object(map) => self.write_entries(indent + 2, map, part, false),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }

    fn write_explicit_key_pair(
        &mut self,
        indent: usize,
        key: &str,
        value: &Value,
        part: JobRecordYamlSection,
    ) {
        self.out.push_str("? ");
        self.write_quoted(key);
        self.out.push('\n');
        self.write_spaces(indent);
        self.out.push_str(": ");
        self.write_flow_style(value, part, usize::MAX);
        self.out.push('\n');
    }

    /// Writes ` value` and a newline if the value can start on the current line. Returns whether it
    /// did.
    fn try_write_inline(
        &mut self,
        indent: usize,
        value: &Value,
        part: JobRecordYamlSection,
        open: bool,
    ) -> bool {
        let start = self.out.len();
        self.out.push(' ');
        let written = match value {
            Value::String(text) if fits_literal_block(text) => {
                self.write_literal_block(indent, text);
                return true;
            }
            Value::Array(items) if items.is_empty() => {
                self.write_flow_style(value, part, usize::MAX)
            }
            Value::Object(map) if map.is_empty() => self.write_flow_style(value, part, usize::MAX),
            Value::Array(_) | Value::Object(_) if open => false,
            Value::Array(_) | Value::Object(_) => {
                let line = self.out.rfind('\n').map_or(0, |end| end + 1);
                self.write_flow_style(value, part, line + self.columns)
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {
                self.write_flow_style(value, part, usize::MAX)
            }
            Value::String(text) => {
                self.write_string(text, part, false);
                true
            }
        };
        if written {
            self.out.push('\n');
        } else {
            self.out.truncate(start);
        }
        written
    }

    fn write_entries(
        &mut self,
        indent: usize,
        map: &Map<String, Value>,
        part: JobRecordYamlSection,
        mut begun: bool,
    ) {
        for (key, value) in part.sorted_entries(map) {
            if !std::mem::take(&mut begun) {
                self.write_spaces(indent);
            }
            let inner = part.section_for_key(key);
            self.write_key_value(
                indent,
                key,
                value,
                (inner, inner == JobRecordYamlSection::Commands),
            );
        }
    }

    fn write_items(
        &mut self,
        indent: usize,
        items: &[Value],
        part: JobRecordYamlSection,
        mut begun: bool,
    ) {
        for item in items {
            if !std::mem::take(&mut begun) {
                self.write_spaces(indent);
            }
            self.out.push('-');
            if self.try_write_inline(
                indent + 2,
                item,
                part,
                matches!(part, JobRecordYamlSection::Commands | JobRecordYamlSection::Addenda),
            ) {
                continue;
            }
            self.out.push(' ');
            match item {
                Value::Array(inner) => self.write_items(indent + 2, inner, part, true),
                Value::Object(map) => self.write_entries(indent + 2, map, part, true),
                Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
            }
        }
    }

    /// Writes the value on one line. Stops and returns `false` once `out` is longer than `end`.
    pub(super) fn write_flow_style(
        &mut self,
        value: &Value,
        part: JobRecordYamlSection,
        end: usize,
    ) -> bool {
        match value {
            Value::Null => self.out.push_str("null"),
            Value::Bool(flag) => self.out.push_str(if *flag { "true" } else { "false" }),
            Value::Number(number) => self.write_number(number),
            Value::String(text) if end == usize::MAX || text.len() < COLUMNS => {
                self.write_string(text, part, true);
            }
            Value::String(_) => return false,
            Value::Array(items) => {
                for (at, item) in items.iter().enumerate() {
                    self.out.push_str(if at == 0 { "[" } else { ", " });
                    if !self.write_flow_style(item, part, end) {
                        return false;
                    }
                }
                self.out.push_str(if items.is_empty() { "[]" } else { "]" });
            }
            Value::Object(map) => return self.write_flow_map(map, part, end),
        }
        self.out.len() <= end
    }

    fn write_flow_map(
        &mut self,
        map: &Map<String, Value>,
        part: JobRecordYamlSection,
        end: usize,
    ) -> bool {
        for (at, (key, value)) in part.sorted_entries(map).into_iter().enumerate() {
            self.out.push_str(if at == 0 { "{" } else { ", " });
            if key.len() > KEY_BYTES_MAX {
                self.out.push_str("? ");
                self.write_quoted(key);
                self.out.push(' ');
            } else {
                self.write_key(key);
            }
            self.out.push_str(": ");
            if self.out.len() > end || !self.write_flow_style(value, part.section_for_key(key), end)
            {
                return false;
            }
        }
        self.out.push_str(if map.is_empty() { "{}" } else { "}" });
        self.out.len() <= end
    }

    fn write_spaces(&mut self, count: usize) {
        self.out.extend(std::iter::repeat_n(' ', count));
    }

    fn write_key(&mut self, key: &str) {
        if is_plain_scalar(key) && !key.contains(' ') {
            self.out.push_str(key);
        } else {
            self.write_quoted(key);
        }
    }

    fn write_string(&mut self, text: &str, part: JobRecordYamlSection, flow: bool) {
        let bare = match flow {
            true => is_plain_scalar(text) && !text.contains(' '),
            false => is_plain_scalar(text) || (self.columns == 0 && can_omit_quotes(text)),
        };
        if bare || (part != JobRecordYamlSection::Foreign && is_timestamp(text)) {
            self.out.push_str(text);
        } else {
            self.write_quoted(text);
        }
    }

    fn write_quoted(&mut self, text: &str) {
        self.out.push('"');
        let is_special = |byte| !matches!(byte, b' '..=b'~') || matches!(byte, b'"' | b'\\');
        let (simple, rest) = text.split_at(text.bytes().position(is_special).unwrap_or(text.len()));
        self.out.push_str(simple);
        for letter in rest.chars() {
            match letter {
                '"' => self.out.push_str("\\\""),
                '\\' => self.out.push_str("\\\\"),
                '\n' => self.out.push_str("\\n"),
                '\r' => self.out.push_str("\\r"),
                '\t' => self.out.push_str("\\t"),
                _ if is_printable(letter) => self.out.push(letter),
                _ => self.out.push_str(&format!("\\u{:04x}", u32::from(letter))),
            }
        }
        self.out.push('"');
    }

    fn write_literal_block(&mut self, indent: usize, text: &str) {
        let chomp = match (text.ends_with('\n'), text.ends_with("\n\n")) {
            (false, _) => "-",
            (true, false) => "",
            (true, true) => "+",
        };
        self.out.push('|');
        self.out.push_str(chomp);
        self.out.push('\n');
        for line in text.split_inclusive('\n') {
            if line != "\n" {
                self.write_spaces(indent);
            }
            self.out.push_str(line);
        }
        if !text.ends_with('\n') {
            self.out.push('\n');
        }
    }

    fn write_number(&mut self, number: &Number) {
        let Some(float) = number.as_f64().filter(|_| number.is_f64()) else {
            self.out.push_str(&number.to_string());
            return;
        };
        let mut buffer = ryu_js::Buffer::new();
        let text = buffer.format(float);
        // Add a decimal point, so that YAML 1.1 parsers read a float and not a big integer.
        let (digits, power) = text.find('e').map_or((text, ""), |at| text.split_at(at));
        self.out.push_str(digits);
        if !digits.contains('.') {
            self.out.push_str(".0");
        }
        self.out.push_str(power);
    }
}

/// Whether every YAML parser reads this string unchanged without quotes.
fn is_plain_scalar(text: &str) -> bool {
    let bytes = text.as_bytes();
    let starts = bytes.first().is_some_and(|b| b.is_ascii_alphabetic() || b"/_".contains(b));
    let letters = |b: &u8| b.is_ascii_alphanumeric() || b" _./@+-".contains(b);
    starts
        && bytes.len() <= 256
        && !bytes.ends_with(b" ")
        && bytes.iter().all(letters)
        && !RESERVED_WORDS.iter().any(|word| word.eq_ignore_ascii_case(text))
}

/// Whether a string can be written unquoted as the rest of a line. This check accepts more strings
/// than `is_plain_scalar`, and is not used for job files.
fn can_omit_quotes(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '/')
        && text.chars().all(|letter| matches!(letter, ' '..='~') || letter.is_alphanumeric())
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !text.contains(" #")
        && !RESERVED_WORDS.iter().any(|word| word.eq_ignore_ascii_case(text))
}

/// Whether this is a time as records write it: `2026-11-20T04:05:06.123456Z`.
fn is_timestamp(text: &str) -> bool {
    const SHAPE: &[u8; 27] = b"dddd-dd-ddTdd:dd:dd.ddddddZ";
    text.len() == SHAPE.len()
        && text
            .bytes()
            .zip(SHAPE)
            .all(|(b, s)| if *s == b'd' { b.is_ascii_digit() } else { b == *s })
}

/// Whether the string round-trips as a literal block.
fn fits_literal_block(text: &str) -> bool {
    let last = text.trim_end_matches('\n').rsplit('\n').next().unwrap_or_default();
    text.contains('\n')
        && !text.starts_with([' ', '\t', '\n'])
        && !last.trim_matches(' ').is_empty()
        && text.chars().all(|letter| letter == '\n' || letter == '\t' || is_printable(letter))
}

/// Whether YAML allows this character unescaped, and no parser treats it as a line break.
fn is_printable(letter: char) -> bool {
    matches!(letter,
        ' '..='~' | '\u{a0}'..='\u{2027}' | '\u{202a}'..='\u{d7ff}' | '\u{e000}'..='\u{fefe}'
        | '\u{ff00}'..='\u{fffd}' | '\u{10000}'..='\u{10ffff}')
}
