//! Input that nests deeply, or that stands for far more than its size.
//! `tests/system/limits/test_nesting.py` has the parsers that only a running node reaches.

use super::driver::{file, run_in_children};
use protobuf::Message;
use std::fmt::Debug;
use tiebeam::cli::args::job_params::parse_inline_params;
use tiebeam::cli::import::{Format, read as read_settings};
use tiebeam_core::ConfigPath;
use tiebeam_devices::firmware::image::matches_any_pattern;
use tiebeam_devices::firmware::image_description_parser::parse_image_descriptions;
use tiebeam_devices::site_program::SiteProgramOutputFormat;
use tiebeam_inventory::{hostlist, parse_inventory};
use tiebeam_proto::limits::NESTING_MAX;
use tiebeam_proto::plugin::PluginManifest;
use tiebeam_proto::{jobfile, json, xml, yaml};

/// A recursion with frames of 70 bytes overflows the stack at this depth.
const DEEP: usize = 30_000;
const PARSED: &str = "Ok(())";
const TOO_DEEP: &str = "nested deeper";
const NO_ROOM: &str = "no room";

/// A name, the call of a parser, and a part of the outcome that it must have.
type Case = (&'static str, fn() -> String, &'static str);

const DOCUMENTS: &[Case] = &[
    ("JSON request", || outcome(json::parse(lists(DEEP).as_bytes(), NESTING_MAX)), "TooDeep"),
    ("JSON file", || outcome(yaml::read_json(&lists(DEEP))), TOO_DEEP),
    ("JSON of a site's program", || read_program_output(&lists(DEEP)), "no JSON"),
    ("YAML at the limit", || read_yaml(&nest("- ", "x", "", NESTING_MAX - 1)), PARSED),
    ("YAML blocks", || read_yaml(&nest("- ", "x", "", DEEP)), TOO_DEEP),
    ("YAML brackets", || read_yaml(&nest("[", "x", "]", DEEP)), "recursion limit"),
    ("YAML alias chain", || read_yaml(&aliases("[*a{last}]")), TOO_DEEP),
    ("YAML alias doubling", || read_yaml(&aliases("[*a{last}, *a{last}]")), "too many values"),
    ("YAML merge doubling", || read_yaml(&aliases("{<<: [*a{last}, *a{last}]}")), PARSED),
    ("YAML alias cycle", || read_yaml("&a [*a]"), "within itself"),
    ("TOML lists", || read_toml(&format!("a = {}", lists(DEEP))), "recursion"),
    ("TOML dotted key", || read_toml(&nest("a.", "a = 1", "", DEEP)), "recursion"),
    ("key of an export", || read_consul_key(&nest("a/", "a", "", DEEP)), "nested too deeply"),
    ("job file", || outcome(jobfile::parse(&nest("- ", "x", "", DEEP))), "recursion limit"),
    ("parameters", || outcome(parse_inline_params(&[nest("{\"a\":", "1", "}", DEEP)])), TOO_DEEP),
    ("manifest", || outcome(PluginManifest::parse(lists(DEEP).as_bytes(), |_| None)), TOO_DEEP),
    ("image description", || outcome(parse_image_descriptions(lists(DEEP).as_bytes())), TOO_DEEP),
    ("XML-RPC call at the limit", || read_call(NESTING_MAX - 1), PARSED),
    ("XML-RPC call", || read_call(DEEP), "TooDeep"),
    ("XML-RPC response", || read_response(DEEP), "TooDeep"),
    ("Dell catalog at the limit", || read_catalog(32), PARSED),
    ("Dell catalog", || read_catalog(DEEP), "nested too deep"),
    ("configuration path", || outcome(ConfigPath::parse(&nest("a/", "a", "", DEEP))), "TooLong"),
    ("raft message", || read_protobuf_groups(DEEP), "WireError"),
    ("glob", || match_stars(DEEP), "false"),
];

const INVENTORIES: &[Case] = &[
    ("host list brackets", || outcome(hostlist::expand(&lists(DEEP))), "rising numbers"),
    ("host list doubling", || outcome(hostlist::expand(&"[0-1]".repeat(DEEP))), "names at most"),
    ("genders doubling", || import("genders", &nest("n[0-1]", " a", "", 64)), "names at most"),
    ("device fields", || import("yaml", &nest("{\"a\":", "1", "}", DEEP)), TOO_DEEP),
    ("Ansible range doubling", || ansible(&"nnnnnnnn[0:1]".repeat(64)), NO_ROOM),
    ("Ansible chain", || ansible_groups("[g{this}:children]\ng{last}\n", 5_000), "itself"),
    ("Ansible diamonds", || ansible_groups(ANSIBLE_DIAMOND, 30), PARSED),
    ("ClusterShell chain", || clustershell("g{last}: @g{this}\n", 10_000), "itself"),
    ("ClusterShell doubling", || clustershell("g{last}: @g{this},@g{this}\n", 32), PARSED),
    ("Slurm chain", || slurm("NodeSet=g{this} Nodes=g{last}\n", 1_000), PARSED),
    ("Slurm doubling", || slurm("NodeSet=g{this} Nodes=g{last},g{last}\n", 64), PARSED),
    // A set with an invalid name is left out, but others may still refer to it.
    ("Slurm skipped sets", || slurm("NodeSet=+{this} Nodes=n,+{last},+{last}\n", 64), PARSED),
];
const ANSIBLE_DIAMOND: &str =
    "[g{this}:children]\ng{last}\nh{last}\n[h{this}:children]\ng{last}\nh{last}\n";

