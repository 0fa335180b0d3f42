//! Inputs on which a parser has failed. They are parsed with every seed.

/// Each input, with the name of its parser.
pub fn inputs() -> Vec<(&'static str, Vec<u8>)> {
    vec![
        // The header claims 64 MiB, and no payload follows.
        ("peer stream", b"\x04\0\0\0\x01".to_vec()),
        // Scanning the whole number again for each run of 19 digits takes quadratic time.
        ("JSON request", b"1234567890123456789.".repeat(52_000)),
        ("YAML", nested_anchors().into_bytes()),
        // Counting the quotes before each `//` of a faulty line takes quadratic time.
        ("YAML", format!("]{}", "\"\"a//".repeat(60_000)).into_bytes()),
    ]
}

/// Aliases expand to 44,000 values, which is allowed. But 55 anchors surround them, and a copy for
/// each anchor takes 300 MiB.
fn nested_anchors() -> String {
    let mut text = String::new();
    for (name, item) in [("a", "x"), ("b", "*a"), ("c", "*b"), ("d", "*c")] {
        text += &format!("- &{name} [{}]\n", [item; 10].join(", "));
    }
    format!("{text}- {}*d, *d, *d, *d{}\n", "&e [".repeat(55), "]".repeat(55))
}
