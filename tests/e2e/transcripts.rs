//! Runs the curl transcripts in `transcripts/` verbatim. They also serve as documentation.

use tiebeam_tests::{Options, TestNode, need, transcript};

fn replay(name: &str, text: &str) {
    if !need("curl transcripts", &["curl", "--version"]) {
        return;
    }
    let node = TestNode::start(Options::default());
    let ca = node.ca_file.display().to_string();
    let folder = node.folder.display().to_string();
    let curl = format!("curl -s --cacert {ca} -u admin:{}", node.password);
    let environment = [
        ("CURL", curl.as_str()),
        ("CA", ca.as_str()),
        ("URL", node.url.as_str()),
        ("PASSWORD", node.password.as_str()),
        ("FOLDER", folder.as_str()),
    ];
    transcript::replay(name, text, &environment);
}

#[test]
fn json_rpc_transcript_replays() {
    replay("json_rpc.md", include_str!("transcripts/json_rpc.md"));
}

#[test]
fn rest_transcript_replays() {
    replay("rest.md", include_str!("transcripts/rest.md"));
}

/// Client authors rely on the examples in the API manual.
#[test]
fn api_manual_examples_replay() {
    replay("api.md", include_str!("../../daemon/docs/api.md"));
}
