//! Parses untrusted JSON, with limits on depth and size.
//!
//! This is the only way in which a request body becomes a `serde_json::Value`. The input is
//! unvalidated, so the parser never panics, and uses stack and memory only in proportion to the
//! input that it accepts. Its errors give an offset and never echo the input.
//!
//! An integer beyond 64 bits is rejected, because it would become a float and lose digits. Of
//! duplicate keys the last one wins. Clients written for ConfD, whose API Tiebeam implements,
//! expect this from a JSON parser. A leading byte order mark is skipped (RFC 8259, section 8.1).

use crate::limits::VALUES_MAX;
use crate::{ErrorCode, RpcError};
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use std::fmt;

/// Toward the limit on the number of JSON values, an object counts as this many values.
const OBJECT_WEIGHT: usize = 4;

/// The items of a list. Any other value stands for a list of itself.
pub fn one_or_many(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Estimates the bytes that a value takes in memory. This can far exceed the length of its JSON.
pub fn weight(value: &Value) -> usize {
    const VALUE_BYTES: usize = size_of::<Value>();
    match value {
        Value::String(text) => VALUE_BYTES + text.len(),
        Value::Array(items) => VALUE_BYTES + items.iter().map(weight).sum::<usize>(),
        Value::Object(members) => weight_of_members(members),
        Value::Null | Value::Bool(_) | Value::Number(_) => VALUE_BYTES,
    }
}

/// The [`weight`] of an object.
pub fn weight_of_members(members: &Map<String, Value>) -> usize {
    const OBJECT_BYTES: usize = 600;
    OBJECT_BYTES + members.iter().map(|(name, value)| name.len() + weight(value)).sum::<usize>()
}

/// An error from parsing a JSON body.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason} at byte {at}")]
pub struct ParseError {
    /// Offset of the first wrong byte, from the start of the body.
    pub at: usize,
    /// The cause of the error.
    pub reason: Reason,
}

/// The cause of a JSON parse error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// Arrays and objects are nested deeper than the limit.
    #[error("the JSON is nested deeper than {0} levels")]
    TooDeep(usize),
    /// The body has more values than the memory limit allows.
    #[error("the JSON holds too many values")]
    TooMany,
    /// An integer does not fit into 64 bits.
    #[error("a whole number does not fit into 64 bits")]
    TooLong,
    /// The body is not valid UTF-8.
    #[error("the JSON is not valid UTF-8")]
    NotUtf8,
    /// The body ends within a value.
    #[error("the JSON ends too early")]
    Incomplete,
    /// Any other syntax error, with the parser's message, which never contains input.
    #[error("the JSON is malformed: {0}")]
    Malformed(String),
}

impl ParseError {
    /// The error code on the wire.
    pub const fn code(&self) -> ErrorCode {
        match self.reason {
            Reason::TooMany => ErrorCode::TooLarge,
            _ => ErrorCode::ParseError,
        }
    }
}

impl From<ParseError> for RpcError {
    fn from(error: ParseError) -> RpcError {
        RpcError::new(error.code(), error.to_string())
    }
}

/// Parses exactly one JSON value, nested at most `depth` containers deep.
///
/// The outermost container counts as level 1. `depth` is [`crate::limits::NESTING_MAX`] for
/// requests. Above 127, the parser's own limit applies first. [`VALUES_MAX`] limits the number of
/// values.
///
/// # Errors
///
/// [`ParseError`] with the offset and the reason.
pub fn parse(body: &[u8], depth: usize) -> Result<Value, ParseError> {
    parse_within(body, depth, VALUES_MAX)
}

/// As [`parse`], with this limit on the number of values.
///
/// # Errors
///
/// [`ParseError`] with the offset and the reason.
pub fn parse_within(body: &[u8], depth: usize, values_max: usize) -> Result<Value, ParseError> {
    let text = std::str::from_utf8(body)
        .map_err(|error| ParseError { at: error.valid_up_to(), reason: Reason::NotUtf8 })?;
    let skipped = if text.starts_with('\u{feff}') { '\u{feff}'.len_utf8() } else { 0 };
    let text = text.get(skipped..).unwrap_or_default();
    if let Some((at, reason)) = find_limit_violation(text.as_bytes(), depth, values_max) {
        return Err(ParseError { at: at + skipped, reason });
    }
    let mut reader = serde_json::Deserializer::from_str(text);
    let value =
        VerbatimJsonVisitor.deserialize(&mut reader).and_then(|value| reader.end().map(|()| value));
    value.map_err(|error| {
        let at = skipped + byte_offset(text, error.line(), error.column());
        let reason = if error.is_eof() {
            Reason::Incomplete
        } else {
            Reason::Malformed(message_without_position(&error))
        };
        ParseError { at, reason }
    })
}

