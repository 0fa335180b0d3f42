//! The `Range` header of a download (RFC 9110, section 14).

use http::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, StatusCode};
use std::ops::Range;

/// The head of a download's response, and the bytes to send after it.
#[derive(Debug)]
pub struct RangeResponseHead {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub range: Range<u64>,
}

/// Parses a single range. Other forms are ignored, as HTTP allows.
fn parse_range(header: &HeaderValue, bytes: u64) -> Option<Range<u64>> {
    Some(match header.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')? {
        ("", last) => bytes.saturating_sub(last.parse().ok()?)..bytes,
        (first, "") => first.parse().ok()?..bytes,
        (first, last) => {
            first.parse().ok()?..last.parse::<u64>().ok()?.saturating_add(1).min(bytes)
        }
    })
}

impl RangeResponseHead {
    /// Builds the status and headers of a response to a download. `wanted` is the request's `Range`
    /// header, and `bytes` is the file's size.
    pub fn for_range(wanted: Option<&HeaderValue>, bytes: u64) -> RangeResponseHead {
        let wanted = wanted.and_then(|header| parse_range(header, bytes));
        let content_range = wanted.as_ref().map(|range| match range.is_empty() {
            true => format!("bytes */{bytes}"),
            false => format!("bytes {}-{}/{bytes}", range.start, range.end - 1),
        });
        let (status, range) = match wanted {
            None => (StatusCode::OK, 0..bytes),
            Some(range) if range.is_empty() => (StatusCode::RANGE_NOT_SATISFIABLE, 0..0),
            Some(range) => (StatusCode::PARTIAL_CONTENT, range),
        };
        let mut headers = HeaderMap::new();
        if let Some(value) = content_range.and_then(|text| HeaderValue::try_from(text).ok()) {
            headers.insert(CONTENT_RANGE, value);
        }
        headers.insert(CONTENT_LENGTH, HeaderValue::from(range.end - range.start));
        headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        RangeResponseHead { status, headers, range }
    }
}
