//! The job file format: a record as human-readable YAML.
//!
//! The record that [`parse`] returns for the output of [`render`] has the same canonical form, and
//! therefore the same hash, as the original. A record renders identically on every node. The YAML
//! itself is not hashed. This module does no I/O. The daemon writes the files, and offline
//! verification reads them.

pub mod bounds;
mod yaml_emitter;

use crate::record::ChainLink;
use serde_json::{Map, Number, Value};
use yaml_emitter::{COLUMNS, JobYamlEmitter};

/// The top-level keys whose values are always written in block style, however short they are.
const SECTIONS: [&str; 7] =
    ["parameters", "request", "scheduling", "stages", "commands", "result", "change"];

/// The contents of a job file.
#[derive(Clone, Debug, PartialEq)]
pub struct JobFile {
    /// The job's record in the form that the hash chain covers, that is, without the file's `chain`
    /// and `addenda` keys.
    pub record: Value,
    /// Facts that were added after the job's record was final. Each addendum is a separate record
    /// in the hash chain.
    pub addenda: Vec<Value>,
    /// The record's chain link. It is absent if the job is not archived yet.
    pub link: Option<ChainLink>,
}

/// An error from parsing a job file.
#[derive(Debug, thiserror::Error)]
pub enum JobFileError {
    /// The file is not valid YAML, or has a duplicate key.
    #[error("the file is not YAML that a job file may hold")]
    Yaml(#[source] serde_yaml::Error),
    /// The file uses a YAML feature that JSON lacks.
    #[error("the file holds {0}, which a record cannot hold")]
    Foreign(&'static str),
    /// The document, its `chain` or its `addenda` has the wrong structure.
    #[error("the file's `{0}` has not the form that it must have")]
    Shape(&'static str),
}

/// The section of a record that is being written as YAML. The section determines the order of keys,
/// and whether timestamps may be written without quotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JobRecordYamlSection {
    Top,
    Request,
    Tls,
    Scheduling,
    Stages,
    Commands,
    Result,
    Change,
    Nodes,
    Chain,
    Addenda,
    /// Data that comes from the user or the configuration. Its keys are written in byte order, and
    /// strings that look like timestamps are quoted.
    Foreign,
}

impl JobRecordYamlSection {
    fn section_for_key(self, key: &str) -> JobRecordYamlSection {
        match (self, key) {
            (JobRecordYamlSection::Top, "request") => JobRecordYamlSection::Request,
            (JobRecordYamlSection::Top, "scheduling") => JobRecordYamlSection::Scheduling,
            (JobRecordYamlSection::Top, "stages") => JobRecordYamlSection::Stages,
            (JobRecordYamlSection::Top, "commands")
            | (JobRecordYamlSection::Addenda, "command") => JobRecordYamlSection::Commands,
            (JobRecordYamlSection::Top, "result") => JobRecordYamlSection::Result,
            (JobRecordYamlSection::Top, "change") => JobRecordYamlSection::Change,
            (JobRecordYamlSection::Top, "nodes") => JobRecordYamlSection::Nodes,
            (JobRecordYamlSection::Top, "parameters")
            | (JobRecordYamlSection::Request, "headers")
            | (JobRecordYamlSection::Result, _)
            | (JobRecordYamlSection::Change, "old" | "value")
            | (JobRecordYamlSection::Foreign, _) => JobRecordYamlSection::Foreign,
            (JobRecordYamlSection::Request, "tls") => JobRecordYamlSection::Tls,
            (part, _) => part,
        }
    }

    /// The keys that are written first, in this order. All other keys follow in byte order.
    const fn key_order(self) -> &'static [&'static str] {
        match self {
            JobRecordYamlSection::Top => &[
                "format",
                "job",
                "audit",
                "name",
                "kind",
                "outcome",
                "user",
                "reason",
                "mode",
                "parameters",
                "request",
                "scheduling",
                "stages",
                "commands",
                "result",
                "change",
                "nodes",
            ],
            JobRecordYamlSection::Request => {
                &["protocol", "path", "peer", "tls", "user_agent", "headers", "request_id", "bytes"]
            }
            JobRecordYamlSection::Tls => &["version", "cipher", "client_certificate"],
            JobRecordYamlSection::Scheduling => {
                &["master", "term", "locks", "base_revision", "waited_us"]
            }
            JobRecordYamlSection::Stages => {
                &["submitted", "scheduled", "executed", "finished", "committed"]
            }
            JobRecordYamlSection::Commands => {
                &["name", "node", "started", "ended", "result", "status", "evidence", "output"]
            }
            JobRecordYamlSection::Result => &["result_code", "result_desc", "result_revision"],
            JobRecordYamlSection::Change => &["op", "path", "old", "value"],
            JobRecordYamlSection::Nodes => &["applied", "pending"],
            JobRecordYamlSection::Chain => &["index", "previous", "this"],
            JobRecordYamlSection::Addenda => &["format", "addendum", "time", "command", "note"],
            JobRecordYamlSection::Foreign => &[],
        }
    }

    fn sorted_entries(self, map: &Map<String, Value>) -> Vec<(&str, &Value)> {
        let rank = |key: &str| self.key_order().iter().position(|known| *known == key);
        let mut pairs: Vec<_> = map.iter().map(|(key, value)| (key.as_str(), value)).collect();
        pairs.sort_by_cached_key(|(key, _)| (rank(key).unwrap_or(usize::MAX), *key));
        pairs
    }
}

/// Renders a record, which must be a JSON object. `format` comes first, then the other fields in a
/// fixed order, then any `addenda`, and finally `chain` if `link` is given.
pub fn render(record: &Value, addenda: &[Value], link: Option<&ChainLink>) -> String {
    let mut emitter = JobYamlEmitter { out: String::with_capacity(4096), columns: COLUMNS };
    if let Value::Object(map) = record {
        for (key, value) in JobRecordYamlSection::Top.sorted_entries(map) {
            emitter.write_key_value(
                0,
                key,
                value,
                (JobRecordYamlSection::Top.section_for_key(key), SECTIONS.contains(&key)),
            );
        }
    }
    if !addenda.is_empty() {
        emitter.write_key_value(
            0,
            "addenda",
            &Value::Array(addenda.to_vec()),
            (JobRecordYamlSection::Addenda, true),
        );
    }
    if let Some(link) = link {
        emitter.out.push_str("chain: ");
        emitter.write_flow_style(&chain_link_json(link), JobRecordYamlSection::Chain, usize::MAX);
        emitter.out.push('\n');
    }
    emitter.out
}

/// Renders any value as block-style YAML. Strings such as `no`, `0644` and `1_000` are quoted, so
/// that both YAML 1.1 and 1.2 parsers read them as strings.
pub fn yaml(value: &Value) -> String {
    let mut emitter = JobYamlEmitter::default();
    emitter.write_document(value);
    emitter.out
}

fn chain_link_json(link: &ChainLink) -> Value {
    serde_json::json!({"index": link.index, "previous": link.previous, "this": link.this})
}

/// Parses a job file. Duplicate keys, YAML tags and non-string keys are rejected. With them, a
/// forged file could show one value to a person who reads it, while the hash is verified over
/// another value.
///
/// # Errors
/// [`JobFileError`] if the input is not a valid job file.
pub fn parse(text: &str) -> Result<JobFile, JobFileError> {
    let yaml: serde_yaml::Value = serde_yaml::from_str(text).map_err(JobFileError::Yaml)?;
    let Value::Object(mut record) = yaml_to_json(yaml)? else {
        return Err(JobFileError::Shape("document"));
    };
    let link = match record.remove("chain") {
        None => None,
        Some(chain) => {
            Some(serde_json::from_value(chain).map_err(|_| JobFileError::Shape("chain"))?)
        }
    };
    let addenda = match record.remove("addenda") {
        None => Vec::new(),
        Some(Value::Array(list)) => list,
        Some(_) => return Err(JobFileError::Shape("addenda")),
    };
    Ok(JobFile { record: Value::Object(record), addenda, link })
}

fn yaml_to_json(yaml: serde_yaml::Value) -> Result<Value, JobFileError> {
    Ok(match yaml {
        serde_yaml::Value::Null => Value::Null,
        serde_yaml::Value::Bool(flag) => Value::Bool(flag),
        serde_yaml::Value::Number(number) => Value::Number(to_json_number(&number)?),
        serde_yaml::Value::String(text) => Value::String(text),
        serde_yaml::Value::Sequence(items) => {
            Value::Array(items.into_iter().map(yaml_to_json).collect::<Result<_, _>>()?)
        }
        serde_yaml::Value::Mapping(map) => {
            let mut object = Map::new();
            for (key, value) in map {
                let serde_yaml::Value::String(key) = key else {
                    return Err(JobFileError::Foreign("a key that is no string"));
                };
                object.insert(key, yaml_to_json(value)?);
            }
            Value::Object(object)
        }
        serde_yaml::Value::Tagged(_) => return Err(JobFileError::Foreign("a tag")),
    })
}

fn to_json_number(number: &serde_yaml::Number) -> Result<Number, JobFileError> {
    let integer = number.as_u64().map(Number::from).or_else(|| number.as_i64().map(Number::from));
    integer
        .or_else(|| number.as_f64().and_then(Number::from_f64))
        .ok_or(JobFileError::Foreign("a number that is not finite"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{canonical, chain};
    use proptest::prelude::*;
    use serde_json::json;

    fn round_trip(record: &Value) -> String {
        let text = render(record, &[], None);
        let back = parse(&text).unwrap_or_else(|error| panic!("{error:?}\n{text}"));
        let sent = canonical::to_vec(record);
        let got = canonical::to_vec(&back.record);
        assert_eq!(String::from_utf8_lossy(&sent), String::from_utf8_lossy(&got), "{text}");
        text
    }

    #[test]
    fn key_order_and_style_match_the_format() {
        let record = json!({
            "result": {"result_revision": 18, "result_code": 0}, "outcome": "ok",
            "change": [{"path": "users/alice", "op": "add", "value": {"id": 1001}}],
            "commands": [{"node": 11, "name": "run", "output": "one\n  two\n", "result": "ok"}],
            "job": "11.42", "kind": "modify", "name": "user_create", "format": 1,
            "nodes": {"pending": [], "applied": [11, 12]}, "user": "admin",
            "parameters": {"password": {"secret": "withheld"}, "at": "2026-11-20T04:05:06.123456Z"},
            "scheduling": {"term": 7, "locks": ["write users/alice"], "master": 11},
            "stages": {"submitted": "2026-11-20T04:05:06.123456Z"},
        });
        let mut head = chain::Head::EMPTY;
        let link = head.extend(&canonical::to_vec(&record));
        let addendum = json!({"format": 1, "addendum": "11.42", "note": "it ended after all"});
        let expected = format!(
            "format: 1\njob: \"11.42\"\nname: user_create\nkind: modify\noutcome: ok\nuser: admin\n\
             parameters:\n  at: \"2026-11-20T04:05:06.123456Z\"\n  password: {{secret: withheld}}\n\
             scheduling:\n  master: 11\n  term: 7\n  locks: [\"write users/alice\"]\n\
             stages:\n  submitted: 2026-11-20T04:05:06.123456Z\n\
             commands:\n- name: run\n  node: 11\n  result: ok\n  output: |\n    one\n      two\n\
             result:\n  result_code: 0\n  result_revision: 18\n\
             change:\n- {{op: add, path: users/alice, value: {{id: 1001}}}}\n\
             nodes: {{applied: [11, 12], pending: []}}\n\
             addenda:\n- format: 1\n  addendum: \"11.42\"\n  note: it ended after all\n\
             chain: {{index: 1, previous: \"{}\", this: \"{}\"}}\n",
            link.previous, link.this
        );
        let text = render(&record, std::slice::from_ref(&addendum), Some(&link));
        assert_eq!(text, expected);
        let file = parse(&text).unwrap();
        assert_eq!((file.record, file.addenda, file.link), (record, vec![addendum], Some(link)));
    }

    const NASTY: &[&str] = &[
        "",
        " ",
        "~",
        "null",
        "No",
        "y",
        "1_000",
        "0x1f",
        "1e5",
        ".nan",
        "-",
        "- a",
        "? a",
        "a: b",
        "a #b",
        "#",
        "&a",
        "*a",
        "!a",
        "|",
        ">",
        "%",
        "@",
        "`",
        "'",
        "\"",
        "\\",
        "{",
        "[a]",
        "a,b",
        "---",
        "...",
        "\t",
        "a\tb",
        "a\n",
        "a\n\n",
        "\n",
        "\na",
        " a\nb",
        "a\n b",
        "a\n ",
        "a\n \n",
        "a \nb",
        "a\r\nb",
        "\u{85}",
        "a\u{2028}b\n",
        "\u{feff}",
        "\u{0}",
        "\u{7f}",
        "\u{9f}",
        "\u{fffe}",
        "\u{ffff}",
        "\u{10ffff}",
        "é",
        "日本",
        "🦀\n🦀",
        "<<",
        "=",
        "1:30",
        "2026-11-20",
        "2026-11-20T04:05:06.123456Z",
        "a\n---\nb",
        "a\n\tb",
        "0o7",
        "+1",
        "Infinity",
    ];

    #[test]
    fn tricky_strings_round_trip() {
        for &text in NASTY {
            round_trip(&json!({
                text: text, "l": [text, [text, [text]], {text: text}], "m": {"x": {text: [text]}},
                "parameters": {text: text, "long": [text, "x".repeat(120)]}, "reason": text,
                "commands": [{"output": text, "name": text}],
            }));
        }
        let long = "k".repeat(3000);
        round_trip(&json!({&long: {"a": {&long: [1, "a\nb"]}}, "l": [{&long: "a\nb", "b": 1}]}));
    }

    #[test]
    fn ambiguous_yaml_is_rejected() {
        for text in ["user: a\nuser: b\n", "a: !t 1\n", "1: a\n", "a: .nan\n", "- 1\n", "a: [", ""]
        {
            assert!(parse(text).is_err(), "{text:?}");
        }
        assert!(matches!(parse("a: 1\nchain: 2\n"), Err(JobFileError::Shape("chain"))));
    }

    #[test]
    fn a_value_is_written_over_lines_and_with_few_quotes() {
        let value = json!({
            "app": {"c": {"country": "no", "mode": "0644", "list": [1, {"a": [], "b": "x, y"}]}},
            "11": "a text: quoted", "text": "one (two), three", "at": "2026-11-20", "m": "a\nb\n",
        });
        let expected = "\"11\": \"a text: quoted\"\n\
            app:\n  c:\n    country: \"no\"\n    list:\n    - 1\n    - a: []\n      b: x, y\n    \
            mode: \"0644\"\nat: \"2026-11-20\"\nm: |\n  a\n  b\ntext: one (two), three\n";
        assert_eq!(yaml(&value), expected);
        for (value, text) in [
            (json!({}), "{}\n"),
            (json!([]), "[]\n"),
            (json!(null), "null\n"),
            (json!("a\nb"), "|-\n  a\n  b\n"),
            (json!([[1, 2], "on"]), "- - 1\n  - 2\n- \"on\"\n"),
        ] {
            assert_eq!(yaml(&value), text);
        }
    }

    fn any_value() -> impl Strategy<Value = Value> {
        let text = prop_oneof![
            "[ -~]{0,12}",
            "\\PC{0,8}",
            "[a-c \n\t:#-]{0,12}",
            proptest::collection::vec(any::<char>(), 0..6).prop_map(String::from_iter),
        ];
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<u64>().prop_map(Value::from),
            any::<f64>().prop_map(Value::from),
            (-30i32..30, -9i64..9).prop_map(|(e, m)| Value::from(m as f64 * 10f64.powi(e))),
            text.clone().prop_map(Value::from),
        ];
        leaf.prop_recursive(5, 60, 6, move |inner| {
            prop_oneof![
                proptest::collection::vec(inner.clone(), 0..6).prop_map(Value::from),
                proptest::collection::btree_map(text.clone(), inner, 0..6)
                    .prop_map(|map| Value::Object(map.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, ..tiebeam_testkit::proptest_config(1) })]
        #[test]
        fn any_record_has_the_same_hash_after_its_file(value in any_value(), part in 0usize..8) {
            let keys =
                ["parameters", "result", "request", "commands", "change", "reason", "x", "nodes"];
            let key = keys[part];
            let record = json!({"format": 1, "job": "11.1", key: value});
            // The renderer starts from the canonical bytes, which the chain hashes.
            let sealed = canonical::to_vec(&record);
            round_trip(&serde_json::from_slice(&sealed).unwrap());
            let text = yaml(&record);
            let back = parse(&text).unwrap_or_else(|error| panic!("{error:?}\n{text}"));
            prop_assert_eq!(canonical::to_vec(&back.record), sealed, "{}", text);
        }
    }
}
