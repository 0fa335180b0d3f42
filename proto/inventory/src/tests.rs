use super::*;
use proptest::prelude::*;
use serde_json::json;

const GENDERS: &str = "\u{feff}# racks\r\nn[1-2]\tall,gpu,bmc=%n-%%n\r\n\r\nn2 login # new\r\n";
const HOSTS: &str = "127.0.0.1 localhost\nfe00::0 ipv6-localnet\nff02::1 ipv6-allnodes\n\
                     10.0.0.1 n1 w1\nfd00::1 n1 w2\r10.0.0.1 n1.lab N1\n10.0.0.2 n2 w1";
const CSV: &str = "Room 3: all machines;;;\r\n\r\nHost Name;IP;iDRAC IP;Rack No;Groups\r\n\
                   n1;10.0.0.1/24;10.1.0.1;010;\"gpu; big\"\r\n;;;;\r\nn2 ;10.0.0.2\r\n";
const INI: &str = "n0\n[gpu]\nn[01:03:2] rack=010\n[big:children]\ngpu\n[gpu:vars]\nrow='b'\n\
                   [big:vars]\nrow=a\nrack=1\nansible_user=ops\n\
                   [old]\nx:2222 ansible_host=10.0.0.9";
const ANSIBLE_YAML: &str = "all:\n  vars: {row: a}\n  children:\n    gpu:\n      hosts:\n        \
                            n[a:b]: {bios: 2.10}\n      vars: {row: b}\n";
const SLURM: &str = "ClusterName=lab\nnodename=DEFAULT Features=ib\nNodeName=n[1-2] \\\n  \
                     NodeAddr=10.0.0.[1-2] # rack 1\nNodeSet=fast Nodes=n2\n\
                     PartitionName=p Nodes=fast\nPartitionName=q Nodes=ALL\n";
const FLAT: &str = "# roles\ncompute: n[1-5/2]\nall: @compute,adm\nrest: @all!n[1-3]\n";
const SOURCES: &str = "racks:\n  r1: 'n[1-2]'\nroles:\n  odd: '@racks:r1&n1'\n";

fn samples() -> [(&'static str, &'static str, Value); 10] {
    let gpu = json!({"groups": ["big", "gpu"], "labels": {"rack": "010", "row": "b"},
                     "ssh": {"user": "ops"}});
    let letter = json!({"groups": ["gpu"], "labels": {"bios": "2.10", "row": "b"}});
    [
        (
            "genders",
            GENDERS,
            json!({"n1": {"groups": ["gpu"], "labels": {"bmc": "n1-%n"}},
            "n2": {"groups": ["gpu", "login"], "labels": {"bmc": "n2-%n"}}}),
        ),
        ("pdsh", "n[1-2],a\n#b\n", json!({"n1": {}, "n2": {}, "a": {}})),
        (
            "hosts",
            HOSTS,
            json!({"n1": {"address": "10.0.0.1", "also": ["w1", "w2", "n1.lab"]},
            "n2": {"address": "10.0.0.2"}}),
        ),
        (
            "yaml",
            "n1: {labels: {rack: 010}, up_s: 5}",
            json!({"n1": {"labels": {"rack": "010"}, "up_s": 5}}),
        ),
        (
            "csv",
            CSV,
            json!({"n2": {"address": "10.0.0.2"}, "n1": {"address": "10.0.0.1",
            "bmc": {"address": "10.1.0.1"}, "labels": {"rack_no": "010"},
            "groups": ["gpu", "big"]}}),
        ),
        (
            "ansible",
            INI,
            json!({"n0": {}, "n01": gpu, "n03": gpu,
            "x": {"address": "10.0.0.9", "groups": ["old"], "ssh": {"port": 2222}}}),
        ),
        ("ansible", ANSIBLE_YAML, json!({"na": letter, "nb": letter})),
        (
            "slurm",
            SLURM,
            json!({
            "n1": {"address": "10.0.0.1", "groups": ["ib", "q"], "scheduler": "slurm"},
            "n2": {"address": "10.0.0.2", "groups": ["ib", "fast", "p", "q"],
                   "scheduler": "slurm"}}),
        ),
        (
            "clustershell",
            FLAT,
            json!({"adm": {"groups": ["rest"]}, "n1": {"groups": ["compute"]},
            "n3": {"groups": ["compute"]}, "n5": {"groups": ["compute", "rest"]}}),
        ),
        (
            "clustershell",
            SOURCES,
            json!({"n1": {"groups": ["r1", "odd"]}, "n2": {"groups": ["r1"]}}),
        ),
    ]
}

