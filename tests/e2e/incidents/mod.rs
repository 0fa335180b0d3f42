//! Stages incidents and checks that `what_happened` reports every fact in the right order, and that
//! its first line answers the question. Users, times and nodes vary with the seed.
//!
//! Other tests stage and query further incidents: a failing log in `faults/disks.rs`, a restored
//! backup in `e2e/offline.rs`, an upgrade in `e2e/released_data.rs`.
//!
//! `TIEBEAM_INCIDENT_SEED` chooses another seed.

mod changes;
mod clocks;
mod logins;
mod machines;
mod masters;

use serde_json::{Value, json};
use std::time::Duration;
use tiebeam_proto::time::Time;
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::{Login, Options, TestNode};
use tiebeamd::local::wall_clock::wall_now;

/// Varies people, values, moments and nodes. `TIEBEAM_INCIDENT_SEED` chooses another run.
pub struct IncidentRng(u64);

impl IncidentRng {
    /// `salt` keeps the tests of one run from making the same choices.
    pub fn new(salt: u64) -> IncidentRng {
        let given = std::env::var("TIEBEAM_INCIDENT_SEED").ok();
        let seed: u64 = given.map_or_else(
            || tiebeam_testkit::seed(0),
            |text| text.parse().expect("a seed is a number"),
        );
        println!("TIEBEAM_INCIDENT_SEED={seed}");
        IncidentRng(seed.wrapping_mul(1009).wrapping_add(salt))
    }

    /// A number below `end`.
    pub fn below(&mut self, end: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % end
    }

    pub fn one_of<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    fn shuffled<T, const N: usize>(&mut self, mut all: [T; N]) -> [T; N] {
        (1..N).for_each(|at| all.swap(at, self.below(at + 1)));
        all
    }

    fn user_names(&mut self) -> [&'static str; 5] {
        self.shuffled(["alice", "bob", "carol", "dave", "frida"])
    }

    /// Sleeps for a random time, to shift the next step relative to the nodes' timers.
    fn pause(&mut self) {
        std::thread::sleep(Duration::from_millis(self.below(500) as u64));
    }
}

/// The output of `what_happened`.
pub struct IncidentReport {
    pub answers: Vec<String>,
    pub rows: Vec<Value>,
}

impl IncidentReport {
    #[track_caller]
    pub fn from_result(result: &Value) -> IncidentReport {
        assert_eq!(result["result_code"], 0, "{result}");
        let output = &result["result_output"];
        let texts = output["answers"].as_array().expect("answers").iter();
        IncidentReport {
            answers: texts.map(|text| text.as_str().expect("text").to_owned()).collect(),
            rows: output["rows"].as_array().expect("rows").clone(),
        }
    }

    /// Returns the rows that match a fact.
    pub fn matching_rows(&self, fact: &[&str]) -> Vec<&Value> {
        self.rows.iter().filter(|row| matches_fact(row, fact)).collect()
    }

    /// Returns the row that matches a fact, and asserts that the fact occurs once.
    #[track_caller]
    pub fn single_row(&self, fact: &[&str]) -> &Value {
        assert_eq!(self.count(fact), 1, "{fact:?} in {self}");
        self.matching_rows(fact)[0]
    }

    /// Counts the occurrences of a fact, including those in aggregated rows.
    pub fn count(&self, fact: &[&str]) -> u64 {
        self.matching_rows(fact).iter().map(|row| row["count"].as_u64().unwrap_or(1)).sum()
    }

    /// Asserts that rows match these facts, in this order.
    #[track_caller]
    pub fn assert_in_order(&self, facts: &[&[&str]]) {
        let mut rows = self.rows.iter();
        for fact in facts {
            assert!(
                rows.any(|row| matches_fact(row, fact)),
                "{fact:?} is missing or too early: {self}"
            );
        }
    }

    /// Asserts that the first line contains these words, in this order.
    #[track_caller]
    pub fn assert_first_line(&self, words: &[&str]) {
        assert!(has_words(&self.answers[0], words), "{words:?} in the first line of {self}");
    }

    /// Asserts that some line of `answers` contains these words, in this order.
    #[track_caller]
    pub fn assert_any_line(&self, words: &[&str]) {
        assert!(self.answers.iter().any(|line| has_words(line, words)), "{words:?} in {self}");
    }
}

impl std::fmt::Display for IncidentReport {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.answers.iter().try_for_each(|line| write!(out, "\n{line}"))?;
        self.rows.iter().try_for_each(|row| write!(out, "\n{row}"))
    }
}

/// Whether a row matches a fact. A fact lists the row's `who` (empty matches any user) and its
/// `what`, followed by any of its job, its reason and substrings of its text.
fn matches_fact(row: &Value, fact: &[&str]) -> bool {
    let [who, what, more @ ..] = fact else { panic!("{fact:?} lacks who or what") };
    let text = row["text"].as_str().unwrap_or_default();
    let has = |word: &&str| row["job"] == *word || row["reason"] == *word || text.contains(word);
    (who.is_empty() || row["who"] == *who) && row["what"] == *what && more.iter().all(has)
}

