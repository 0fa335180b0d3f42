//! YAML and JSON as people write them, to values: the one way for files, settings and the command
//! line.
//!
//! This module owns what a text means. Python's reader (`yaml.safe_load`) is the reference, so that
//! a file means the same here as in the programs that made it; `plain` has the few differences.
//! What cannot be kept exactly is refused with its line and the way out: whole numbers beyond 64
//! bits, another program's tags, a key that stands twice, a second document. Text that is JSON is
//! read as JSON, where `1e5` is a number. It works on input from outside and never panics.

mod hints;
mod json;
mod plain;
mod read;
mod strings;
mod typed;

pub use plain::plain;

use serde::de::DeserializeOwned;
use serde_json::Value;

/// Why a text was not read, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {reason}")]
pub struct YamlError {
    /// From 1.
    pub line: usize,
    /// From 1.
    pub column: usize,
    /// What is wrong, and what would be right.
    pub reason: String,
}

/// A value with its place, and scalars as they were typed.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// Where it begins.
    pub place: Place,
    /// The node's content.
    pub content: Content,
}

/// Line and column, both from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// The line.
    pub line: usize,
    /// The column, in characters.
    pub column: usize,
}

/// What a node holds.
#[derive(Clone, Debug, PartialEq)]
pub enum Content {
    /// Null, a boolean, a number or a text.
    Scalar {
        /// The resolved value, or its error. A string parameter takes the scalar in either case.
        value: Result<Value, String>,
        /// As it was typed, without quotes: `8.10` is the number 8.1.
        text: String,
    },
    /// A list.
    List(Vec<Node>),
    /// A map, in the order in which it was written. No name stands twice.
    Map(Vec<(Name, Node)>),
}

/// The name of a map's member: the text that was typed, `on` and `8080` too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    /// Where it stands.
    pub place: Place,
    /// The name.
    pub text: String,
}

impl Place {
    /// The place right behind this text.
    fn after(text: &str) -> Place {
        let line = text.rsplit('\n').next().unwrap_or_default();
        Place { line: text.matches('\n').count() + 1, column: line.chars().count() + 1 }
    }

    /// An error at this place.
    fn error(self, reason: impl Into<String>) -> YamlError {
        YamlError { line: self.line, column: self.column, reason: reason.into() }
    }
}

impl Node {
    /// The value alone.
    ///
    /// # Errors
    /// A number in it cannot be kept.
    pub fn to_value(&self) -> Result<Value, YamlError> {
        match &self.content {
            Content::Scalar { value, .. } => {
                value.clone().map_err(|reason| self.place.error(reason))
            }
            Content::List(items) => items.iter().map(Node::to_value).collect(),
            Content::Map(members) => {
                let member =
                    |(name, node): &(Name, Node)| Ok((name.text.clone(), node.to_value()?));
                members.iter().map(member).collect::<Result<_, _>>().map(Value::Object)
            }
        }
    }

    /// A number or boolean as it was typed.
    pub fn typed(&self) -> Option<&str> {
        match &self.content {
            Content::Scalar { value: Ok(Value::Null | Value::String(_)), .. } => None,
            Content::Scalar { text, .. } => Some(text),
            _ => None,
        }
    }

    /// A list or map of numbers, booleans and texts, with all of them as they were typed.
    pub fn texts(&self) -> Option<Value> {
        let text = |node: &Node| match &node.content {
            Content::Scalar { value: Ok(Value::Null), .. } => None,
            Content::Scalar { text, .. } => Some(Value::from(text.as_str())),
            _ => None,
        };
        match &self.content {
            Content::List(items) => items.iter().map(text).collect(),
            Content::Map(members) => {
                let member = |(name, node): &(Name, Node)| Some((name.text.clone(), text(node)?));
                members.iter().map(member).collect::<Option<_>>().map(Value::Object)
            }
            Content::Scalar { .. } => None,
        }
    }
}

/// The characters of a file: UTF-8, or UTF-16 with its mark, as some programs of Windows save it.
///
/// # Errors
/// It is neither.
pub fn decode(bytes: &[u8]) -> Result<String, YamlError> {
    let unit = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => {
            return std::str::from_utf8(bytes)
                .map(str::to_owned)
                .map_err(|error| utf8_error(bytes, &error));
        }
    };
    let units =
        bytes.chunks(2).map(|pair| unit([pair[0], pair.get(1).copied().unwrap_or_default()]));
    let text: Result<String, _> = char::decode_utf16(units).collect();
    text.map_err(|_| Place { line: 1, column: 1 }.error("it is neither UTF-8 nor UTF-16"))
}

fn utf8_error(bytes: &[u8], error: &std::str::Utf8Error) -> YamlError {
    let before = bytes.get(..error.valid_up_to()).unwrap_or_default();
    let place = Place::after(&String::from_utf8_lossy(before));
    place.error("a character that is no UTF-8: save the file as UTF-8")
}

/// Reads one document. `None`: there is nothing in it but blanks and comments.
///
/// # Errors
/// What is wrong first, with its place.
pub fn read(text: &str) -> Result<Option<Node>, YamlError> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    match json::is_json(text) {
        true => json::read(text).map(Some),
        false => read::read(text),
    }
}

/// Reads one value as people type it on the command line and in the console. It is YAML if it
/// begins with a bracket or a quote. Else one word is a plain scalar, and several are a text.
///
/// # Errors
/// It begins like YAML, and is none.
pub fn read_value(text: &str) -> Result<Node, YamlError> {
    let scalar = |value| {
        let content = Content::Scalar { value, text: text.to_owned() };
        Node { place: Place { line: 1, column: 1 }, content }
    };
    // `{<` begins the name of a file on the command line.
    if text.starts_with(['{', '[', '"', '\'']) && !text.starts_with("{<") {
        return Ok(read(text)?.unwrap_or_else(|| scalar(Ok(Value::Null))));
    }
    let is_word = !text.is_empty() && !text.contains(char::is_whitespace);
    Ok(scalar(if is_word { plain(text) } else { Ok(text.into()) }))
}

/// Reads a text that must be JSON.
///
/// # Errors
/// As [`read`].
pub fn read_json(text: &str) -> Result<Node, YamlError> {
    json::read(text.strip_prefix('\u{feff}').unwrap_or(text))
}

/// Reads a document as a type. An empty one is null.
///
/// # Errors
/// As [`read`]; it is not of this type.
pub fn from_str<T: DeserializeOwned>(text: &str) -> Result<T, YamlError> {
    let nothing = || {
        let content = Content::Scalar { value: Ok(Value::Null), text: String::new() };
        Node { place: Place { line: 1, column: 1 }, content }
    };
    typed::from_node(&read(text)?.unwrap_or_else(nothing))
}

#[cfg(test)]
mod tests;
