//! Verifies that every acknowledged job exists exactly once, with the same result.
//!
//! The ledger tracks every call of a run. After each crash, it checks that acknowledged jobs have
//! their acknowledged results, and resends unanswered calls with their request ids. The history
//! must contain exactly these jobs, their revisions must be contiguous, the configuration must
//! match the last writes, and no command may have run twice. Violations are collected as findings
//! and do not stop the check.

use super::Failure;
use super::load::{Call, CallResponse, FinishedJob, SHARED_PATH};
use super::rpc::Rpc;
use crate::final_record::wait_for_final_record;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Longest wait for the end of a job that the daemon takes up again.
const END_WAIT: Duration = tiebeam_testkit::PATIENCE;
/// Records of a page of history.
const PAGE: u64 = 500;
/// One acknowledged call in this many is resent. Its request id must return the original job.
const AGAIN_EVERY: usize = 8;
/// Maximum number of findings stored per run.
const FINDINGS_MAX: usize = 50;

/// Call and job counts of a run.
#[derive(Clone, Debug, Default)]
pub struct CallStats {
    /// Calls that were acknowledged before a crash.
    pub acknowledged: u64,
    /// Calls without an answer, sent again after it.
    pub sent_again: u64,
    /// Resent calls that had already run, so that the request id returned the original job.
    pub had_run: u64,
    /// Jobs in all.
    pub jobs: u64,
    /// Jobs that did not end with 0, commands aside.
    pub failed: u64,
    /// Commands by `result_code`.
    pub commands: BTreeMap<i64, u64>,
    /// Indeterminate commands whose marker shows that they ran.
    pub doubtful_ran: u64,
}

impl CallStats {
    /// Adds another's counts.
    pub fn add(&mut self, other: &CallStats) {
        self.acknowledged += other.acknowledged;
        self.sent_again += other.sent_again;
        self.had_run += other.had_run;
        self.jobs += other.jobs;
        self.failed += other.failed;
        self.doubtful_ran += other.doubtful_ran;
        for (code, count) in &other.commands {
            *self.commands.entry(*code).or_default() += count;
        }
    }
}

/// The expected state of a run, and the violations found.
#[derive(Default)]
pub struct Ledger {
    /// Counts.
    pub tally: CallStats,
    /// Descriptions of the violations.
    pub findings: Vec<String>,
    /// Whether each writer's user exists.
    pub users: BTreeMap<u64, bool>,
    marks: PathBuf,
    ends: Vec<FinishedJob>,
    values: BTreeMap<String, (u64, Value)>,
    commands: BTreeMap<String, i64>,
    newest: u64,
    revision: u64,
}

fn sequence(id: &str) -> u64 {
    id.split_once('.').and_then(|(_, sequence)| sequence.parse().ok()).unwrap_or_default()
}

impl Ledger {
    /// The ledger of a node that has just been made, or whose jobs so far are of no interest.
    ///
    /// # Errors
    /// The node does not answer.
    pub async fn open(rpc: &Rpc, marks: PathBuf) -> Result<Ledger, Failure> {
        let newest = newest(rpc).await?;
        let revision = revision(rpc).await?;
        Ok(Ledger { marks, newest, revision, ..Ledger::default() })
    }

    /// The jobs whose ends are known.
    pub fn ends(&self) -> &[FinishedJob] {
        &self.ends
    }

    /// Resynchronizes with the daemon, ignoring all jobs since the last round.
    ///
    /// # Errors
    /// The daemon does not answer.
    pub async fn skip(&mut self, rpc: &Rpc) -> Result<(), Failure> {
        self.newest = newest(rpc).await?;
        self.revision = revision(rpc).await?;
        Ok(())
    }

    /// The revision that last wrote a path, as far as acknowledged jobs tell; 0 if none did.
    pub fn revision_of(&self, path: &str) -> u64 {
        self.values.get(path).map_or(0, |(revision, _)| *revision)
    }

