//! Runs the curl transcripts in `transcripts/` verbatim. They also serve as documentation.

use tiebeam_tests::{Options, TestNode, need, transcript};

fn replay(page: &str) {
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
    let text = tiebeam_tests::node::read(&super::manual_root().join(page));
    transcript::replay(page, &text, &environment);
}

#[test]
fn json_rpc_transcript_replays() {
    replay("tests/e2e/transcripts/json_rpc.md");
}

#[test]
fn rest_transcript_replays() {
    replay("tests/e2e/transcripts/rest.md");
}

/// Client authors rely on the examples in the API manual.
#[test]
fn api_manual_examples_replay() {
    replay("daemon/docs/api.md");
}