fn has_words(line: &str, words: &[&str]) -> bool {
    words.iter().try_fold(line, |rest, word| Some(rest.split_once(word)?.1)).is_some()
}

#[track_caller]
pub fn what_happened(cluster: &TestCluster, params: Value) -> IncidentReport {
    IncidentReport::from_result(&cluster.exec("what_happened", params))
}

/// Polls `what_happened` until it reports all these facts. On failure, prints the last report.
#[track_caller]
pub fn wait_for_facts(cluster: &TestCluster, params: Value, facts: &[&[&str]]) -> IncidentReport {
    struct PrintReportOnPanic(String);
    impl Drop for PrintReportOnPanic {
        fn drop(&mut self) {
            if std::thread::panicking() {
                eprintln!("the last story: {}", self.0);
            }
        }
    }
    let mut last = PrintReportOnPanic(String::new());
    eventually(&format!("{facts:?} is told"), || {
        let answer = what_happened(cluster, params.clone());
        if facts.iter().all(|fact| answer.count(fact) > 0) {
            return Some(answer);
        }
        last.0 = answer.to_string();
        // Poll slowly, because every query adds a record that the next one has to read.
        std::thread::sleep(Duration::from_millis(200));
        None
    })
}

/// Options that allow `/bin/sh`.
pub fn options() -> Options {
    Options::default()
        .set("exec.enabled", "true")
        .set("exec.allow", "/bin/sh")
        .set("exec.users", &tiebeam_tests::os_user::command_user())
}

/// A cluster whose nodes are killed on drop. In a graceful shutdown, the last node would wait long
/// for a master.
pub struct KillOnDropCluster(pub TestCluster);

impl std::ops::Deref for KillOnDropCluster {
    type Target = TestCluster;

    fn deref(&self) -> &TestCluster {
        &self.0
    }
}

impl std::ops::DerefMut for KillOnDropCluster {
    fn deref_mut(&mut self) -> &mut TestCluster {
        &mut self.0
    }
}

impl Drop for KillOnDropCluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            if node.is_running() && node.exit_code().is_none() {
                node.kill9();
            }
        }
    }
}

/// Starts three voters and waits until their starts are reported. Also returns the node indexes,
/// with the master's first.
fn start_three_voters(seed: &mut IncidentRng) -> (KillOnDropCluster, [usize; 3]) {
    let cluster = KillOnDropCluster(TestCluster::start(3, &options()));
    wait_for_facts(&cluster, json!({}), &[&["n12", "started"], &["n13", "started"]]);
    let places = seed.shuffled([0, 1, 2]);
    make_master(&cluster, places[0]);
    seed.pause();
    (cluster, places)
}

/// Makes the node at index `place` the master, and waits until the change is reported.
pub fn make_master(cluster: &TestCluster, place: usize) {
    let since = wall_now();
    if cluster.master() != place {
        cluster.wait_for("the master hands over", |cluster| {
            cluster.exec("master_change", json!({"nids": [11 + place]}));
            cluster.master() == place
        });
        // A corrected time may be wrong by a second.
        let since = Time(since.0 - 1_000_000);
        wait_for_facts(
            cluster,
            json!({"since": since, "about": node_name(place)}),
            &[&[node_name(place), "master"]],
        );
    }
}

/// Returns the name of the node at index `place`.
pub fn node_name(place: usize) -> &'static str {
    ["n11", "n12", "n13"][place]
}

pub fn job_id(result: &Value) -> String {
    result["result_jobid"].as_str().expect("an id").to_owned()
}

/// Changes a value as `admin` and returns the job's id.
#[track_caller]
fn change_value(cluster: &TestCluster, value: &str) -> String {
    let result = cluster.exec("config_set", json!({"path": "app/step", "value": value}));
    assert_eq!(result["result_code"], 0, "{result}");
    job_id(&result)
}

/// Runs a command on a node until `meanwhile` returns. Returns the id of the finished job.
fn during_a_job(
    cluster: &mut TestCluster,
    (login, place): (&Login, usize),
    meanwhile: impl FnOnce(&mut TestCluster),
) -> String {
    let gate = cluster.nodes[place].folder.join("gate");
    let text = format!("until test -e {}; do sleep 0.1; done", gate.display());
    let params = json!({"argv": ["/bin/sh", "-c", text], "nodes": [11 + place]});
    let id = cluster.call(login, "job_start", json!(["command_run", {"params": params}]));
    cluster.wait_for("the command runs", |cluster| !cluster.nodes[place].shims().is_empty());
    meanwhile(cluster);
    std::fs::write(gate, "").expect("a new file");
    let result = cluster.result(id.expect("a job").as_str().expect("an id"));
    assert_eq!(result["result_code"], 0, "{result}");
    job_id(&result)
}

/// Sends a wrong password to this node, whether or not it is the master.
fn fail_to_log_in(node: &TestNode, user: &str) {
    // A node that is too busy to verify a password answers 503 and counts nothing.
    eventually("the login is refused", || {
        (node.get(&Login::basic(user, "a wrong one"), "/metrics").status == 401).then_some(())
    });
}