    fn add_finding(&mut self, what: String) {
        if self.findings.len() < FINDINGS_MAX {
            self.findings.push(what);
        }
    }

    /// Verifies a round's calls against the daemon, and resends the unanswered ones.
    ///
    /// # Errors
    /// The daemon does not answer; findings are no errors.
    pub async fn verify_round(&mut self, rpc: &Rpc, mut calls: Vec<Call>) -> Result<(), Failure> {
        self.compare(rpc, &calls).await?;
        self.send_again(rpc, &mut calls).await?;
        self.await_ends(rpc, &mut calls).await?;
        self.compare_history(rpc, &calls).await?;
        self.record_calls(&calls);
        self.compare_values(rpc).await?;
        self.compare_old_values(rpc, &calls).await?;
        self.compare_marks(rpc, &calls).await
    }

    /// Checks that acknowledged results are unchanged and reports refused calls. The history check
    /// catches any job that a refused call created.
    async fn compare(&mut self, rpc: &Rpc, calls: &[Call]) -> Result<(), Failure> {
        let acknowledged =
            calls.iter().filter(|call| call.response != CallResponse::Nothing).count();
        self.tally.acknowledged += acknowledged as u64;
        for call in calls {
            if let CallResponse::Refused(why) = &call.response {
                self.add_finding(format!("{} {} was refused: {why}", call.job, call.key));
            }
        }
        let ends = calls.iter().filter_map(|call| match &call.response {
            CallResponse::End(end) => Some(end.clone()),
            _ => None,
        });
        let ends: Vec<FinishedJob> = ends.collect();
        self.compare_ends(rpc, &ends).await
    }

    async fn compare_ends(&mut self, rpc: &Rpc, ends: &[FinishedJob]) -> Result<(), Failure> {
        let ids = ends.iter().map(|end| json!([end.id])).collect();
        for (end, result) in ends.iter().zip(rpc.call_batch("job_result", ids).await?) {
            let now = match result {
                Ok(result) => FinishedJob::from_result(&result),
                Err(error) => {
                    self.add_finding(format!("{end:?} was acknowledged; job_result now: {error}"));
                    continue;
                }
            };
            if now.as_ref() != Some(end) {
                self.add_finding(format!("{end:?} was acknowledged; job_result now: {now:?}"));
            }
        }
        Ok(())
    }

    /// Rechecks every job of the run and returns their number.
    ///
    /// # Errors
    /// The daemon does not answer.
    pub async fn compare_all(&mut self, rpc: &Rpc) -> Result<usize, Failure> {
        let ends = std::mem::take(&mut self.ends);
        let compared = self.compare_ends(rpc, &ends).await;
        self.ends = ends;
        compared.map(|()| self.ends.len())
    }

    /// Resends all unanswered calls and a sample of the others, with their request ids.
    async fn send_again(&mut self, rpc: &Rpc, calls: &mut [Call]) -> Result<(), Failure> {
        let is_open = |call: &Call| call.response == CallResponse::Nothing;
        let chosen: Vec<usize> =
            (0..calls.len()).filter(|at| is_open(&calls[*at]) || at % AGAIN_EVERY == 0).collect();
        let arguments = chosen.iter().map(|at| calls[*at].arguments()).collect();
        let newest_before = newest(rpc).await?;
        for (at, answer) in chosen.into_iter().zip(rpc.call_batch("job_start", arguments).await?) {
            let call = &mut calls[at];
            let id = match answer {
                Ok(answer) => answer.as_str().unwrap_or_default().to_owned(),
                Err(error) => {
                    let key = call.key.clone();
                    self.add_finding(format!("{key} sent again: {error}"));
                    continue;
                }
            };
            let first = match &call.response {
                CallResponse::Nothing => None,
                CallResponse::Id(first) | CallResponse::End(FinishedJob { id: first, .. }) => {
                    Some(first)
                }
                CallResponse::Refused(_) => continue,
            };
            match first {
                Some(first) if *first != id => {
                    let what = format!("{} was {first}; sent again it is {id}", call.key);
                    self.add_finding(what);
                }
                Some(_) => {}
                None => {
                    self.tally.sent_again += 1;
                    self.tally.had_run += u64::from(sequence(&id) <= newest_before);
                    call.response = CallResponse::Id(id);
                }
            }
        }
        Ok(())
    }

