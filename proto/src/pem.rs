//! PEM files as people have them, made fit for the parser.
//!
//! Windows' programs put a byte order mark in front of the first certificate, or write UTF-16;
//! `cat` joins two files of which the first has no line end. The parser passes over such a
//! certificate silently; OpenSSL reads it, so other clients do.

/// The text of a PEM file with every `-----BEGIN` at the start of a line.
pub fn text(bytes: &[u8]) -> String {
    // Only what stands between the marks counts; around it there may be anything.
    let text = crate::yaml::decode(bytes);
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
