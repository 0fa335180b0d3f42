//! Tests how `tiebeamd check` and the node respond to flipped bits, truncation and deleted files.
//!
//! A node with several log segments, two snapshots, and a sealed and an open history segment is
//! prepared once and killed. Each case damages a copy. Acknowledged data must be intact, or the
//! node must refuse to start with an explanation, or the affected request must return an error.
//! Wrong or silently missing data is a finding. So is unrecoverable damage that `tiebeamd check`
//! does not report.

use super::daemon::{CrashTestNode, StartOutcome};
use super::damage::{self, CASES, CorruptionCase};
use super::ledger::{Ledger, history_after};
use super::load::{Call, CallResponse, FinishedJob};
use super::rounds::{print_findings, start_until_serving};
use super::rpc::Rpc;
use super::{Failure, Options, SplitMixRng, block_on};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use tiebeam_testkit::PATIENCE;

/// Size of a value. Log and history rotate their segments after a few hundred of these.
const VALUE_BYTES: usize = 56 << 10;
/// Maximum number of values to write while waiting for a sealed segment and a second snapshot.
const VALUES_MAX: u32 = 6_000;
/// Small values at the end, so that the newest segments have records of common size.
const TAIL: u32 = 60;
const CONCURRENT_CALLS: u32 = 4;

/// The outcome of one corruption case.
#[derive(Clone, Debug)]
pub struct CorruptionResult {
    /// Description of the damage.
    pub what: &'static str,
    /// The verdict of `tiebeamd check`.
    pub check: String,
    /// The node's behaviour.
    pub node: String,
    /// The violation, or `None` if the outcome is acceptable.
    pub wrong: Option<String>,
}

/// Results of all corruption cases.
#[derive(Clone, Debug, Default)]
pub struct CorruptionReport {
    /// One row per case.
    pub rows: Vec<CorruptionResult>,
    /// Jobs that were acknowledged before the damage.
    pub jobs: usize,
    /// The whole time.
    pub took: Duration,
}

impl CorruptionReport {
    /// Everything that is wrong.
    pub fn findings(&self) -> Vec<String> {
        let wrong =
            |row: &CorruptionResult| row.wrong.as_ref().map(|why| format!("{}: {why}", row.what));
        self.rows.iter().filter_map(wrong).collect()
    }

    /// Prints the table and the findings.
    pub fn print(&self) {
        let count = self.rows.len();
        let jobs = self.jobs;
        let took = self.took.as_secs_f64();
        println!("{count} cases of damage, {jobs} acknowledged jobs, {took:.1} s");
        println!("what | check says | node says | verdict");
        for CorruptionResult { what, check, node, wrong } in &self.rows {
            println!("{what} | {check} | {node} | {}", wrong.as_deref().unwrap_or("right"));
        }
        print_findings(&self.findings());
    }
}

/// Runs all cases and prints the report.
///
/// # Errors
/// The cases cannot be run. Violations are returned in the report.
pub fn bit_flips(options: &Options) -> Result<CorruptionReport, Failure> {
    let report = block_on(run_cases(options))?;
    report.print();
    Ok(report)
}

async fn run_cases(options: &Options) -> Result<CorruptionReport, Failure> {
    let begun = Instant::now();
    let mut subject = CrashTestNode::new("flip", options)?;
    subject.node.init_data();
    start_until_serving(&mut subject).await?;
    let mut dice = SplitMixRng::new(options.seed);
    let filled = fill(&mut subject, &mut dice).await;
    let mut ledger = filled.inspect_err(|_| subject.node.preserve_files())?;
    let sound = subject.node.data.clone();
    let mut report = CorruptionReport { jobs: ledger.ends().len(), ..CorruptionReport::default() };
    if !ledger.findings.is_empty() {
        return Err(ledger.findings.join("\n").into());
    }
    for case in CASES {
        let data = subject.node.folder.join("damaged");
        let _ = fs::remove_dir_all(&data);
        copy(&sound, &data)?;
        subject.node.set_data(data);
        let row = run_case(case, &mut subject, &mut ledger).await;
        let row = row.map_err(|error| format!("{}, seed {}: {error}", case.what, options.seed))?;
        if options.loud {
            println!("{row:?}");
        }
        report.rows.push(row);
    }
    report.took = begun.elapsed();
    Ok(report)
}