    /// Waits for the jobs that still run.
    async fn await_ends(&mut self, rpc: &Rpc, calls: &mut [Call]) -> Result<(), Failure> {
        let begun = Instant::now();
        loop {
            let open: Vec<(usize, String)> = calls
                .iter()
                .enumerate()
                .filter_map(|(at, call)| match &call.response {
                    CallResponse::Id(id) => Some((at, id.clone())),
                    _ => None,
                })
                .collect();
            if open.is_empty() {
                return Ok(());
            }
            if begun.elapsed() > END_WAIT {
                self.add_finding(format!("{open:?} did not end within {END_WAIT:?}"));
                return Ok(());
            }
            let ids = open.iter().map(|(_, id)| json!([id])).collect();
            for ((at, id), result) in open.iter().zip(rpc.call_batch("job_result", ids).await?) {
                match result.map(|result| FinishedJob::from_result(&result)) {
                    Ok(Some(end)) => calls[*at].response = CallResponse::End(end),
                    Ok(None) => {}
                    Err(error) => {
                        self.add_finding(format!("{id} was acknowledged; job_result now: {error}"));
                        calls[*at].response = CallResponse::Refused(error.to_string());
                    }
                }
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// The history holds the jobs of the round, each once, and no other; their revisions are the
    /// next ones without a gap.
    async fn compare_history(&mut self, rpc: &Rpc, calls: &[Call]) -> Result<(), Failure> {
        let mut expected = BTreeMap::new();
        for call in calls {
            if let CallResponse::End(FinishedJob { id, .. }) | CallResponse::Id(id) = &call.response
                && let Some(other) = expected.insert(id.clone(), call.key.clone())
            {
                self.add_finding(format!("{id} is the job of {other} and of {}", call.key));
            }
        }
        let recorded = wait_for_history(rpc, self.newest, &expected).await?;
        let mut revisions = BTreeSet::new();
        for (id, revision) in &recorded {
            if expected.remove(id).is_none() {
                self.add_finding(format!("{id} is a job that nobody called, or ran a second time"));
            }
            if let Some(revision) = revision
                && !revisions.insert(*revision)
            {
                self.add_finding(format!("revision {revision} was made twice"));
            }
        }
        for (id, key) in expected {
            self.add_finding(format!("{key} is {id}, and the history does not have it"));
        }
        let now = revision(rpc).await?;
        if !revisions.iter().copied().eq(self.revision + 1..=now) {
            let from = self.revision;
            let made = revisions.len();
            self.add_finding(format!(
                "from revision {from} to {now}, jobs made {made}: {revisions:?}"
            ));
        }
        self.revision = now;
        self.newest = recorded.keys().map(|id| sequence(id)).max().unwrap_or(self.newest);
        Ok(())
    }

    /// Records the effects of finished jobs in the ledger.
    pub fn record_calls(&mut self, calls: &[Call]) {
        for call in calls {
            let CallResponse::End(end) = &call.response else { continue };
            self.tally.jobs += 1;
            self.ends.push(end.clone());
            match call.job {
                "command_run" => {
                    self.commands.insert(call.key.clone(), end.code);
                    *self.tally.commands.entry(end.code).or_default() += 1;
                    continue;
                }
                "config_set" => self.note_value(&call.params, end),
                "user_create" | "user_delete" if end.code == 0 => {
                    let name = call.params["username"].as_str().unwrap_or_default();
                    let number = name.trim_start_matches("writer").parse().unwrap_or_default();
                    self.users.insert(number, call.job == "user_create");
                }
                _ => {}
            }
            if end.code != 0 {
                self.tally.failed += 1;
                self.add_finding(format!("{} {} ended with {}", call.job, call.key, end.code));
            }
        }
    }

    fn note_value(&mut self, params: &Value, end: &FinishedJob) {
        let (Some(path), Some(revision)) = (params["path"].as_str(), end.revision) else {
            self.add_finding(format!("{} changed nothing: {params}", end.id));
            return;
        };
        let newest = self.values.get(path).is_none_or(|(older, _)| *older < revision);
        if newest {
            self.values.insert(path.to_owned(), (revision, params["value"].clone()));
        }
    }

    /// Every path has the value of the newest revision that wrote it.
    ///
    /// # Errors
    /// The daemon does not answer.
    pub async fn compare_values(&mut self, rpc: &Rpc) -> Result<(), Failure> {
        if self.values.is_empty() {
            return Ok(());
        }
        let tree = rpc.read("config_get", json!({"path": "app"})).await?;
        let mut wrong = Vec::new();
        for (path, (revision, value)) in &self.values {
            let there = path.split('/').skip(1).fold(&tree, |tree, name| &tree[name]);
            if there != value {
                let short = |value: &Value| value.to_string().chars().take(60).collect::<String>();
                let there = short(there);
                let value = short(value);
                wrong.push(format!("{path} is {there}; revision {revision} made it {value}"));
            }
        }
        wrong.into_iter().for_each(|what| self.add_finding(what));
        Ok(())
    }

    /// Each record of the shared path has the value of the revision before as its old value. An
    /// undo would otherwise restore a wrong one.
    async fn compare_old_values(&mut self, rpc: &Rpc, calls: &[Call]) -> Result<(), Failure> {
        let mut writes: Vec<(u64, &str, &Value)> = Vec::new();
        for call in calls.iter().filter(|call| call.params["path"] == SHARED_PATH) {
            if let CallResponse::End(end) = &call.response
                && let Some(revision) = end.revision
            {
                writes.push((revision, end.id.as_str(), &call.params["value"]));
            }
        }
        writes.sort_by_key(|write| write.0);
        let ids = writes.iter().skip(1).map(|write| json!([write.1])).collect();
        for (pair, record) in writes.windows(2).zip(rpc.call_batch("job_info", ids).await?) {
            let ((_, _, old), (_, id, value)) = (pair[0], pair[1]);
            let right = json!([{"old": old, "op": "replace", "path": SHARED_PATH, "value": value}]);
            let record = record?;
            let change = &record["change"];
            if *change != right {
                self.add_finding(format!("{id} has recorded {change}, and not {right}"));
            }
        }
        Ok(())
    }

    /// Checks that no command ran twice, that successful commands ran, that refused commands left
    /// no marker, and that indeterminate commands have evidence.
    async fn compare_marks(&mut self, rpc: &Rpc, calls: &[Call]) -> Result<(), Failure> {
        if !calls.iter().any(|call| call.job == "command_run") {
            return Ok(());
        }
        let mut marks: BTreeMap<String, u32> = BTreeMap::new();
        for line in fs::read_to_string(&self.marks).unwrap_or_default().lines() {
            *marks.entry(line.to_owned()).or_default() += 1;
        }
        let mut wrong: Vec<String> = marks
            .iter()
            .filter(|(_, times)| **times > 1)
            .map(|(key, times)| format!("the command of {key} ran {times} times"))
            .collect();
        for call in calls.iter().filter(|call| call.job == "command_run") {
            let CallResponse::End(end) = &call.response else { continue };
            let ran = marks.contains_key(&call.key);
            if end.code == 0 && !ran {
                wrong.push(format!("the command of {} is ok and did not run", call.key));
            }
            if end.code == 7 {
                self.tally.doubtful_ran += u64::from(ran);
            }
            if end.code != 0 {
                wrong.extend(check_evidence(rpc, end, ran).await?);
            }
        }
        wrong.into_iter().for_each(|what| self.add_finding(what));
        Ok(())
    }
}

/// Checks the record of an unsuccessful command and returns the violation, if any.
async fn check_evidence(
    rpc: &Rpc,
    end: &FinishedJob,
    ran: bool,
) -> Result<Option<String>, Failure> {
    let record = rpc.call("job_info", json!([end.id])).await?;
    let command = &record["commands"][0];
    let result = command["result"].as_str().unwrap_or_default();
    let has_evidence = command["evidence"].as_str().is_some_and(|text| !text.is_empty());
    let right = match result {
        "indeterminate" => has_evidence && end.code == 7,
        "refused" => has_evidence && !ran,
        // A shim that is killed together with its program may see the program exit first.
        "failed" => end.code == 1,
        _ => false,
    };
    let shown =
        format!("{end:?}, its program {}: {command}", if ran { "ran" } else { "did not run" });
    Ok((!right).then_some(shown))
}

async fn revision(rpc: &Rpc) -> Result<u64, Failure> {
    let cluster = rpc.read("cluster_info", json!({})).await?;
    cluster["revision"].as_u64().ok_or_else(|| "cluster_info has no revision".into())
}

/// The highest job number. The newest record may be a login or an event, which has no job, and jobs
/// are listed by their ends. So this reads a whole page.
async fn newest(rpc: &Rpc) -> Result<u64, Failure> {
    let page = rpc.call("job_history", json!([{"limit": PAGE}])).await?;
    let records = page["records"].as_array().into_iter().flatten();
    Ok(records.filter_map(|record| record["job"].as_str()).map(sequence).max().unwrap_or_default())
}

/// Like [`history_after`], but waits for the expected jobs. An acknowledged change enters the
/// history only with its commit timestamp, which can take a while on a busy machine.
async fn wait_for_history(
    rpc: &Rpc,
    newest: u64,
    expected: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, Option<u64>>, Failure> {
    let recorded = history_after(rpc, newest).await?;
    let missing = Vec::from_iter(expected.keys().filter(|id| !recorded.contains_key(*id)));
    if missing.is_empty() {
        return Ok(recorded);
    }
    for id in missing {
        let call = async |method: &str, params| rpc.call(method, params).await;
        if wait_for_final_record(&json!(id), call).await.is_err() {
            // The caller reports each job that is still missing.
            break;
        }
    }
    history_after(rpc, newest).await
}

/// The jobs of the history with numbers above `newest`, and the revisions that they made.
///
/// # Errors
/// The daemon does not answer, or says that it cannot read its history.
pub async fn history_after(
    rpc: &Rpc,
    newest: u64,
) -> Result<BTreeMap<String, Option<u64>>, Failure> {
    let mut recorded = BTreeMap::new();
    let mut cursor = Value::Null;
    loop {
        let filter = json!({"limit": PAGE, "cursor": cursor});
        let mut page = rpc.call("job_history", json!([filter])).await?;
        let records = page["records"].as_array().cloned().unwrap_or_default();
        let mut reached = false;
        for record in &records {
            let Some(id) = record["job"].as_str() else { continue };
            reached |= sequence(id) <= newest;
            if sequence(id) > newest {
                recorded.insert(id.to_owned(), record["revision"].as_u64());
            }
        }
        cursor = page["cursor"].take();
        // Read one more page, because records enter the history in order of completion rather than
        // by number.
        if cursor.is_null() || (reached && records.iter().all(|r| is_older(r, newest))) {
            return Ok(recorded);
        }
    }
}

fn is_older(record: &Value, newest: u64) -> bool {
    record["job"].as_str().is_none_or(|id| sequence(id) <= newest)
}
