//! Parses an XML-RPC document into values.
//!
//! This module consumes the XML parser's events. It validates the element structure, converts
//! scalars, and checks the nesting limit before recursing. It rejects a DOCTYPE, so there are no
//! entities to expand, and skips comments and processing instructions.

use super::text_decoding::{decode, entity, is_blank, is_xml_char, normal_base64, rfc3339};
use super::{BASE64_KEY, Call, Fault, ResponseError, XmlError};
use crate::limits::NESTING_MAX;
use quick_xml::{Reader, events::BytesRef, events::Event};
use serde_json::{Map, Number, Value, json};
use std::borrow::Cow;

/// Maximum nesting of a response. It is twice the limit for requests, to allow for the structures
/// that wrap a request's values.
const RESPONSE_NESTING_MAX: usize = 2 * NESTING_MAX;

/// Reads a `methodCall`.
///
/// # Errors
///
/// [`XmlError`]; values nested deeper than [`NESTING_MAX`] levels are [`XmlError::TooDeep`].
pub fn parse_call(body: &[u8]) -> Result<Call, XmlError> {
    let text = decode(body)?;
    let mut walk = XmlRpcParser::new(&text, NESTING_MAX);
    walk.expect_open("methodCall", "<methodCall>")?;
    walk.expect_open("methodName", "<methodName>")?;
    let method = walk.read_text("text in <methodName>")?.trim().to_owned();
    if method.is_empty() {
        return Err(walk.unexpected_error("a name in <methodName>"));
    }
    let params = match walk.next_element("<params> or </methodCall>")? {
        Some(name) if name == "params" => {
            let params = walk.parse_params()?;
            walk.expect_close("</methodCall>")?;
            params
        }
        Some(_) => return Err(walk.unexpected_error("<params>")),
        None => Vec::new(),
    };
    walk.expect_end_of_input()?;
    Ok(Call { method, params })
}

/// Reads a `methodResponse`, as clients and tests do.
///
/// # Errors
///
/// [`ResponseError::Fault`] if the server responded with a fault, otherwise
/// [`ResponseError::Document`].
pub fn parse_response(body: &[u8]) -> Result<Value, ResponseError> {
    let text = decode(body)?;
    let mut walk = XmlRpcParser::new(&text, RESPONSE_NESTING_MAX);
    walk.expect_open("methodResponse", "<methodResponse>")?;
    let name = walk.next_element("<params> or <fault>")?;
    let result = match name.as_deref() {
        Some("params") => Ok(walk.parse_params()?.into_iter().next().unwrap_or(Value::Null)),
        Some("fault") => {
            walk.expect_open("value", "<value>")?;
            let value = walk.parse_value(1)?;
            walk.expect_close("</fault>")?;
            Err(parse_fault(&value)
                .ok_or_else(|| walk.unexpected_error("faultCode and faultString"))?)
        }
        _ => return Err(walk.unexpected_error("<params> or <fault>").into()),
    };
    walk.expect_close("</methodResponse>")?;
    walk.expect_end_of_input()?;
    result.map_err(ResponseError::Fault)
}

fn parse_fault(value: &Value) -> Option<Fault> {
    let code = value.get("faultCode")?.as_i64()?;
    Some(Fault { code, message: value.get("faultString")?.as_str()?.to_owned() })
}

/// A parser event, reduced to the cases that XML-RPC needs.
enum XmlToken<'a> {
    Open(Cow<'a, str>),
    Close,
    Text(Cow<'a, str>),
    End,
}

struct XmlRpcParser<'a> {
    reader: Reader<&'a [u8]>,
    depth_max: usize,
    started: bool,
}