/// A copy of the long word for each host or partition would take a gigabyte.
const COPIES: &[Case] = &[
    ("genders label", || import_long("genders", "n[1-9999] note={long}"), NO_ROOM),
    ("Ansible variable", || import_long("ansible", "[g]\nn[1:9999] ansible_user={long}"), NO_ROOM),
    (
        "Ansible group name",
        || import_long("ansible", r#"{"{long}": {"hosts": ["n[1:9999]"]}}"#),
        NO_ROOM,
    ),
    (
        "Ansible group variable",
        || import_long("ansible", "[g]\nn[1:9999]\n[g:vars]\nansible_user={long}"),
        NO_ROOM,
    ),
    ("CSV cell", || import_long("csv", "name,profile\nn[1-9999],{long}"), NO_ROOM),
    (
        "Slurm defaults",
        || {
            let start = "NodeName=n\nPartitionName=DEFAULT AllowGroups={long}\n";
            import_long("slurm", &chain(start, "PartitionName=p{this}\n", 9_999))
        },
        PARSED,
    ),
    (
        "Slurm empty features",
        || import("slurm", &format!("NodeName=n[1-999] Features={}", ",".repeat(DEEP))),
        PARSED,
    ),
];

#[test]
fn depth_and_expansion_are_bounded() {
    let cases = [DOCUMENTS, INVENTORIES, COPIES].concat();
    let names = Vec::from_iter(cases.iter().map(|case| case.0));
    let test = "parsers::nesting::depth_and_expansion_are_bounded";
    let failures = run_in_children(test, &names, |at, _| {
        let (_, parse, expected) = cases[at];
        let found = parse();
        assert!(found.contains(expected), "{expected:?} is missing in: {found:.300}");
    });
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

fn outcome<T, E: Debug>(result: Result<T, E>) -> String {
    format!("{:?}", result.map(drop))
}

fn nest(open: &str, inner: &str, close: &str, depth: usize) -> String {
    open.repeat(depth) + inner + &close.repeat(depth)
}

fn lists(depth: usize) -> String {
    nest("[", "1", "]", depth)
}

/// Repeats `link` after `start`. `{this}` counts from 1, and `{last}` from 0.
fn chain(start: &str, link: &str, length: usize) -> String {
    (0..length).fold(start.to_owned(), |text, last| {
        text + &link.replace("{last}", &last.to_string()).replace("{this}", &(last + 1).to_string())
    })
}

fn aliases(value: &str) -> String {
    chain("- &a0 {k: x}\n", &format!("- &a{{this}} {value}\n"), 100)
}

fn read_yaml(text: &str) -> String {
    outcome(yaml::read(text).and_then(|node| node.unwrap().to_value()))
}

fn read_toml(text: &str) -> String {
    outcome(read_settings(Format::Toml, text.as_bytes()))
}

fn read_consul_key(key: &str) -> String {
    let export = format!(r#"[{{"key": "{key}", "value": ""}}]"#);
    outcome(read_settings(Format::Consul, export.as_bytes()))
}

fn read_program_output(text: &str) -> String {
    outcome(SiteProgramOutputFormat::Json.parse_output(Some(0), text, "").0)
}

fn xml_params(depth: usize) -> String {
    let value = nest("<value><array><data>", "<value>x</value>", "</data></array></value>", depth);
    format!("<params><param>{value}</param></params>")
}

fn read_call(depth: usize) -> String {
    let body = format!("<methodCall><methodName>m</methodName>{}</methodCall>", xml_params(depth));
    outcome(xml::parse_call(body.as_bytes()))
}

fn read_response(depth: usize) -> String {
    let body = format!("<methodResponse>{}</methodResponse>", xml_params(depth));
    outcome(xml::parse_response(body.as_bytes()))
}

fn read_catalog(depth: usize) -> String {
    let path = file("Catalog.xml", nest("<a>", "", "</a>", depth).as_bytes());
    outcome(tiebeamd_probe::for_each_root_child(path, "a", drop))
}

fn read_protobuf_groups(depth: usize) -> String {
    // These two bytes open a group in the unknown field 100.
    outcome(raft::eraftpb::Message::parse_from_bytes(&b"\xa3\x06".repeat(depth)))
}

/// A matcher that backtracks tries each way to spread the letters over the stars.
fn match_stars(count: usize) -> String {
    matches_any_pattern(&[nest("*a", "*b*", "", count)], &"a".repeat(2 * count)).to_string()
}

fn import(format: &str, text: &str) -> String {
    outcome(parse_inventory(Some(format), text))
}

fn import_long(format: &str, text: &str) -> String {
    import(format, &text.replace("{long}", &"x".repeat(100_000)))
}

fn ansible(hosts: &str) -> String {
    import("ansible", &format!("[g]\n{hosts}\n"))
}

fn ansible_groups(link: &str, length: usize) -> String {
    import("ansible", &chain("[g0]\nn1\n[h0]\nn2\n", link, length))
}

fn clustershell(link: &str, length: usize) -> String {
    import("clustershell", &chain(&format!("g{length}: n[1-2]\n"), link, length))
}

fn slurm(link: &str, length: usize) -> String {
    import("slurm", &chain("NodeName=n\nNodeSet=g0 Nodes=n\n", link, length))
}
