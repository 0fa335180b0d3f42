//! The XML-RPC codec, which converts calls and responses directly to and from `serde_json::Value`.
//!
//! This module defines the error and fault types and the type mapping, which both directions share.
//! Submodules parse untrusted documents, decode their bytes, and serialize documents. The codec
//! runs on the request path, so it never panics and its errors never echo the input. It knows no
//! methods or jobs, and treats a call as a name with values.
//!
//! | XML | JSON |
//! |---|---|
//! | `nil`, `ex:nil` | `null` |
//! | `boolean` | `true`, `false` |
//! | `int`, `i4`, `i8` (and `i1`, `i2`) | integer of 64 bits, whatever the tag says |
//! | `double`, `float` | a finite float |
//! | `string`, or no type | string, white space kept |
//! | `base64` | `{"base64": "…"}`, the text checked and without white space |
//! | `dateTime.iso8601` | RFC 3339 string in UTC; a time without a zone is UTC |
//! | `array`, `struct` | array, object; of members with the same name the last one counts |
//!
//! Serialization writes integers beyond 32 bits as `i8`, integers beyond signed 64 bits as
//! `string`, objects of the form `{"base64": "…"}` as `base64`, and characters that XML 1.0 forbids
//! as U+FFFD.

mod rpc_parser;
mod rpc_serializer;
mod text_decoding;

#[cfg(test)]
mod tests;

pub use rpc_parser::{parse_call, parse_response};
pub use rpc_serializer::{fault_value, write_call, write_error, write_response};

use crate::{ErrorCode, RpcError};
use serde_json::Value;

/// The only key of a JSON object that represents binary data.
pub const BASE64_KEY: &str = "base64";

/// A method call.
#[derive(Clone, Debug, PartialEq)]
pub struct Call {
    /// The method's name as it was sent.
    pub method: String,
    /// The call's arguments. Empty if there was no `params` element.
    pub params: Vec<Value>,
}

/// An error as XML-RPC carries it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("fault {code}: {message}")]
pub struct Fault {
    /// `faultCode`, which is the number of an [`ErrorCode`] if Tiebeam sent the fault.
    pub code: i64,
    /// `faultString`.
    pub message: String,
}

/// An error from parsing an XML-RPC response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResponseError {
    /// The server answered with a fault.
    #[error("the server answered with a fault")]
    Fault(#[source] Fault),
    /// The response is not a valid XML-RPC document.
    #[error("the answer is no XML-RPC response")]
    Document(#[from] XmlError),
}

/// An error from parsing an XML-RPC document. Positions are byte offsets in the decoded input.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum XmlError {
    /// Bytes that are not in the declared encoding.
    #[error("the XML is not valid UTF-8 at byte {at}")]
    NotUtf8 {
        /// The first wrong byte.
        at: usize,
    },
    /// An encoding other than UTF-8 and ISO-8859-1.
    #[error("the XML is in an encoding other than UTF-8 and ISO-8859-1")]
    Encoding,
    /// The document is not well-formed XML.
    #[error("the XML is malformed near byte {at}")]
    Malformed {
        /// The approximate offset of the error.
        at: usize,
    },
    /// A character that XML 1.0 forbids, written literally or as a character reference.
    #[error("a character before byte {at} is not allowed in XML 1.0")]
    Character {
        /// The end offset of the text or reference that contains the character.
        at: usize,
    },
    /// The document ends within an element.
    #[error("the XML ends too early: expected {expected}")]
    Incomplete {
        /// The expected content.
        expected: &'static str,
    },
    /// The document has a DOCTYPE, which could declare entities.
    #[error("the XML has a DOCTYPE, which is not accepted")]
    Doctype,
    /// A reference to an entity other than the five that XML predefines.
    #[error("the XML names an unknown entity before byte {at}")]
    UnknownEntity {
        /// The end offset of the reference.
        at: usize,
    },
    /// `value` elements are nested deeper than the limit.
    #[error("the XML has values nested deeper than {limit} levels")]
    TooDeep {
        /// The limit.
        limit: usize,
    },
    /// Well-formed XML that is not XML-RPC.
    #[error("expected {expected} before byte {at}")]
    Unexpected {
        /// The expected content.
        expected: &'static str,
        /// The end offset of the unexpected content.
        at: usize,
    },
    /// A scalar whose text does not fit its type.
    #[error("the text before byte {at} is not {expected}")]
    Scalar {
        /// The type, in words.
        expected: &'static str,
        /// The end offset of the scalar.
        at: usize,
    },
}

impl XmlError {
    /// `invalid_request` for well-formed XML that is not a valid call, and `parse_error` for all
    /// other errors.
    pub const fn code(&self) -> ErrorCode {
        match self {
            XmlError::Unexpected { .. } | XmlError::Scalar { .. } => ErrorCode::InvalidRequest,
            XmlError::NotUtf8 { .. }
            | XmlError::Encoding
            | XmlError::Malformed { .. }
            | XmlError::Character { .. }
            | XmlError::Incomplete { .. }
            | XmlError::Doctype
            | XmlError::UnknownEntity { .. }
            | XmlError::TooDeep { .. } => ErrorCode::ParseError,
        }
    }
}

impl From<XmlError> for RpcError {
    fn from(error: XmlError) -> RpcError {
        RpcError::new(error.code(), error.to_string())
    }
}