impl<'a> XmlRpcParser<'a> {
    fn new(text: &'a str, depth_max: usize) -> XmlRpcParser<'a> {
        let mut reader = Reader::from_str(text);
        reader.config_mut().expand_empty_elements = true;
        XmlRpcParser { reader, depth_max, started: false }
    }

    fn offset(&self) -> usize {
        usize::try_from(self.reader.buffer_position()).unwrap_or(usize::MAX)
    }

    fn unexpected_error(&self, expected: &'static str) -> XmlError {
        XmlError::Unexpected { expected, at: self.offset() }
    }

    fn scalar_error(&self, expected: &'static str) -> XmlError {
        XmlError::Scalar { expected, at: self.offset() }
    }

    /// The next significant event. The parser's errors echo names from the input, so only their
    /// offset is reported.
    fn next_token(&mut self) -> Result<XmlToken<'a>, XmlError> {
        loop {
            let first = !std::mem::replace(&mut self.started, true);
            let event = self.reader.read_event().map_err(|_| self.malformed_error())?;
            match event {
                Event::Start(tag) | Event::Empty(tag) => {
                    return Ok(XmlToken::Open(Cow::Owned(tag.local_name().as_ref().to_owned())));
                }
                Event::End(_) => return Ok(XmlToken::Close),
                Event::Text(text) => return self.validate_text(text.xml10_content()),
                Event::CData(text) => return self.validate_text(text.xml10_content()),
                Event::GeneralRef(name) => return self.resolve_entity_reference(&name),
                Event::Comment(_) | Event::PI(_) => {}
                Event::Decl(_) if first => {}
                Event::Decl(_) => return Err(self.malformed_error()),
                Event::DocType(_) => return Err(XmlError::Doctype),
                Event::Eof => return Ok(XmlToken::End),
            }
        }
    }

    fn malformed_error(&self) -> XmlError {
        let at = self.reader.error_position().max(self.reader.buffer_position());
        XmlError::Malformed { at: usize::try_from(at).unwrap_or(usize::MAX) }
    }

