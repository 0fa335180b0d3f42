use super::*;
use serde_json::json;

fn value(text: &str) -> Value {
    read(text)
        .unwrap_or_else(|error| panic!("{text}: {error}"))
        .expect("a document")
        .to_value()
        .expect("a value")
}

fn parse_error(text: &str) -> String {
    read(text).and_then(|node| node.expect("a document").to_value()).expect_err(text).to_string()
}

#[test]
fn plain_scalars_resolve_as_in_pyyaml() {
    for (word, means) in [
        ("yes", json!(true)),
        ("Off", json!(false)),
        ("y", json!("y")),
        ("n", json!("n")),
        ("N", json!("N")),
        ("~", Value::Null),
        ("NULL", Value::Null),
        ("nULL", json!("nULL")),
        ("17", json!(17)),
        ("-5", json!(-5)),
        ("+5", json!(5)),
        ("1_000", json!(1000)),
        ("0644", json!(420)),
        ("0o17", json!(15)),
        ("0b101", json!(5)),
        ("0x1F", json!(31)),
        ("-0x1F", json!(-31)),
        ("0x", json!("0x")),
        ("08012", json!("08012")),
        ("0099", json!("0099")),
        ("1234e56", json!("1234e56")),
        ("1e5", json!("1e5")),
        ("1.5e3", json!("1.5e3")),
        ("1.5e+3", json!(1500.0)),
        ("1.10", json!(1.1)),
        ("1.", json!(1.0)),
        (".5", json!(0.5)),
        ("+.5", json!("+.5")),
        ("1.2.3", json!("1.2.3")),
        ("_1", json!("_1")),
        ("12:30", json!("12:30")),
        ("00:1b:21:3c:4d:5e", json!("00:1b:21:3c:4d:5e")),
        ("2026-12-22", json!("2026-12-22")),
        ("=", json!("=")),
        ("-", json!("-")),
        ("Infinity", json!("Infinity")),
        ("9223372036854775807", json!(i64::MAX)),
        ("-9223372036854775808", json!(i64::MIN)),
    ] {
        assert_eq!(plain(word), Ok(means), "{word}");
    }
}

#[test]
fn unsupported_input_is_refused_with_its_position() {
    for (text, position, word) in [
        ("a: 89490200001234567890", "line 1, column 4", "64 bits"),
        ("a:\n  b: 9223372036854775808", "line 2, column 6", "64 bits"),
        ("{\"a\": 18446744073709551616}", "line 1, column 7", "64 bits"),
        ("{\"a\": 1, \"a\": 2}", "line 1, column 15", "second time"),
        ("a: 1\na: 2", "line 2, column 1", "`a`"),
        ("a: .nan", "line 1, column 4", "quotes"),
        ("a: 1.0e+999", "line 1, column 4", "too large"),
        ("a: !vault |\n  x", "line 1", "`!vault`"),
        ("password: !Xk3word", "line 1", "the tag is for another program"),
        ("a: !!set {b}", "line 1", "`!!set`"),
        ("a: !!int x", "line 1", "!!int"),
        ("a: 1\n---\na: 2", "line 2, column 1", "one document"),
        ("null: x", "line 1, column 1", "no name"),
        ("? [a]\n: b", "line 1", "a text"),
        ("a: b: c", "line 1", ""),
        ("{\n  // the port\n  \"port\": 80\n}", "line 2, column 3", "comment"),
        ("{\n  \"port\": 80 // it\n}", "line 2", "comment"),
        ("[1, // one\n2]", "line 1", "comment"),
        ("<<: 5", "line 1", "merges"),
        ("```yaml\na: 1\n```", "line 1", "fence"),
        ("a:\n  b:\u{a0}one\n  c: 1", "line 3", "no-break space"),
        ("a:\n\tb: 1", "line 2", "a tab"),
        ("// exported\n{\"a\": 1}", "line ", "comment"),
    ] {
        let error = parse_error(text);
        assert!(error.starts_with(position) && error.contains(word), "{text}: {error}");
    }
    let laughs: String =
        (1..9).map(|n| format!("a{n}: &a{n} [{}]\n", format!("*a{}, ", n - 1).repeat(9))).collect();
    assert!(parse_error(&format!("a0: &a0 [x]\n{laughs}")).contains("too many"));
    let nested = format!("{}x{}", "[".repeat(100), "]".repeat(100));
    assert!(parse_error(&nested).contains("nested"));
}