#[test]
fn each_format_is_read_and_recognised() {
    for (format, text, devices) in samples() {
        for named in [Some(format), None] {
            let inventory =
                parse_inventory(named, text).unwrap_or_else(|e| panic!("{text}: {}", e.message));
            assert_eq!(inventory.format.to_string(), format);
            assert_eq!(json!(inventory.devices), devices, "{text}");
        }
    }
}

#[test]
fn a_file_of_another_format_is_refused_with_its_format() {
    for (format, text, _) in samples().into_iter().filter(|(format, ..)| *format != "pdsh") {
        for named in
            ["genders", "pdsh", "hosts", "yaml", "csv"].into_iter().filter(|n| *n != format)
        {
            let error =
                parse_inventory(Some(named), text).expect_err(&format!("{format} as {named}"));
            let error_text = format!("{} {:?}", error.message, error.hint);
            assert!(error_text.contains(&format!("`format: {format}`")), "{named}: {error_text}");
        }
    }
}

#[test]
fn lists_that_resemble_other_formats_stay_lists() {
    for (format, text, count) in [
        ("pdsh", "n1,n2\nn3,n4", 4),
        ("pdsh", "node,server", 2),
        ("pdsh", "n1, n2 n3", 3),
        ("pdsh", "# name, address\n10.0.0.1\n[1-2]", 3),
        ("genders", "n1 compute,server,ipmi\nn2 compute,server,ipmi", 2),
        ("genders", "10.0.0.1 web\n10.0.0.2 web", 2),
        ("genders", "n1 ansible_user=ops", 1),
        ("hosts", "10.0.0.1\thostname", 1),
        ("hosts", "#\tIP\tHostname\n10.0.0.1\tn1", 1),
        ("hosts", "# | IP | Hostname |\n10.0.0.1 n1", 1),
        ("hosts", "10.0.0.1\tn1\t# rack 1, name, ipmi", 1),
        ("genders", "n1 compute # owner, hostname", 1),
        ("genders", "n1 dns,name\nn2 a", 2),
        ("genders", "n1 rack=1,rack=2", 1),
        ("pdsh", "n1\nserver,ilo", 3),
        ("yaml", "n1:\nn2: ~\nname:", 3),
    ] {
        let inventory =
            parse_inventory(Some(format), text).unwrap_or_else(|e| panic!("{text}: {}", e.message));
        assert_eq!(inventory.devices.len(), count, "{text}");
    }
}

#[test]
fn a_line_of_a_list_is_not_taken_for_a_header() {
    for (text, count) in [("n1\tlogin\nhead\tserver\nn2\tcompute", 3), ("n1\nnode,ipmi\nn3", 4)] {
        assert_eq!(parse_inventory(None, text).unwrap().devices.len(), count, "{text}");
    }
}

#[test]
fn an_unclear_file_is_not_guessed() {
    for text in ["n1,r1\nn2,r1", "n1 n2\nn3 n4", "some plain words", "n1: 10.0.0.1"] {
        assert_eq!(
            parse_inventory(None, text).unwrap_err().field.as_deref(),
            Some("format"),
            "{text}"
        );
    }
    assert!(
        parse_inventory(None, "n1,10.0.0.1\nn2,10.0.0.2")
            .unwrap_err()
            .message
            .contains("header row")
    );
}

