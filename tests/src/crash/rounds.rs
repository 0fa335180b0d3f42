//! Code shared by the crash rounds: the daemon, its ledger, the random generator and the round
//! loop.
//!
//! [`super::kill`] and [`super::power`] define how a round ends. This module starts and stops
//! writers, formats failures, and preserves the files of a failed run.

use super::daemon::{CrashTestNode, StartOutcome};
use super::ledger::Ledger;
use super::load::{Call, CallResponse, Writer, WriterTask};
use super::{Failure, Options, SplitMixRng};
use serde_json::json;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Writers at once.
const WRITERS: u64 = 4;
/// Number of log lines included in a failure message.
const LOG_TAIL_LINES: usize = 20;

/// The daemon, ledger and random generator of a run.
pub(super) struct CrashFixture {
    pub subject: CrashTestNode,
    pub ledger: Ledger,
    pub dice: SplitMixRng,
}

/// One kind of rounds.
pub(super) trait Rounds {
    fn fixture(&mut self) -> &mut CrashFixture;

    /// Makes a round, counted from 0.
    async fn round(&mut self, round: u32) -> Result<(), Failure>;
}

/// Runs rounds until the first finding. Returns the number of rounds run.
pub(super) async fn run(kind: &mut impl Rounds, options: &Options) -> Result<u32, Failure> {
    for round in 0..options.rounds {
        let ended = kind.round(round).await;
        let CrashFixture { subject, ledger, .. } = kind.fixture();
        let found = !ledger.findings.is_empty();
        if found || ended.is_err() {
            subject.node.preserve_files();
        }
        ended.map_err(|error| {
            let words = subject.log_tail(LOG_TAIL_LINES);
            let findings = ledger.findings.join("\n");
            format!("round {round}, seed {}: {error}\n{findings}\n{words}", options.seed)
        })?;
        if found {
            return Ok(round + 1);
        }
    }
    Ok(options.rounds)
}

/// Writers that call until they are stopped.
pub(super) struct Load {
    stop: Arc<AtomicBool>,
    writings: Vec<WriterTask>,
}

impl CrashFixture {
    /// Starts the writers of a round; `marks` is where their commands leave marks, if they may run
    /// any.
    pub(super) fn load(&mut self, round: &str, marks: Option<PathBuf>) -> Result<Load, Failure> {
        let mut load = Load { stop: Arc::default(), writings: Vec::new() };
        for number in 0..WRITERS {
            let writer = Writer {
                number,
                round: round.to_owned(),
                user: self.ledger.users.get(&number).copied().unwrap_or(false),
                marks: marks.clone(),
                dice: SplitMixRng::new(self.dice.next_u64()),
            };
            load.writings.push(writer.spawn(self.subject.rpc()?, load.stop.clone()));
        }
        Ok(load)
    }
}

impl Load {
    /// Stops the writers and returns their calls with the responses.
    pub(super) async fn end(self) -> Result<Vec<Call>, Failure> {
        self.stop.store(true, Ordering::Relaxed);
        let mut calls = Vec::new();
        for writing in self.writings {
            calls.extend(writing.await?);
        }
        Ok(calls)
    }
}

/// Returns an unanswered `history_verify` call, which the ledger then sends.
pub(super) fn verification(round: u32) -> Call {
    let key = format!("verify-{round}");
    Call { key, job: "history_verify", params: json!({}), response: CallResponse::Nothing }
}

/// Starts the daemon and returns the time until its first response.
pub(super) async fn start_until_serving(subject: &mut CrashTestNode) -> Result<Duration, Failure> {
    match subject.start().await? {
        StartOutcome::Serving(after) => Ok(after),
        StartOutcome::Damaged => {
            subject.node.preserve_files();
            Err(format!("the daemon found damage: {}", subject.log_tail(3)).into())
        }
        StartOutcome::Ended(status) => {
            subject.node.preserve_files();
            Err(format!("the daemon did not start ({status}): {}", subject.log_tail(1)).into())
        }
    }
}

/// Prints what is wrong.
pub(super) fn print_findings(findings: &[String]) {
    println!("{} findings", findings.len());
    for finding in findings {
        println!("  {finding}");
    }
}