#[test]
fn files_are_read_as_other_programs_wrote_them() {
    for (text, means) in [
        ("\u{feff}a: 1\r\nb: x\r\n", json!({"a": 1, "b": "x"})),
        ("a:\nb: ~\nc: ''", json!({"a": null, "b": null, "c": ""})),
        ("on: 1\n8080: x", json!({"on": 1, "8080": "x"})),
        ("a: '#x'\nb: \"\\u00e9\"\nc: x#y # z", json!({"a": "#x", "b": "é", "c": "x#y"})),
        (
            "x: &d {p: 1, q: 2}\ny: {<<: *d, q: 3}",
            json!({"x": {"p": 1, "q": 2}, "y": {"q": 3, "p": 1}}),
        ),
        ("a: !!str 5\nb: ! 12\nc: !!float 1", json!({"a": "5", "b": "12", "c": 1.0})),
        ("%YAML 1.1\n---\na: b\n...\n", json!({"a": "b"})),
        (
            "{\n\t\"a\": 1e5,\n\t\"b\": \"\\ud83d\\ude00\\/\"\n}",
            json!({"a": 100_000.0, "b": "😀/"}),
        ),
        ("[y, //server/share, 08]", json!(["y", "//server/share", "08"])),
        ("{a, b: }", json!({"a": null, "b": null})),
        ("text", json!("text")),
        ("~", Value::Null),
    ] {
        assert_eq!(value(text), means, "{text}");
    }
    assert_eq!(read("# nothing\n\n"), Ok(None));
    assert_eq!(read(""), Ok(None));
}

#[test]
fn a_scalar_preserves_its_source_text() {
    for text in ["[a, 1.10, 0x1F, True, 'no']", "[\"a\", 1.10, 31, true, \"no\"]"] {
        let texts = read(text).unwrap().unwrap().texts().unwrap();
        assert_eq!((&texts[0], &texts[1]), (&json!("a"), &json!("1.10")), "{text}");
    }
    assert_eq!(read("8.10").unwrap().unwrap().typed(), Some("8.10"));
    let long = read("[8949020000123456789012]").unwrap().unwrap();
    assert_eq!(
        long.texts(),
        Some(json!(["8949020000123456789012"])),
        "whoever wants a text gets it"
    );
    let map = read("{PORT: 8080, VERSION: 1.10, DEBUG: yes}").unwrap().unwrap();
    assert_eq!(map.texts(), Some(json!({"PORT": "8080", "VERSION": "1.10", "DEBUG": "yes"})));
    assert_eq!(read("[[1]]").unwrap().unwrap().texts(), None);
}

#[test]
fn deserializing_preserves_source_text_and_reports_error_positions() {
    #[derive(Debug, PartialEq, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Site {
        name: String,
        port: u16,
        mode: Option<Mode>,
    }
    #[derive(Debug, PartialEq, serde::Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum Mode {
        Off,
    }
    let site = Site { name: "1.10".into(), port: 80, mode: Some(Mode::Off) };
    assert_eq!(from_str("name: 1.10\nport: 80\nmode: off"), Ok(site));
    for (text, position) in [
        ("name: x\nport: many", (2, 7)),
        ("name: x\nport: 80\nprt: 1", (3, 1)),
        ("name: x\nport: 80\nmode: on", (3, 7)),
        ("name: x", (1, 1)),
    ] {
        let error = from_str::<Site>(text).expect_err(text);
        assert_eq!((error.line, error.column), position, "{error}");
    }
    assert_eq!(from_str::<Option<Site>>("# nothing"), Ok(None));
}

#[test]
fn json_errors_have_positions_and_nesting_is_limited() {
    let error = read("{\"é\": [1,\n  2], \"b\": {\"c\": 1, \"c\": 2}}").unwrap_err();
    assert_eq!((error.line, error.column), (2, 26));
    let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
    assert!(read(&deep).unwrap_err().reason.contains("nested deeper"));
}

#[test]
fn aliases_cannot_nest_deeper_than_brackets() {
    let wrapped = |inner: &str| format!("{}{inner}{}", "[".repeat(40), "]".repeat(40));
    let text = format!("a: &a {}\nb: {}\n", wrapped("1"), wrapped("*a"));
    assert!(parse_error(&text).contains("nested deeper"));
}
