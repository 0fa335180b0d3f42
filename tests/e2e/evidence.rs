//! Tampers with a real node's `jobs` directory and checks it with `tiebeam verify` and
//! `evidence/verify.rb`. The Ruby verifier was written from `daemon/docs/evidence.md` alone. If the
//! two disagree, fix that page or the product first.

mod changes;

use crate::e2e::incidents::{IncidentRng, KillOnDropCluster, job_id, options};
use changes::{CHANGES, JobsDirCopy};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::path::Path;
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::program::command;
use tiebeam_tests::{TestNode, client_program, need, run};

const VERIFIER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/e2e/evidence/verify.rb");
const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../daemon/docs/evidence.md");

/// Runs `tiebeam verify` and returns its report. Asserts that the exit status agrees with it.
#[track_caller]
pub fn verify(folder: &Path) -> Value {
    let ended = run(command(client_program(), &["--json", "verify"]).arg(folder), "");
    let report: Value = serde_json::from_str(&ended.out).expect(&ended.err);
    assert_eq!(ended.code, i32::from(report["verified"] != true), "{report}");
    report
}

/// Stops a node once its job files contain all of `texts`, and returns its `jobs` directory.
fn stop_when_written(node: &mut TestNode, texts: &[&str]) -> JobsDirCopy {
    let jobs = node.data.join("jobs");
    eventually("the job files are written", || {
        let folder = JobsDirCopy::read(&jobs);
        (texts.iter().all(|text| !folder.files_with(text).is_empty())
            && folder.has_current_bounds())
        .then_some(())
    });
    assert_eq!(node.terminate(), 0);
    JobsDirCopy::read(&jobs)
}

#[test]
fn a_forged_user_is_detected_even_without_the_next_job_file() {
    let mut node = TestNode::start(options());
    let ids = ["the first", "the second", "the third"]
        .map(|value| job_id(&node.exec("config_set", json!({"path": "app/a", "value": value}))));
    let mut folder = stop_when_written(&mut node, &["the third"]);
    let intact = verify(&node.data.join("jobs"));
    assert_eq!(intact["verified"], true, "{intact}");
    let file = folder.files_with(&format!("job: \"{}\"", ids[1])).remove(0);
    folder.forge(&file, |record| record["user"] = json!("mallory"));
    let forged = verify(&folder.write(&node.folder.join("forged")));
    assert_eq!(forged["head"], intact["head"], "the first chain ends as before");
    assert_eq!(forged["problems"], 1, "{forged}");
    let problem = forged["first_problems"][0].to_string();
    assert!(problem.contains(&format!("/{}.yaml", ids[1])), "{problem}");
    assert!(problem.contains("the second chain has another record"), "{problem}");
}

/// Generates changes, reads, failures, outputs, events, and a command whose result arrives late.
fn generate_history(cluster: &mut TestCluster) {
    let shell = |text: &str, node: u32| json!({"argv": ["/bin/sh", "-c", text], "nodes": [node]});
    cluster.output("node_demote", json!({"nid": 12}));
    // A frozen node still counts as online, so it gets the command.
    cluster.nodes[1].signal(Signal::SIGSTOP);
    let late = json!(["command_run", {"params": shell("echo late", 12), "deadline_s": 2}]);
    let late = cluster.call(&cluster.admin(), "job_start", late).expect("a job");
    cluster.nodes[0].create_user("alice", 2001, "exaadm");
    for value in [
        json!([1.0, -0.5, 1e21, 1e-7, 123_456.789, i64::MAX, true, {}, []]),
        json!(["yes", "null", "~", "", "1.0", "0x1f", "1e3", "12:30", "2026-12-23", "a: b", "#"]),
        json!(["é😀\u{ffee}", " a\n\tb \n\n", "two\nlines", "\"\\", "\u{85}\u{2028}\u{7f}"]),
    ] {
        cluster.output("config_set", json!({"path": "app/a", "value": value}));
        cluster.output("config_get", json!({"path": "app/a"}));
    }
    cluster.output("command_run", shell(r"printf ' one\r\n\033[1m\377two\n\n'", 11));
    assert_ne!(cluster.exec("command_run", shell("echo no room; exit 3", 11))["result_code"], 0);
    assert_eq!(cluster.result(late.as_str().expect("an id"))["result_name"], "INDETERMINATE");
    cluster.nodes[1].kill9();
    cluster.nodes[1].run();
}

mod long {
    use super::*;

    #[test]
    fn two_verifiers_agree_on_200_random_changes() {
        if !need("evidence", &["ruby", "-rpsych", "-rjson", "-e1"]) {
            return;
        }
        run(&mut command("ruby", &[VERIFIER, "--vectors", PAGE]), "").ok();
        let mut seed = IncidentRng::new(200);
        let mut cluster = KillOnDropCluster(TestCluster::start(2, &options()));
        generate_history(&mut cluster);
        let intact = stop_when_written(&mut cluster.nodes[0], &["no room", "\naddenda:"]);
        // The second verifier checks chains only. Signatures have their own, in `tests/system`.
        let intact = intact.without_checkpoints();
        let node = &cluster.nodes[0];
        let head = verify(&node.data.join("jobs"))["computed_head"].clone();
        let cases: Vec<_> = CHANGES.iter().cycle().take(200).collect();
        let mut copies = Vec::new();
        for (what, _, change) in &cases {
            let mut folder = intact.clone();
            change(&mut folder, &mut seed);
            assert!(folder != intact, "{what}: nothing is changed");
            copies.push(folder.write(&node.folder.join(format!("copy-{}", copies.len()))));
        }
        let theirs = run(command("ruby", &[VERIFIER]).args(&copies), "");
        assert_eq!(theirs.out.lines().count(), 200, "{}", theirs.err);
        let mut wrong = Vec::new();
        for (((what, is_harmless, _), copy), theirs) in
            cases.iter().zip(&copies).zip(theirs.out.lines())
        {
            let ours = verify(copy);
            let link = ours["computed_head"].as_str().filter(|_| ours["verified"] == true);
            // Tampering shows either as a problem or as a different last link.
            if link != theirs.strip_prefix("ok ") || (link == head.as_str()) != *is_harmless {
                let copy = copy.display();
                let problem = &ours["first_problems"][0]["what"];
                wrong.push(format!(
                    "{what}, {copy}\n  tiebeam: {link:?} {problem}\n  ruby: {theirs}"
                ));
            }
        }
        assert!(wrong.is_empty(), "{} of 200:\n{}", wrong.len(), wrong.join("\n"));
        let harmless = cases.iter().filter(|(_, is_harmless, _)| *is_harmless).count();
        println!("both accept {harmless} harmless changes and show the {} others", 200 - harmless);
    }
}