/// Builds a `Value` without treating any key as special. The visitor of `serde_json` is unsuitable
/// for untrusted input: if an object has the library's private `RawValue` marker as its key, that
/// visitor parses the string under the key as JSON, which bypasses the limits.
struct VerbatimJsonVisitor;

impl<'de> DeserializeSeed<'de> for VerbatimJsonVisitor {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Value, D::Error> {
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for VerbatimJsonVisitor {
    type Value = Value;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(VerbatimJsonVisitor)? {
            list.push(item);
        }
        Ok(list.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some(name) = members.next_key::<String>()? {
            map.insert(name, members.next_value_seed(VerbatimJsonVisitor)?);
        }
        Ok(map.into())
    }
}

/// The first position at which the input exceeds `depth`, `values_max` or the integer range, and
/// the reason.
///
/// This is a single pass that runs before any recursion or allocation. It sees the same brackets as
/// the parser up to the first syntax error, where the parser stops.
fn find_limit_violation(text: &[u8], depth: usize, values_max: usize) -> Option<(usize, Reason)> {
    let mut level = 0_usize;
    let mut in_string = false;
    let mut escaped = false;
    let mut weight = 0;
    let mut digits = 0;
    for (at, &byte) in text.iter().enumerate() {
        if in_string {
            match byte {
                _ if escaped => escaped = false,
                b'\\' => escaped = true,
                b'"' => in_string = false,
                _ => {}
            }
            continue;
        }
        digits = if byte.is_ascii_digit() { digits + 1 } else { 0 };
        match byte {
            b'0'..=b'9' if digits == DIGITS_MIN && is_integer_overflow(text, at) => {
                return Some((at + 1 - DIGITS_MIN, Reason::TooLong));
            }
            b'"' => in_string = true,
            b'[' | b'{' if level == depth => return Some((at, Reason::TooDeep(depth))),
            b'[' => (level, weight) = (level + 1, weight + 1),
            b'{' => (level, weight) = (level + 1, weight + OBJECT_WEIGHT),
            b']' | b'}' => level = level.saturating_sub(1),
            b',' => weight += 1,
            _ => {}
        }
        if weight > values_max {
            return Some((at, Reason::TooMany));
        }
    }
    None
}

/// The smallest number of digits at which an integer may overflow 64 bits.
const DIGITS_MIN: usize = 19;

/// Whether each whole number in the value fits a signed 64-bit integer.
pub fn integers_fit_i64(value: &Value) -> bool {
    match value {
        Value::Number(number) => number.is_i64() || number.is_f64(),
        Value::Array(items) => items.iter().all(integers_fit_i64),
        Value::Object(map) => map.values().all(integers_fit_i64),
        Value::Null | Value::Bool(_) | Value::String(_) => true,
    }
}

/// Whether the run of digits around `at` is an integer that does not fit into 64 bits. Only the run
/// and its neighbours are read, so that a text of many runs takes linear time.
fn is_integer_overflow(text: &[u8], at: usize) -> bool {
    let is_other = |byte: &u8| !byte.is_ascii_digit();
    let (before, rest) = text.split_at(at);
    let begin = before.iter().rposition(is_other).map_or(0, |found| found + 1);
    let end = at + rest.iter().position(is_other).unwrap_or(rest.len());
    let byte_before = |at: usize| text.get(at.checked_sub(1)?);
    let begin = begin - usize::from(matches!(byte_before(begin), Some(b'+' | b'-')));
    let is_float = [byte_before(begin), text.get(end)]
        .iter()
        .any(|byte| matches!(byte, Some(b'.' | b'e' | b'E')));
    let number = text.get(begin..end).and_then(|number| std::str::from_utf8(number).ok());
    !is_float && number.is_some_and(|it| it.parse::<i64>().is_err() && it.parse::<u64>().is_err())
}

/// Converts a `serde_json` line and column into a byte offset. Both start at 1, and the column
/// counts bytes.
fn byte_offset(text: &str, line: usize, column: usize) -> usize {
    let before: usize = text.split_inclusive('\n').take(line.saturating_sub(1)).map(str::len).sum();
    (before + column.saturating_sub(1)).min(text.len())
}

/// The parser's error message without the line and column.
fn message_without_position(error: &serde_json::Error) -> String {
    let text = error.to_string();
    text.split(" at line ").next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn reason(body: &[u8]) -> (usize, Reason) {
        let error = parse(body, 64).unwrap_err();
        (error.at, error.reason)
    }

    #[test]
    fn nesting_is_counted_from_the_outermost_container() {
        let nested = |levels: usize| "[".repeat(levels) + &"]".repeat(levels);
        assert!(parse(nested(64).as_bytes(), 64).is_ok());
        assert_eq!(reason(nested(65).as_bytes()), (64, Reason::TooDeep(64)));
        assert!(parse(b"1", 0).is_ok());
        let brackets = format!("[{:?}, \"\\\\\", \"\\\"[\"]", "[{".repeat(100));
        assert!(parse(brackets.as_bytes(), 1).is_ok());
    }

    #[test]
    fn too_many_values_are_rejected_before_allocation() {
        let list = |count: usize, one: &str| format!("[{}]", vec![one; count].join(","));
        assert!(parse(list(VALUES_MAX, "0").as_bytes(), 64).is_ok());
        assert_eq!(reason(list(VALUES_MAX + 1, "0").as_bytes()).1, Reason::TooMany);
        let objects = VALUES_MAX / (OBJECT_WEIGHT + 1);
        assert!(parse(list(objects, "{\"a\":1}").as_bytes(), 64).is_ok());
        assert_eq!(reason(list(objects + 1, "{\"a\":1}").as_bytes()).1, Reason::TooMany);
        // Brackets and commas inside a string do not count.
        assert!(parse(format!("{:?}", ",{[".repeat(300_000)).as_bytes(), 64).is_ok());
    }

    #[test]
    fn a_million_levels_are_an_error_and_no_crash() {
        for one in ["[", "{\"a\":", "[{\"a\":"] {
            let body = one.repeat(1_000_000);
            assert!(matches!(parse(body.as_bytes(), 64).unwrap_err().reason, Reason::TooDeep(64)));
        }
        // The parser's own depth limit applies if the caller's is higher.
        assert!(parse("[".repeat(1_000_000).as_bytes(), usize::MAX).is_err());
    }

    #[test]
    fn error_has_the_offset_and_echoes_no_input() {
        assert_eq!(reason(b"[1, \xff]"), (4, Reason::NotUtf8));
        assert_eq!(reason(b"{\"a\": 1").1, Reason::Incomplete);
        assert_eq!(reason(b"").1, Reason::Incomplete);
        let error = parse(b"{\n  \"password\": hunter2}", 64).unwrap_err();
        assert_eq!(error.at, 16);
        assert!(!error.to_string().contains("hunter2"), "{error}");
        assert_eq!(RpcError::from(error).code, ErrorCode::ParseError);
        assert!(matches!(reason(b"1 2").1, Reason::Malformed(_)));
    }

    #[test]
    fn integers_never_lose_digits() {
        for (text, at) in [
            ("[89490200001234567890]", Some(1)),
            ("{\"id\": 18446744073709551616}", Some(7)),
            ("[-9223372036854775809]", Some(2)),
            ("[18446744073709551615, -9223372036854775808]", None),
            ("[1234567890123456789012.5, 1e300, 12345678901234567890e2]", None),
            ("[\"89490200001234567890\", 0.12345678901234567890123]", None),
        ] {
            let found = parse(text.as_bytes(), 64).err().map(|error| (error.at, error.reason));
            assert_eq!(found, at.map(|at| (at, Reason::TooLong)), "{text}");
        }
    }

    #[test]
    fn raw_value_key_is_not_parsed_as_json() {
        let value = parse(br#"{"$serde_json::private::RawValue":"[1]"}"#, 64).unwrap();
        assert_eq!(value["$serde_json::private::RawValue"], "[1]");
    }

    #[test]
    fn the_last_of_equal_keys_counts_and_a_byte_order_mark_does_not() {
        assert_eq!(parse(b"{\"a\":1,\"a\":2}", 64), Ok(json!({"a": 2})));
        assert_eq!(parse(b"\xef\xbb\xbf[18446744073709551615]", 64), Ok(json!([u64::MAX])));
    }
}
