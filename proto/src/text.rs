//! Decodes the text files that people save.

use encoding_rs::{DecoderResult, Encoding, UTF_8};

/// The place of the first bytes that are no character. Both numbers count from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {}", DecodeError::REASON)]
pub struct DecodeError {
    /// The line.
    pub line: usize,
    /// The character in that line.
    pub column: usize,
}

impl DecodeError {
    pub(crate) const REASON: &str = "a character that is no UTF-8: save the file as UTF-8";
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, as Windows programs write it. The mark is
/// removed.
///
/// # Errors
/// The file is in neither encoding.
pub fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    let (encoding, mark) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let bytes = &bytes[mark..];
    let mut decoder = encoding.new_decoder_without_bom_handling();
    let capacity = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
    let mut text = String::with_capacity(capacity.unwrap_or_default());
    let (result, _) = decoder.decode_to_string_without_replacement(bytes, &mut text, true);
    if result == DecoderResult::InputEmpty {
        return Ok(text);
    }
    let last_line = text.rsplit('\n').next().unwrap_or_default();
    Err(DecodeError { line: text.split('\n').count(), column: last_line.chars().count() + 1 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_names_the_encoding_and_is_removed() {
        let units = || "\u{feff}a: ü𝄞".encode_utf16();
        for bytes in [
            Vec::from_iter(units().flat_map(u16::to_le_bytes)),
            Vec::from_iter(units().flat_map(u16::to_be_bytes)),
            "\u{feff}a: ü𝄞".into(),
            "a: ü𝄞".into(),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok("a: ü𝄞"), "{bytes:?}");
        }
    }

    #[test]
    fn an_error_names_its_place() {
        for (bytes, line, column) in [
            (&b"a: x\nb: gr\xfc\xdfe"[..], 2, 6),
            (b"\xef\xbb\xbf\xfc", 1, 1),
            (b"\xff\xfea\0b", 1, 2),
        ] {
            assert_eq!(decode(bytes), Err(DecodeError { line, column }), "{bytes:?}");
        }
    }
}
