//! The commands of a script.

use super::environment::{Observed, ScriptEnvironment, Stored, problem};
use crate::framework::servers::Server;
use crate::tests::cluster::{Cluster, run_now};
use crate::{Run, find_job};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_core::apply_effects::RaftApplyEffect;
use tiebeam_core::job::call_validation::check_params;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::raft_proposal::{Body, Proposal, RaftProposalHeader};
use tiebeam_history::index_fields::HistoryRecordIndexFields;
use tiebeam_proto::canonical;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;

/// Scripts and their answers have only the times of this day.
const DAY: &str = "2027-01-15T";

pub(super) struct Site {
    pub cluster: Cluster,
    pub observed: Observed,
    /// The ids of jobs, by `$NAME`.
    pub labels: BTreeMap<String, String>,
}

pub(super) fn time(text: &str) -> Time {
    Time::parse(&format!("{DAY}{text}Z")).expect("a time is HH:MM:SS")
}

pub(super) fn first_word(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}

/// The JSON objects in `text`. Those that it lacks are empty.
pub(super) fn objects<const N: usize>(text: &str) -> [Value; N] {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<Value>();
    let found = std::array::from_fn(|_| values.next().map_or_else(|| json!({}), Result::unwrap));
    assert!(values.next().is_none(), "too many objects");
    found
}

impl Site {
    pub fn new() -> Site {
        let mut cluster = Cluster::new();
        let observed = Observed { now: time("00:00:00"), ..Observed::default() };
        cluster.state.wall = observed.now;
        for node in [12, 13] {
            cluster.state.incarnations.insert(node, 1);
        }
        Site { cluster, observed, labels: BTreeMap::new() }
    }

    /// Runs a command, which takes one second, and returns its output.
    pub fn execute(&mut self, command: &str) -> String {
        let mut command = command.to_owned();
        // In reverse, so that no label replaces the beginning of a longer one.
        for (label, id) in self.labels.iter().rev() {
            command = command.replace(label.as_str(), id);
        }
        let (word, rest) = first_word(&command);
        let (name, details) = first_word(rest);
        let mut output = String::new();
        match word {
            "at" => {
                assert!(time(rest) >= self.observed.now, "the clock must not go back");
                self.observed.now = time(rest);
                return output;
            }
            "what-happened" => output = self.ask("admin", rest),
            "end" => output = self.end_job(name, details),
            "event" | "audit" => {
                let [fields] = objects(details);
                self.add_record(word, name, fields);
            }
            "problem" | "solved" => self.report_problem(word, name, details),
            "server" => {
                let watcher = Arc::new(serde_json::from_str(rest).unwrap());
                let version = "present".to_owned();
                let present = crate::framework::servers::Present { version, ..Default::default() };
                self.observed.servers.push(Server::new(watcher, 0, present.into()));
            }
            "probe" => {
                let report = serde_json::from_str(details).unwrap();
                self.observed.probes.insert(name.to_owned(), report);
            }
            _ => {
                let user = word.strip_suffix(':').expect("there is no such command");
                output = match name {
                    "what-happened" => self.ask(user, details),
                    _ => self.call_job(user, name, details),
                };
            }
        }
        self.observed.now.0 += 1_000_000;
        output.replace(DAY, "").replace(".000000Z", "").replace(".000001Z", "")
    }

    pub fn new_run(&self, user: &str, params: Params, job: Option<u64>) -> Run {
        let state = Arc::new(self.cluster.state.clone());
        let environment = ScriptEnvironment {
            fake: self.cluster.environment.clone(),
            job: job.map(|sequence| state.jobs[&sequence].clone()),
            state: state.clone(),
            observed: self.observed.clone(),
        };
        Run::new(user.to_owned(), params, state, Arc::new(environment))
    }

    /// Applies a log entry, and stores the records that it archives.
    pub fn apply(&mut self, body: Body) {
        let state = &mut self.cluster.state;
        let wall = self.observed.now;
        let elapsed_us = wall.0.abs_diff(state.wall.0);
        let header = RaftProposalHeader { wall, elapsed_us, proposer: 11 };
        let (_, effects) = state.apply(state.applied + 1, 1, Some(&Proposal { header, body }));
        for effect in effects {
            if let RaftApplyEffect::Archive(archived, job) = effect {
                self.store(archived.canonical.to_vec());
                if job.as_ref().is_some_and(|job| job.result.result_revision.is_some()) {
                    self.cluster.store_revision(job);
                }
            }
        }
    }

    fn store(&mut self, canonical: Vec<u8>) {
        let seen = Seen::read(&canonical);
        let fields = HistoryRecordIndexFields::from_json(&canonical);
        self.observed.records.push(Arc::new(Stored { canonical, seen, fields }));
    }

    /// Adds an `event` or an `audit` record. The present state follows the events.
    pub fn add_record(&mut self, sort: &str, name: &str, fields: Value) {
        self.apply(Body::Audit(Vec::new()));
        let log = self.cluster.state.applied;
        let mut record = json!({"by": 11, "format": 1, "log": log, "time": self.observed.now});
        record[sort] = json!(name);
        if sort == "audit" {
            record["count"] = json!(1);
        }
        for (key, value) in fields.as_object().unwrap() {
            record[key.as_str()] = value.clone();
        }
        let seen: Seen = serde_json::from_value(record.clone()).unwrap();
        match name {
            "silent" | "stopped" => self.observed.offline.extend(seen.node),
            "back" | "started" => self.observed.offline.retain(|node| Some(*node) != seen.node),
            "database_primary" => self.observed.primaries.extend(seen.reason.zip(seen.node)),
            _ => {}
        }
        self.store(canonical::to_vec(&record));
    }

    fn report_problem(&mut self, event: &str, key: &str, details: &str) {
        let (subject, text) = first_word(details);
        let id = (key.to_owned(), (subject != "-").then(|| subject.to_owned()));
        let text = if event == "problem" {
            self.observed.problems.insert(id.clone(), text.to_owned());
            text.to_owned()
        } else {
            self.observed.problems.remove(&id).expect("there is no such problem")
        };
        let problem = problem(&id, text);
        let fields = json!({
            "node": 11, "reason": problem.key, "problem": problem.id(), "text": problem.text,
        });
        self.add_record("event", event, fields);
    }

    fn ask(&self, user: &str, arguments: &str) -> String {
        let mut params = json!({});
        let mut shows_rows = false;
        let mut words = arguments.split_whitespace();
        while let Some(word) = words.next() {
            match word {
                "--rows" => shows_rows = true,
                "--since" | "--until" => params[&word[2..]] = json!(time(words.next().unwrap())),
                "--limit" => params["limit"] = words.next().unwrap().parse().unwrap(),
                _ => params["about"] = json!(word),
            }
        }
        let job = find_job("what_happened").unwrap();
        let params = match check_params(&job.declaration, params.as_object().unwrap()) {
            Ok(params) => params,
            Err(error) => return format!("refused: {error}"),
        };
        let answer = match run_now((job.run)(self.new_run(user, params, None))) {
            Ok(answer) => answer,
            Err(error) => return format!("failed: {error}"),
        };
        let mut lines: Vec<String> = serde_json::from_value(answer["answers"].clone()).unwrap();
        if shows_rows {
            for row in answer["rows"].as_array().unwrap() {
                let keys = ["time", "kind", "who", "what", "job", "text"];
                let cells = Vec::from_iter(keys.iter().filter_map(|key| row[*key].as_str()));
                lines.push(format!("row: {}", cells.join(" ").trim_end()));
            }
            lines.push(format!("rows left out: {}", answer["left_out"]));
        }
        lines.join("\n")
    }
}
