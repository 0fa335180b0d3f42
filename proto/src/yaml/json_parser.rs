//! Parses JSON with source positions, and keeps numbers as they were typed.
//!
//! `serde_json` delimits the values. Each is then converted from its raw source, so that no digits
//! are lost before they are checked.

use super::{Content, Name, Node, Place, YamlError, plain};
use crate::limits::NESTING_MAX;
use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Value, error::Error};
use std::fmt;

/// Whether the text is a JSON object or list. Anything else is read as YAML.
pub(super) fn is_json(text: &str) -> bool {
    text.trim_start().starts_with(['{', '[']) && serde_json::from_str::<IgnoredAny>(text).is_ok()
}

pub(super) fn parse_json_node(text: &str) -> Result<Node, YamlError> {
    let value: &RawValue =
        serde_json::from_str(text).map_err(|error| syntax_error(text, &error))?;
    JsonNodeReader { text, offset: 0, place: Place { line: 1, column: 1 } }.read_node(value, 0)
}

/// Converts an error from parsing the entire input, whose line and column are already correct.
fn syntax_error(text: &str, error: &Error) -> YamlError {
    let (line, column, message) = (error.line(), error.column(), error.to_string());
    let start: usize = text.split_inclusive('\n').take(line.saturating_sub(1)).map(str::len).sum();
    let (before, rest) =
        text.split_at_checked(start + column.saturating_sub(1)).unwrap_or_default();
    let is_trailing_comma = before.trim_end().ends_with(',') && rest.starts_with(['}', ']']);
    let reason = match super::guess_stray_text(text, line) {
        Some(hint) => hint,
        None if rest.starts_with("//") || rest.starts_with("/*") => super::syntax_hints::NO_COMMENT,
        None if is_trailing_comma => "JSON takes no comma before this bracket",
        None => message.split(" at line ").next().unwrap_or_default(),
    };
    YamlError { line, column, reason: reason.to_owned() }
}

struct JsonNodeReader<'a> {
    text: &'a str,
    /// The byte offset of the previously parsed value. The next value's line and column are counted
    /// from this offset, because counting from the start of the input each time would take
    /// quadratic time.
    offset: usize,
    place: Place,
}

impl<'a> JsonNodeReader<'a> {
    /// The position of `part`, a slice of the input. Calls must be in source order.
    fn position_of(&mut self, part: &str) -> Place {
        let offset = (part.as_ptr() as usize).saturating_sub(self.text.as_ptr() as usize);
        let passed = Place::at_end_of(self.text.get(self.offset..offset).unwrap_or_default());
        self.offset = offset;
        self.place = match passed.line {
            1 => Place { line: self.place.line, column: self.place.column + passed.column - 1 },
            lines => Place { line: self.place.line + lines - 1, column: passed.column },
        };
        self.place
    }

    fn read_node(&mut self, value: &'a RawValue, depth: usize) -> Result<Node, YamlError> {
        let text = value.get();
        let place = self.position_of(text);
        if depth > NESTING_MAX {
            return Err(place.error_here(format!("nested deeper than {NESTING_MAX} levels")));
        }
        let broken = |error: Error| place.error_here(error.to_string());
        let content = match text.chars().next() {
            Some('{') => {
                let members: RawJsonObjectMembers = serde_json::from_str(text).map_err(broken)?;
                Content::Map(self.read_members(members, depth)?)
            }
            Some('[') => {
                let items: Vec<&RawValue> = serde_json::from_str(text).map_err(broken)?;
                let nodes = items.into_iter().map(|item| self.read_node(item, depth + 1));
                Content::List(nodes.collect::<Result<_, _>>()?)
            }
            Some('"') => {
                let text: String = serde_json::from_str(text).map_err(broken)?;
                Content::Scalar { value: Ok(text.clone().into()), text }
            }
            _ => Content::Scalar { value: parse_literal(text), text: text.to_owned() },
        };
        Ok(Node { place, content })
    }

    fn read_members(
        &mut self,
        members: RawJsonObjectMembers<'a>,
        depth: usize,
    ) -> Result<Vec<(Name, Node)>, YamlError> {
        let mut found: Vec<(Name, Node)> = Vec::with_capacity(members.0.len());
        let mut names = std::collections::BTreeSet::new();
        for (text, value) in members.0 {
            let place = self.position_of(value.get());
            if !names.insert(text.clone()) {
                return Err(place.error_here(super::node_builder::duplicate_key_error(&text)));
            }
            found.push((Name { place, text }, self.read_node(value, depth + 1)?));
        }
        Ok(found)
    }
}

/// Parses a JSON boolean, null or number.
fn parse_literal(text: &str) -> Result<Value, String> {
    match text {
        "null" => Ok(Value::Null),
        "true" => Ok(Value::Bool(true)),
        "false" => Ok(Value::Bool(false)),
        number if number.contains(['.', 'e', 'E']) => plain::parse_float(number),
        number => match number.parse::<i64>() {
            Ok(integer) => Ok(integer.into()),
            Err(_) => Err(plain::OVERFLOW.to_owned()),
        },
    }
}

/// An object's members in source order, including duplicate keys.
struct RawJsonObjectMembers<'a>(Vec<(String, &'a RawValue)>);

impl<'de: 'a, 'a> Deserialize<'de> for RawJsonObjectMembers<'a> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<RawJsonObjectMembers<'a>, D::Error> {
        struct JsonNodeReader;
        impl<'de> Visitor<'de> for JsonNodeReader {
            type Value = RawJsonObjectMembers<'de>;

            fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut members = Vec::new();
                while let Some(member) = map.next_entry()? {
                    members.push(member);
                }
                Ok(RawJsonObjectMembers(members))
            }
        }
        input.deserialize_map(JsonNodeReader)
    }
}
