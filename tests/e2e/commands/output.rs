//! Tests that a command's output is returned unchanged and its inputs arrive as intended.

use super::{script, sh, start};
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use tiebeam_tests::TestNode;
use tiebeam_tests::disk_use::disk_temp_dir;

/// Fetches a command's complete output in chunks.
fn fetch_output(node: &TestNode, job: &Value) -> Vec<u8> {
    use base64::Engine;
    let mut all = Vec::new();
    let mut from = json!(0);
    while !from.is_null() {
        let part = node.call(&node.admin(), "job_output", json!([job, "run-n11", from]));
        let part = part.expect("it is kept");
        let piece = part["piece"][tiebeam_proto::xml::BASE64_KEY].as_str().expect("bytes");
        all.extend(base64::engine::general_purpose::STANDARD.decode(piece).expect("Base64"));
        from = part["next"].clone();
    }
    all
}

#[test]
fn binary_output_is_preserved() {
    let node = start();
    let long = [b"\xff".repeat(3 << 20), b"end".to_vec()].concat();
    for (printf, expected) in [
        ("printf 'Gr\\374\\337e\\n'", b"Gr\xfc\xdfe\n".to_vec()),
        ("printf '\\000\\001\\377'", b"\x00\x01\xff".to_vec()),
        ("printf 'plain'", b"plain".to_vec()),
        ("head -c 3145728 /dev/zero | tr '\\000' '\\377'; printf end", long),
    ] {
        let mut params = script(printf);
        params["output_bytes_max"] = json!(8 << 20);
        let (result, _) = sh(&node, params);
        assert!(fetch_output(&node, &result["result_jobid"]) == expected, "{printf}: {result}");
    }
}

#[test]
fn non_string_env_values_and_multiline_arguments_are_passed() {
    let node = start();
    let params = json!({
        "argv": ["/bin/sh", "-c", "printf '%s|' \"$1\" $PORT $DEBUG $MODE", "sh", "two\nlines\t!"],
        "env": {"PORT": 8563, "DEBUG": true, "MODE": "fast-mode"},
        "env_public": ["MODE"],
    });
    assert_eq!(sh(&node, params).1["output"], "two\nlines\t!|8563|true|fast-mode|");
}

#[test]
fn crlf_scripts_and_missing_interpreters_get_distinct_errors() {
    use tiebeam_tests::Options;
    let folder = disk_temp_dir().join(format!("tiebeam-scripts-{}", std::process::id()));
    std::fs::create_dir_all(&folder).expect("a new folder");
    let names = ["dos", "python", "nowhere", "good"];
    let allowed: Vec<_> =
        names.iter().map(|name| folder.join(name).display().to_string()).collect();
    let options = Options::default()
        .set("exec.enabled", "true")
        .set("exec.allow", &allowed.join(","))
        .set("exec.users", &super::command_user());
    let node = TestNode::start(options);
    for (name, text, word) in [
        ("dos", "#!/bin/sh\r\necho hi\r\n", "Unix line ends"),
        ("python", "#!/usr/bin/python3\r\nprint()\r\n", "Unix line ends"),
        ("nowhere", "#!/no/python9\nprint()\n", "/no/python9"),
        ("good", "#!/bin/sh\necho hi\n", ""),
    ] {
        let path = folder.join(name);
        std::fs::write(&path, text).expect("it is writable");
        for path in [&folder, &path] {
            std::fs::set_permissions(path, PermissionsExt::from_mode(0o755)).expect("it is ours");
        }
        let (result, of_node) = sh(&node, json!({"argv": [path]}));
        let message = result["result_desc"].as_str().unwrap_or_default();
        assert_eq!(of_node["output"], if word.is_empty() { "hi\n" } else { "" }, "{result}");
        assert!(message.contains(word), "{name}: {result}");
    }
    std::fs::remove_dir_all(&folder).expect("the test's own folder");
}