fn copy(from: &Path, to: &Path) -> Result<(), Failure> {
    let mut copy = Command::new("cp");
    copy.args(["-a", "--reflink=auto"]).arg(from).arg(to);
    if copy.status()?.success() { Ok(()) } else { Err("the folder cannot be copied".into()) }
}

/// Writes until the data directory has every file that the cases damage, and kills the node.
/// Restarts it between the two snapshots, to check that the log is still compacted up to the older
/// one.
async fn fill(subject: &mut CrashTestNode, dice: &mut SplitMixRng) -> Result<Ledger, Failure> {
    let mut rpc = subject.rpc()?;
    let mut ledger = Ledger::open(&rpc, subject.marks.clone()).await?;
    let mut written = 0;
    let mut again = false;
    let data = subject.node.data.clone();
    while written < VALUES_MAX {
        write(&rpc, &mut ledger, written, || dice.text(VALUE_BYTES)).await?;
        written += CONCURRENT_CALLS;
        // One case needs a full, an open and an empty segment. Only an idle node preallocates the
        // empty one, and further writes would soon let it drop the full one.
        wait_until("the log has an empty segment", || damage::has_preallocated_segment(&data))
            .await?;
        if damage::is_complete(&data)? {
            wait_until("the log is compacted", || !damage::has_first_log_segment(&data)).await?;
            for _ in 0..TAIL / CONCURRENT_CALLS {
                write(&rpc, &mut ledger, written, || "small".to_owned()).await?;
                written += CONCURRENT_CALLS;
            }
            subject.kill_all()?;
            // Compaction goes on until the node is dead, and may have left too few segments.
            if damage::is_complete(&data)? {
                return Ok(ledger);
            }
        } else if !again && damage::snapshot_count(&data)? == 1 {
            subject.kill()?;
        } else {
            continue;
        }
        start_until_serving(subject).await?;
        (rpc, again) = (subject.rpc()?, true);
    }
    Err(format!("a file that a case damages is missing after {written} values").into())
}

