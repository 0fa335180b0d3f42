//! The files of other tools that `tiebeam config import` reads.

use super::driver::{Parser, text};
use tiebeam::cli::import::{self, Format};
use tiebeam_proto::yaml;

const ENV: [&str; 3] = [
    "# shop\nexport PORT=80 # http\nNAME = 'it\\'s'\nTEXT=\"é\\n\\\"\nmore\"\n",
    "\u{feff}'A B'=a#b\r\nEMPTY=\r\nexport BARE\r\nURL=${EMPTY}/x",
    "A=\u{a0}日本\u{2003}# wide blanks\rA=2",
];
const PROPERTIES: [&[u8]; 3] = [
    b"! shop\nserver.port = 80\nlist: a,\\\n   b\nsmile \\ud83d\\ude00\\t\\u00e9\n",
    b"a\\ b\\=c=gr\xfcn\r\nbare\r\nlast=\\\\\\",
    b"\xff\xfea\0=\0b\0",
];
const TOML: [&str; 2] = [
    "a = [1, 0x1f, -2.5e3, {b.c = true}]\nat = 2026-03-04 05:06:07.5+01:00\n",
    "[web.\"é/x\"]\ntext = \"\"\"\na\\\n \\u00e9\"\"\"\n[[hosts]]\nname = 'a' # first\n[[hosts]]\n",
];
const CONSUL: [&str; 2] = [
    r#"[{"key":"a/","flags":0,"value":""},{"key":"a/é/c","flags":7,"value":"ODA="}]"#,
    r#"[{"Key":"a/b","Flags":0,"Value":null}]"#,
];
const ETCD: [&str; 2] = [
    r#"{"header":{"cluster_id":1},"kvs":[{"key":"L2EvYg==","value":"w6k=","lease":7}]}"#,
    r#"{"kvs":[{"key":"YS8="},{"key":"YS9j","value":"ODA="}],"more":false,"count":2}"#,
];
const DOCUMENTS: [&str; 2] = ["a: &a [1]\n---\nb: &b {c: 2}\nd: *b\n", "---\n...\n---\na: |\n b\n"];

pub fn parsers() -> Vec<Parser> {
    vec![
        Parser::new(".env", |input| accepts(Format::Env, input), &ENV),
        Parser::new(".properties", |input| accepts(Format::Properties, input), &PROPERTIES),
        Parser::new("TOML", |input| accepts(Format::Toml, input), &TOML),
        Parser::new("Consul export", |input| accepts(Format::Consul, input), &CONSUL),
        Parser::new("etcd export", |input| accepts(Format::Etcd, input), &ETCD),
        Parser::new("YAML documents", has_second_document, &DOCUMENTS),
    ]
}

fn accepts(format: Format, input: &[u8]) -> bool {
    import::read(format, input).is_ok()
}

fn has_second_document(input: &[u8]) -> bool {
    let text = text(input);
    let count = yaml::count_documents(&text);
    let is_found = matches!(yaml::read_document(&text, 2), Ok(Some(_)));
    assert!(count >= 2 || !is_found, "the second document was not counted");
    is_found
}