    fn validate_text(&self, text: Cow<'a, str>) -> Result<XmlToken<'a>, XmlError> {
        if text.chars().all(is_xml_char) {
            Ok(XmlToken::Text(text))
        } else {
            Err(XmlError::Character { at: self.offset() })
        }
    }

    fn resolve_entity_reference(&self, name: &BytesRef<'_>) -> Result<XmlToken<'a>, XmlError> {
        let found = if name.is_char_ref() {
            let known = name.resolve_char_ref().ok().flatten().filter(|c| is_xml_char(*c));
            known.ok_or_else(|| XmlError::Character { at: self.offset() })
        } else {
            entity(name).ok_or_else(|| XmlError::UnknownEntity { at: self.offset() })
        };
        found.map(|c| XmlToken::Text(Cow::Owned(c.to_string())))
    }

    /// The name of the next element, or `None` at the end tag of the enclosing element.
    fn next_element(&mut self, expected: &'static str) -> Result<Option<Cow<'a, str>>, XmlError> {
        loop {
            match self.next_token()? {
                XmlToken::Open(name) => return Ok(Some(name)),
                XmlToken::Close => return Ok(None),
                XmlToken::Text(text) if is_blank(&text) => {}
                XmlToken::Text(_) => return Err(self.unexpected_error(expected)),
                XmlToken::End => return Err(XmlError::Incomplete { expected }),
            }
        }
    }

    fn expect_open(&mut self, name: &str, expected: &'static str) -> Result<(), XmlError> {
        match self.next_element(expected)? {
            Some(found) if found == name => Ok(()),
            _ => Err(self.unexpected_error(expected)),
        }
    }

    fn expect_close(&mut self, expected: &'static str) -> Result<(), XmlError> {
        match self.next_element(expected)? {
            None => Ok(()),
            Some(_) => Err(self.unexpected_error(expected)),
        }
    }

    /// Nothing but comments and blanks may follow the outermost element.
    fn expect_end_of_input(&mut self) -> Result<(), XmlError> {
        const EXPECTED: &str = "nothing after the outermost element";
        loop {
            match self.next_token()? {
                XmlToken::End => return Ok(()),
                XmlToken::Text(text) if is_blank(&text) => {}
                _ => return Err(self.unexpected_error(EXPECTED)),
            }
        }
    }

    /// Text up to the end tag.
    fn read_text(&mut self, expected: &'static str) -> Result<String, XmlError> {
        let mut content = String::new();
        loop {
            match self.next_token()? {
                XmlToken::Text(part) => content.push_str(&part),
                XmlToken::Close => return Ok(content),
                XmlToken::Open(_) => return Err(self.unexpected_error(expected)),
                XmlToken::End => return Err(XmlError::Incomplete { expected }),
            }
        }
    }

    /// Parses the content of `<params>`, including the end tag.
    fn parse_params(&mut self) -> Result<Vec<Value>, XmlError> {
        let mut params = Vec::new();
        while let Some(name) = self.next_element("<param> or </params>")? {
            if name != "param" {
                return Err(self.unexpected_error("<param>"));
            }
            self.expect_open("value", "<value>")?;
            params.push(self.parse_value(1)?);
            self.expect_close("</param>")?;
        }
        Ok(params)
    }

    /// Parses the content of `<value>`, including the end tag. `level` is its nesting depth,
    /// starting at 1.
    fn parse_value(&mut self, level: usize) -> Result<Value, XmlError> {
        const EXPECTED: &str = "text, or one typed element, in <value>";
        if level > self.depth_max {
            return Err(XmlError::TooDeep { limit: self.depth_max });
        }
        let mut untyped = String::new();
        loop {
            match self.next_token()? {
                XmlToken::Text(part) => untyped.push_str(&part),
                XmlToken::Close => return Ok(Value::String(untyped)),
                XmlToken::Open(name) if is_blank(&untyped) => {
                    let value = self.parse_typed_element(&name, level)?;
                    self.expect_close("</value>")?;
                    return Ok(value);
                }
                XmlToken::Open(_) => return Err(self.unexpected_error(EXPECTED)),
                XmlToken::End => return Err(XmlError::Incomplete { expected: EXPECTED }),
            }
        }
    }

    /// Parses the content of a type element such as `<int>`, including the end tag.
    fn parse_typed_element(&mut self, name: &str, level: usize) -> Result<Value, XmlError> {
        match name {
            "array" => self.parse_array(level),
            "struct" => self.parse_struct(level),
            "string" => self.read_text("text in <string>").map(Value::String),
            "nil" => self.expect_close("</nil>").map(|()| Value::Null),
            "int" | "i4" | "i8" | "i1" | "i2" => self.parse_integer(),
            "boolean" => self.parse_boolean(),
            "double" | "float" => self.parse_double(),
            "base64" => {
                let text = self.read_text("text in <base64>")?;
                let normal = normal_base64(&text).ok_or_else(|| self.scalar_error("base64"))?;
                Ok(json!({ BASE64_KEY: normal }))
            }
            "dateTime.iso8601" => {
                let text = self.read_text("text in <dateTime.iso8601>")?;
                let time = rfc3339(text.trim());
                time.map(Value::String)
                    .ok_or_else(|| self.scalar_error("an ISO 8601 date and time"))
            }
            _ => Err(self.unexpected_error("an element that names an XML-RPC type")),
        }
    }

    fn parse_integer(&mut self) -> Result<Value, XmlError> {
        let number = self.read_text("text in an integer")?.trim().parse::<i64>();
        number.map(Value::from).map_err(|_| self.scalar_error("an integer of 64 bits"))
    }

    fn parse_boolean(&mut self) -> Result<Value, XmlError> {
        match self.read_text("text in <boolean>")?.trim() {
            "1" | "true" => Ok(Value::Bool(true)),
            "0" | "false" => Ok(Value::Bool(false)),
            _ => Err(self.scalar_error("0 or 1")),
        }
    }

    fn parse_double(&mut self) -> Result<Value, XmlError> {
        let number = self.read_text("text in <double>")?.trim().parse::<f64>().ok();
        let finite = number.and_then(Number::from_f64);
        finite.map(Value::Number).ok_or_else(|| self.scalar_error("a finite number"))
    }

    fn parse_array(&mut self, level: usize) -> Result<Value, XmlError> {
        let mut items = Vec::new();
        self.expect_open("data", "<data>")?;
        while let Some(name) = self.next_element("<value> or </data>")? {
            if name != "value" {
                return Err(self.unexpected_error("<value>"));
            }
            items.push(self.parse_value(level + 1)?);
        }
        self.expect_close("</array>")?;
        Ok(Value::Array(items))
    }

    fn parse_struct(&mut self, level: usize) -> Result<Value, XmlError> {
        let mut members = Map::new();
        while let Some(name) = self.next_element("<member> or </struct>")? {
            if name != "member" {
                return Err(self.unexpected_error("<member>"));
            }
            self.expect_open("name", "<name>")?;
            let key = self.read_text("text in <name>")?;
            self.expect_open("value", "<value>")?;
            let value = self.parse_value(level + 1)?;
            self.expect_close("</member>")?;
            members.insert(key, value);
        }
        Ok(Value::Object(members))
    }
}
