//! Normalizes real-world PEM files for the parser.
//!
//! Windows programs put a byte order mark before the first certificate, or write UTF-16. `cat` may
//! join two files of which the first has no final newline. The parser silently skips such a
//! certificate, whereas OpenSSL and the clients based on it accept it.

/// The text of a PEM file with every `-----BEGIN` at the start of a line.
pub fn text(bytes: &[u8]) -> String {
    // Fall back to lossy decoding if the file is neither UTF-8 nor UTF-16. That cannot damage a
    // valid certificate or key, because the data between the BEGIN and END lines is ASCII.
    let text = crate::text::decode(bytes);
    let text = text.unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned());
    text.replace('\u{feff}', "").replace("----------BEGIN ", "-----\n-----BEGIN ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_certificate_begins_a_line() {
        let one = "-----BEGIN X-----\nAA==\n-----END X-----";
        let joined = format!("\u{feff}{one}{one}\n\u{feff}{one}\r\n");
        let read = text(joined.as_bytes());
        assert_eq!(read, format!("{one}\n{one}\n{one}\r\n"));
        let wide: Vec<u8> =
            format!("\u{feff}{one}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(text(&wide), one);
        assert_eq!(
            text(b"subject=Gr\xfc\xdfe\n-----BEGIN X-----"),
            "subject=Gr\u{fffd}\u{fffd}e\n-----BEGIN X-----"
        );
    }
}
