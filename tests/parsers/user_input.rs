//! What people and their clients write: YAML, parameters, paths, `Range` and plug-in manifests.

use super::driver::{Parser, text};
use http::{HeaderValue, StatusCode};
use tiebeam::cli::args::{job_params, time_parsing};
use tiebeam_core::ConfigPath;
use tiebeam_core::bucket_files::check_file_path;
use tiebeam_databases::size_units::parse_size;
use tiebeam_proto::plugin::{PluginManifest, PluginProgramFileProperties};
use tiebeam_proto::yaml;
use tiebeamd_front::byte_range::RangeResponseHead;

const YAML: [&[u8]; 5] = [
    b"base: &base {port: 80, tls: on}\nweb:\n  <<: *base\n  hosts:\n    - a # first\n    - ~\n",
    b"[0x1f, 0o17, 0b11, 010, 1_000, -1.5e+3, 1e5, !!str 7, !!float 2]",
    b"---\nkept: |2\n  one\n  two\nfolded: >-\n  three\nquoted: [\"\\u00e9\\x41\", 'it''s']\n",
    b"{\"a\": [1, 2.5]}",
    b"\xff\xfea\0:\0 \0b\0",
];
/// `|` separates the words.
const PARAMETERS: [&str; 4] = [
    "name:|alice|id:|1001|labels:|{rack:|7,|row:|\"b\\\"\"}|version: 8.10",
    "nodes=[11,|12]|force=yes|reason:|a=b",
    "{path:|app/web,|value:|[1e5]}",
    "name: alice\nid: 7",
];
const TIMES: [&str; 4] = ["2026-03-04T05:06:07Z", "2026-03-04 14:30", "90s", "2w ago"];
const MANIFEST: &str = r#"name: mail
version: 1.10
jobs:
  mail_flush:
    kind: act
    summary: Flush a queue
    run: [flush, -n, "{count}"]
    params:
      - {name: count, type: int, choices: [1, 5], optional: true}
    writes: [/var/mail]
    timeout_s: 30
"#;

pub fn parsers() -> Vec<Parser> {
    vec![
        Parser::new("YAML", read_yaml, &YAML),
        Parser::new("parameters", read_parameters, &PARAMETERS),
        Parser::new("time", |input| time_parsing::parse_time(&text(input)).is_ok(), &TIMES),
        Parser::new("size", |input| parse_size(&text(input)).is_some(), &["50 GiB", "1.5g"]),
        Parser::new("configuration path", read_config_path, &["app/web/0", "/a~1b/~0é"]),
        Parser::new("file path", read_file_path, &["models/v1/a.bin", "models/..a/.é/b.."]),
        Parser::new("Range", read_range, &["bytes=10-99", "bytes=500-", "bytes=-20"]),
        Parser::new("plug-in manifest", read_manifest, &[MANIFEST]),
    ]
}

fn read_yaml(input: &[u8]) -> bool {
    let Ok(text) = tiebeam_proto::text::decode(input) else { return false };
    let Ok(Some(node)) = yaml::read(&text) else { return false };
    let _ = (node.check_numbers(&text), node.check_typed(&text));
    node.to_value().is_ok()
}

fn read_parameters(input: &[u8]) -> bool {
    let words: Vec<String> = text(input).splitn(20, '|').map(str::to_owned).collect();
    let Ok(parameters) = job_params::parse_inline_params(&words) else { return false };
    parameters.into_iter().all(|(name, mut given)| {
        given.keep_scalars_as_strings(&["/rack".to_owned()]);
        given.doubt = None;
        given.into_value(&name).is_ok()
    })
}

fn read_config_path(input: &[u8]) -> bool {
    let Ok(path) = ConfigPath::parse(&text(input)) else { return false };
    let rebuilt = path.segments().fold(ConfigPath::root(), |above, name| above.child(&name));
    assert_eq!(rebuilt, path);
    true
}

fn read_file_path(input: &[u8]) -> bool {
    let path = text(input);
    let is_valid = check_file_path(&path).is_ok();
    if path.starts_with('/') || format!("/{path}/").contains("/../") {
        assert!(!is_valid, "the path leaves its bucket");
    }
    is_valid
}

fn read_range(input: &[u8]) -> bool {
    let Ok(header) = HeaderValue::from_bytes(input) else { return false };
    let statuses = [0, 1, 1_000, u64::MAX].map(|bytes| {
        let head = RangeResponseHead::for_range(Some(&header), bytes);
        assert!(head.range.start <= head.range.end, "{head:?}");
        assert!(head.range.end <= bytes, "{head:?} for a file of {bytes} bytes");
        head.status
    });
    statuses.contains(&StatusCode::PARTIAL_CONTENT)
}

fn read_manifest(input: &[u8]) -> bool {
    let program = PluginProgramFileProperties::new(0o755, b"#!/bin/sh\n");
    let Ok(manifest) = PluginManifest::parse(input, |_| Some(program)) else { return false };
    manifest.warnings();
    true
}