#[test]
fn parse_errors_include_the_line_number() {
    for (format, text) in [
        ("genders", "n1 a\n\nn2 a, b"),
        ("genders", "n1 rack=1\n\nn1 rack=2"),
        ("pdsh", "n1\n\nroot@n2"),
        ("pdsh", "n1\n\n#include more"),
        ("hosts", "\r\n\rn1 10.0.0.1"),
        ("yaml", "n1:\n\nn 2:"),
        ("csv", "name,ip\n\n,10.0.0.1"),
        ("csv", "name,ip\nn1,10.0.0.1\nn1,10.0.0.2"),
        ("csv", "name,note\nn1,a\nn2,a,b"),
        ("csv", "name,note\nn1,a\nn2,\"a\nn3,b"),
        ("csv", "\n\nname,ip,address"),
        ("ansible", "[a]\nn1\nn[2-3]"),
        ("ansible", "[a]\nn1\nn2 note=two words"),
        ("ansible", "all:\n  hosts: {n1: }\n  host: n2"),
        ("slurm", "\n\nNodeName=n[1-3] NodeAddr=a[1-2]"),
        ("clustershell", "a: n[1-2]\n\nb: @c"),
        ("clustershell", "a: n[1-2]\n\nb: @b"),
    ] {
        let error = parse_inventory(Some(format), text).expect_err(text);
        assert!(error.message.contains("line 3"), "{text}: {}", error.message);
    }
}

#[test]
fn unsupported_and_secret_values_are_skipped_with_a_warning() {
    for (text, left_out) in [
        ("n1 model=r750,rack=1", "model"),
        ("n1 ib:hdr,rack=1", "ib:hdr"),
        ("name,rack,BMC Password\nn1,1,canary", "bmc_password"),
        ("name,rack,BMCPass\nn1,1,canary", "bmcpass"),
        ("name,rack,ipmipw\nn1,1,canary", "ipmipw"),
        ("[all]\nn1 rack=1 ansible_become_pass=canary", "ansible_become_pass"),
        ("[all]\nn1 rack=1 url='{{ base }}/x'", "url"),
        (
            "all:\n  hosts:\n    n1:\n      rack: 1\n      k: !vault |\n        $ANSIBLE_VAULT;1\n",
            "k",
        ),
    ] {
        let inventory = parse_inventory(None, text).unwrap();
        assert_eq!(json!(inventory.devices), json!({"n1": {"labels": {"rack": "1"}}}), "{text}");
        assert_eq!(inventory.warnings.len(), 1, "{text}");
        assert!(inventory.warnings[0].contains(&format!("`{left_out}` is left out")), "{text}");
        assert_eq!(may_hold_secret(text), text.contains("canary"), "{text}");
    }
}

#[test]
fn a_file_that_expands_beyond_the_limits_is_refused() {
    let labels = Vec::from_iter((0..100).map(|at| format!("label{at}=value"))).join(",");
    for (format, text) in [
        ("genders", format!("n[1-8000] {labels}")),
        ("pdsh", "n[1-30000]\n".repeat(100)),
        ("ansible", "[a]\nn[1:30000][1:30000]".to_owned()),
    ] {
        let message = parse_inventory(Some(format), &text).unwrap_err().message;
        assert!(message.contains("no room") || message.contains("too many"), "{message}");
    }
}

#[test]
fn files_are_decoded_as_windows_saves_them() {
    let utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    for bytes in
        [b"K\xf6ln\x1a".to_vec(), "\u{feff}Köln".into(), utf16("\u{feff}Köln"), utf16("Köln")]
    {
        assert_eq!(decode_inventory_text(&bytes).unwrap(), "Köln");
    }
    assert!(decode_inventory_text(b"PK\x03\x04").unwrap_err().contains("CSV"));
    assert!(decode_inventory_text(b"\x1f\x8b\x08").is_err());
}

proptest! {
    #![proptest_config(tiebeam_testkit::proptest_config(28))]
    #[test]
    fn no_damage_to_a_file_causes_a_panic(
        sample in 0..10_usize,
        edits in prop::collection::vec((0..400_usize, "[\\[\\]:,;=@!\"'\n é0-9-]{0,3}"), 1..4),
    ) {
        let (format, text, _) = &samples()[sample];
        let mut text: Vec<String> = text.chars().map(String::from).collect();
        for (at, new) in edits {
            let at = at % text.len();
            text[at] = new;
        }
        let _ = parse_inventory(None, &text.concat());
        let _ = parse_inventory(Some(format), &text.concat());
    }
}