async fn wait_until(what: &str, is_true: impl Fn() -> bool) -> Result<(), Failure> {
    let begun = Instant::now();
    while !is_true() {
        if begun.elapsed() > PATIENCE {
            return Err(format!("timed out waiting until {what}").into());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// Writes a batch of values, each to a different path.
async fn write(
    rpc: &Rpc,
    ledger: &mut Ledger,
    first: u32,
    mut text: impl FnMut() -> String,
) -> Result<(), Failure> {
    let mut calls = Vec::new();
    for number in first..first + CONCURRENT_CALLS {
        let value = format!("{number} {}", text());
        let params = json!({"path": format!("app/rounds/v{}", number % 20), "value": value});
        let key = format!("flip-{number}");
        calls.push(Call { key, job: "config_set", params, response: CallResponse::Nothing });
    }
    let arguments = calls.iter().map(Call::arguments).collect();
    for (call, answer) in calls.iter_mut().zip(rpc.call_batch("job_exec", arguments).await?) {
        let end = FinishedJob::from_result(&answer?).ok_or("a config_set did not end")?;
        call.response = CallResponse::End(end);
    }
    ledger.record_calls(&calls);
    Ok(())
}

async fn run_case(
    case: &CorruptionCase,
    subject: &mut CrashTestNode,
    ledger: &mut Ledger,
) -> Result<CorruptionResult, Failure> {
    (case.damage)(&subject.node.data)?;
    let (sound, text) = subject.check()?;
    let named = text.lines().find(|line| line.contains("WRONG"));
    let check = match (sound, named) {
        (true, _) => "sound".to_owned(),
        (false, Some(line)) => line.to_owned(),
        (false, None) => text.lines().last().unwrap_or("nothing").to_owned(),
    };
    let mut row = CorruptionResult { what: case.what, check, node: String::new(), wrong: None };
    subject.clear_log()?;
    match subject.start().await? {
        refuses @ (StartOutcome::Ended(_) | StartOutcome::Damaged) => {
            let words = subject.log_tail(1);
            row.node = match refuses {
                StartOutcome::Ended(status) => format!("ends ({status}): {words}"),
                _ => format!("stays up for its health only: {words}"),
            };
            if matches!(refuses, StartOutcome::Ended(_)) {
                row.wrong = Some("it does not stay up to report the damage".to_owned());
            } else if words.trim().is_empty() || words.contains("panicked") {
                row.wrong = Some("it does not say why".to_owned());
            } else if !case.may_refuse {
                row.wrong = Some("it need not refuse: nothing is lost".to_owned());
            }
        }
        StartOutcome::Serving(_) => {
            let held = SurvivingData::query(&subject.rpc()?, ledger).await.map_err(|error| {
                format!("{}: {error}; the log ends with: {}", case.what, subject.log_tail(5))
            })?;
            row.node = format!("runs; {}", held.summary());
            row.wrong = held.wrong.first().cloned();
            if held.unreadable > 0 && sound && row.wrong.is_none() {
                row.wrong = Some("check calls it sound".to_owned());
            }
        }
    }
    if case.check_must_name && sound && row.wrong.is_none() {
        row.wrong = Some("check does not name it".to_owned());
    }
    subject.kill_all()?;
    let place = format!("{}/", subject.node.data.display());
    (row.check, row.node) = (row.check.replace(&place, ""), row.node.replace(&place, ""));
    Ok(row)
}

/// The data that a node with damaged files still serves.
#[derive(Default)]
struct SurvivingData {
    /// Jobs with the result that was acknowledged.
    right: usize,
    /// Number of jobs whose result query returned an error.
    unreadable: usize,
    /// The last error message.
    last_error: String,
    /// The verdict of `history_verify`.
    verified: String,
    /// Descriptions of wrong or silently missing data.
    wrong: Vec<String>,
}

impl SurvivingData {
    async fn query(rpc: &Rpc, ledger: &mut Ledger) -> Result<SurvivingData, Failure> {
        let mut held = SurvivingData::default();
        let ends = ledger.ends().to_vec();
        let ids = ends.iter().map(|end| json!([end.id])).collect();
        for (end, result) in ends.iter().zip(rpc.call_batch("job_result", ids).await?) {
            match result {
                Ok(result) if FinishedJob::from_result(&result).as_ref() == Some(end) => {
                    held.right += 1
                }
                Ok(result) => held
                    .wrong
                    .push(format!("{end:?} is now {:?}", FinishedJob::from_result(&result))),
                Err(error) => {
                    held.unreadable += 1;
                    held.last_error = error.to_string();
                    if held.last_error.contains("-32004") {
                        held.wrong.push(format!("{} is said not to exist", end.id));
                    }
                }
            }
        }
        ledger.compare_values(rpc).await?;
        held.wrong.append(&mut ledger.findings);
        held.check_search(rpc, &ends).await;
        held.verify(rpc).await?;
        Ok(held)
    }

    /// Checks that a history search finds every job or reports a failure.
    async fn check_search(&mut self, rpc: &Rpc, ends: &[FinishedJob]) {
        match history_after(rpc, 0).await {
            Err(error) => self.last_error = format!("job_history: {error}"),
            Ok(found) => {
                let missing: BTreeSet<&str> = ends
                    .iter()
                    .map(|end| end.id.as_str())
                    .filter(|id| !found.contains_key(*id))
                    .collect();
                let page = rpc.call("job_history", json!([{"limit": 1}])).await.unwrap_or_default();
                if !missing.is_empty() && page["missing"].is_array() {
                    self.last_error =
                        format!("job_history says that {} are missing", page["missing"]);
                } else if let Some(first) = missing.first() {
                    let count = missing.len();
                    self.wrong.push(format!("job_history is silent about {count}, as {first}"));
                }
            }
        }
    }

    async fn verify(&mut self, rpc: &Rpc) -> Result<(), Failure> {
        let result = rpc.call("job_exec", json!(["history_verify"])).await?;
        let output = &result["result_output"];
        self.verified = match (&output["ok"], result["result_desc"].as_str()) {
            (Value::Bool(true), _) => "chain verified".to_owned(),
            (Value::Bool(false), _) => {
                let what = output["problems"][0]["what"].as_str().unwrap_or("a gap");
                format!("history_verify names it: {what}")
            }
            (_, text) => format!("history_verify: {}", text.unwrap_or_default()),
        };
        let silent = output["ok"] == true && self.unreadable > 0;
        if silent {
            self.wrong.push("history_verify calls it sound".to_owned());
        }
        Ok(())
    }

    fn summary(&self) -> String {
        let errors = match self.unreadable {
            0 => self.last_error.clone(),
            count => format!("{count} told as unreadable ({})", self.last_error),
        };
        [format!("{} jobs right", self.right), errors, self.verified.clone()]
            .into_iter()
            .filter(|part| !part.is_empty())
            .collect::<Vec<_>>()
            .join("; ")
    }
}
