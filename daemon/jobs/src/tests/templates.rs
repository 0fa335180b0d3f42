//! A rule for new templates leaves the stored ones alone.

use super::cluster::{Cluster, parse_path};
use serde_json::{Value, json};
use tiebeam_proto::Outcome;

fn template(name: &str, reads: &str) -> Value {
    json!({"name": name, "reads": [reads], "files": {format!("/srv/{name}"): {"text": "x"}}})
}

#[test]
fn only_a_stored_template_keeps_the_name_of_the_node_in_reads() {
    let (mut cluster, reads) = (Cluster::new(), "app/hosts/{node}");
    for name in ["old", "good"] {
        cluster.exec("root", "template_set", template(name, "app/hosts")).assert_ok();
    }
    let at = parse_path("templates/old/reads");
    cluster.state.config = cluster.state.config.set(&at, &json!([reads]), 1).unwrap();
    cluster.exec("root", "template_set", template("old", reads)).assert_ok();
    for name in ["good", "new"] {
        let ended = cluster.exec("root", "template_set", template(name, reads));
        ended.assert_outcome(Outcome::Failed, "`{node}` is not replaced");
    }
}
