//! Serializes values as an XML-RPC document.
//!
//! The output is one line, gives every value a type, and contains only characters that XML 1.0
//! allows. The writer recurses as deep as the value, and this crate's parsers limit that depth.

use super::BASE64_KEY;
use super::text_decoding::{is_base64, is_xml_char};
use crate::RpcError;
use serde_json::{Map, Number, Value, json};

const HEAD: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";

/// A `methodResponse` with this result.
pub fn write_response(value: &Value) -> Vec<u8> {
    let mut out = HEAD.to_owned();
    out.push_str("<methodResponse><params><param>");
    write_value(value, &mut out);
    out.push_str("</param></params></methodResponse>\n");
    out.into_bytes()
}

/// A `methodResponse` with the fault for an `RpcError`. See [`fault_value`].
pub fn write_error(error: &RpcError) -> Vec<u8> {
    let mut out = HEAD.to_owned();
    out.push_str("<methodResponse><fault>");
    write_value(&fault_value(error), &mut out);
    out.push_str("</fault></methodResponse>\n");
    out.into_bytes()
}

/// The struct of a fault, which also appears in the results of `system.multicall`.
///
/// A fault has only a code and a string, so the string also carries the field and the hint:
/// `message (field: …; hint: …)`.
pub fn fault_value(error: &RpcError) -> Value {
    let notes: Vec<String> = [("field", &error.field), ("hint", &error.hint)]
        .into_iter()
        .filter_map(|(name, text)| text.as_ref().map(|text| format!("{name}: {text}")))
        .collect();
    let mut text = error.message.clone();
    if !notes.is_empty() {
        text.push_str(&format!(" ({})", notes.join("; ")));
    }
    json!({"faultCode": error.code.number(), "faultString": text})
}

/// A `methodCall`, as clients and tests send it.
pub fn write_call(method: &str, params: &[Value]) -> Vec<u8> {
    let mut out = HEAD.to_owned();
    out.push_str("<methodCall><methodName>");
    write_escaped_text(method, &mut out);
    out.push_str("</methodName><params>");
    for param in params {
        out.push_str("<param>");
        write_value(param, &mut out);
        out.push_str("</param>");
    }
    out.push_str("</params></methodCall>\n");
    out.into_bytes()
}

fn write_value(value: &Value, out: &mut String) {
    out.push_str("<value>");
    match value {
        Value::Null => out.push_str("<nil/>"),
        Value::Bool(set) => write_scalar("boolean", if *set { "1" } else { "0" }, out),
        Value::Number(number) => write_number(number, out),
        Value::String(text) => write_scalar("string", text, out),
        Value::Array(items) => {
            out.push_str("<array><data>");
            items.iter().for_each(|item| write_value(item, out));
            out.push_str("</data></array>");
        }
        Value::Object(members) => match as_base64(members) {
            Some(text) => write_scalar("base64", text, out),
            None => write_struct(members, out),
        },
    }
    out.push_str("</value>");
}

/// The base64 string of an object that represents binary data.
fn as_base64(members: &Map<String, Value>) -> Option<&str> {
    let text = members.get(BASE64_KEY).filter(|_| members.len() == 1)?.as_str()?;
    is_base64(text).then_some(text)
}

fn write_struct(members: &Map<String, Value>, out: &mut String) {
    out.push_str("<struct>");
    for (name, value) in members {
        out.push_str("<member>");
        write_scalar("name", name, out);
        write_value(value, out);
        out.push_str("</member>");
    }
    out.push_str("</struct>");
}

/// Floats are written without an exponent, as the XML-RPC specification wants them.
fn write_number(number: &Number, out: &mut String) {
    match (number.as_i64(), number.as_f64()) {
        (Some(integer), _) if i32::try_from(integer).is_ok() => {
            write_scalar("int", &integer.to_string(), out);
        }
        (Some(integer), _) => write_scalar("i8", &integer.to_string(), out),
        (None, Some(float)) if !number.is_u64() => write_scalar("double", &float.to_string(), out),
        (None, _) => write_scalar("string", &number.to_string(), out),
    }
}

fn write_scalar(tag: &str, text: &str, out: &mut String) {
    for part in ["<", tag, ">"] {
        out.push_str(part);
    }
    write_escaped_text(text, out);
    for part in ["</", tag, ">"] {
        out.push_str(part);
    }
}

/// Writes text with XML escapes. A carriage return becomes a character reference, because parsers
/// would otherwise turn it into a line feed.
fn write_escaped_text(text: &str, out: &mut String) {
    out.reserve(text.len());
    for c in text.chars() {
        match c {
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '&' => out.push_str("&amp;"),
            '\r' => out.push_str("&#13;"),
            c if is_xml_char(c) => out.push(c),
            _ => out.push('\u{fffd}'),
        }
    }
}
