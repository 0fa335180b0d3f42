//! The parser for hand-written YAML and JSON, used for all files, settings and command line values.
//!
//! Python's `yaml.safe_load` is the reference, so that a file means the same here as in the
//! programs that wrote it. `plain` lists the few differences. Input that cannot be represented
//! exactly is rejected with its line and a hint: integers beyond 64 bits, application-specific
//! tags, duplicate keys and a second document. Valid JSON is parsed as JSON, in which `1e5` is a
//! number. The input is untrusted, so the parser never panics.

mod json_parser;
mod node_builder;
mod plain;
mod serde_deserializer;
mod spelling;
mod syntax_hints;

pub use syntax_hints::guess_stray_text;

pub use plain::plain;

use crate::text::DecodeError;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// A parse error with its position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {reason}")]
pub struct YamlError {
    /// The line, starting at 1.
    pub line: usize,
    /// The column, starting at 1.
    pub column: usize,
    /// A description of the error, with a hint for fixing it.
    pub reason: String,
}

/// A parsed value with its source position. Scalars retain their original spelling.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// The position at which the value starts.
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

/// The content of a YAML node.
#[derive(Clone, Debug, PartialEq)]
pub enum Content {
    /// Null, a boolean, a number or a string.
    Scalar {
        /// The resolved value, or the reason why it cannot be represented, such as an integer
        /// beyond 64 bits. The error is deferred, because a caller that expects a string can still
        /// use the scalar's spelling in `text`.
        value: Result<Value, String>,
        /// The original spelling without quotes, such as `8.10` for the number 8.1.
        text: String,
    },
    /// A list.
    List(Vec<Node>),
    /// A map in source order, with unique keys.
    Map(Vec<(Name, Node)>),
}

/// A map key. It is always the string as written, even for `on` and `8080`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    /// The key's position.
    pub place: Place,
    /// The name.
    pub text: String,
}

impl Place {
    /// The position just after the end of `text`.
    fn at_end_of(text: &str) -> Place {
        let line = text.rsplit('\n').next().unwrap_or_default();
        Place { line: text.matches('\n').count() + 1, column: line.chars().count() + 1 }
    }

    /// Creates a parse error at this position.
    fn error_here(self, reason: impl Into<String>) -> YamlError {
        YamlError { line: self.line, column: self.column, reason: reason.into() }
    }
}

impl Node {
    /// Converts the node to a JSON value, dropping positions.
    ///
    /// # Errors
    /// Fails if a number cannot be represented exactly.
    pub fn to_value(&self) -> Result<Value, YamlError> {
        match &self.content {
            Content::Scalar { value, .. } => {
                value.clone().map_err(|reason| self.place.error_here(reason))
            }
            Content::List(items) => items.iter().map(Node::to_value).collect(),
            Content::Map(members) => {
                let member =
                    |(name, node): &(Name, Node)| Ok((name.text.clone(), node.to_value()?));
                members.iter().map(member).collect::<Result<_, _>>().map(Value::Object)
            }
        }
    }

    /// The original spelling of a number or boolean.
    pub fn typed(&self) -> Option<&str> {
        match &self.content {
            Content::Scalar { value: Ok(Value::Null | Value::String(_)), .. } => None,
            Content::Scalar { text, .. } => Some(text),
            _ => None,
        }
    }

    /// Converts a list or map of scalars to JSON in which every scalar is a string with its
    /// original spelling. Returns `None` if the node is a scalar, or contains a null or another
    /// list or map.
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

impl From<DecodeError> for YamlError {
    fn from(DecodeError { line, column }: DecodeError) -> YamlError {
        Place { line, column }.error_here(DecodeError::REASON)
    }
}

/// Parses one document. Returns `None` if the input has only whitespace and comments.
///
/// # Errors
/// The first error, with its position.
pub fn read(text: &str) -> Result<Option<Node>, YamlError> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    match json_parser::is_json(text) {
        true => json_parser::parse_json_node(text).map(Some),
        false => node_builder::parse_yaml_document(text, None),
    }
}

/// The number of documents that begin before the first syntax error.
pub fn count_documents(text: &str) -> usize {
    node_builder::count_documents(text.strip_prefix('\u{feff}').unwrap_or(text))
}

/// The numbers of the documents that have more than comments.
pub fn documents_with_content(text: &str) -> Vec<usize> {
    node_builder::documents_with_content(text.strip_prefix('\u{feff}').unwrap_or(text))
}

/// Parses one of several documents. They are numbered from 1.
///
/// # Errors
/// As [`read`].
pub fn read_document(text: &str, number: usize) -> Result<Option<Node>, YamlError> {
    if number == 1 && count_documents(text) == 1 {
        return read(text);
    }
    node_builder::parse_yaml_document(text.strip_prefix('\u{feff}').unwrap_or(text), Some(number))
}

/// Parses one value as typed on the command line or in the console. Input that starts with a
/// bracket or a quote is YAML. Otherwise a single word is a plain scalar, and several words are a
/// string. Call [`Node::check_typed`] once the expected strings are known.
///
/// # Errors
/// Fails if the input starts like YAML but is invalid.
pub fn read_value(text: &str) -> Result<Node, YamlError> {
    let scalar = |value| {
        let content = Content::Scalar { value, text: text.to_owned() };
        Node { place: Place { line: 1, column: 1 }, content }
    };
    if text.parse::<std::net::SocketAddrV6>().is_ok() {
        return Ok(scalar(Ok(text.into())));
    }
    // Do not parse a value that starts with `{<` as a YAML map. On the command line, `{< FILE}` is
    // a placeholder for the content of a file.
    if text.starts_with(['{', '[', '"', '\'']) && !text.starts_with("{<") {
        let node = read(text)?.unwrap_or_else(|| scalar(Ok(Value::Null)));
        // YAML would drop the end of `"Blue" #2` as a comment.
        if !text.trim_end().ends_with(['}', ']', '"', '\'']) {
            return Err(Place::at_end_of(text).error_here("text follows the closing mark"));
        }
        return Ok(node);
    }
    // A very small float is printed as `1e-7`, which is a string in YAML.
    let float = text.parse::<serde_json::Number>().ok();
    if let Some(number) = float.filter(|it| it.is_f64() && it.to_string() == text) {
        return Ok(scalar(Ok(number.into())));
    }
    let is_word = !text.is_empty() && !text.contains(char::is_whitespace);
    Ok(scalar(if is_word { plain(text) } else { Ok(text.into()) }))
}

/// Parses input that must be JSON.
///
/// # Errors
/// As [`read`].
pub fn read_json(text: &str) -> Result<Node, YamlError> {
    json_parser::parse_json_node(text.strip_prefix('\u{feff}').unwrap_or(text))
}

/// Deserializes a document into `T`. An empty document is null.
///
/// # Errors
/// Fails like [`read`], or if the document does not match `T`.
pub fn from_str<T: DeserializeOwned>(text: &str) -> Result<T, YamlError> {
    let nothing = || {
        let content = Content::Scalar { value: Ok(Value::Null), text: String::new() };
        Node { place: Place { line: 1, column: 1 }, content }
    };
    serde_deserializer::deserialize_node(&read(text)?.unwrap_or_else(nothing))
}

#[cfg(test)]
mod tests;
