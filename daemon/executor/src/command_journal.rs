//! A command's journal file on its node: the lines, their summary, and the decisions based on them.
//!
//! The only writers are the daemon and the shim, which is the process that supervises the command.
//! Each writer locks the journal, reads it and then appends. So if a starting shim races with a
//! daemon that forbids the start, the later writer sees the earlier writer's line. `P` is the
//! caller's type for identifying a process.
//!
//! The usual order of lines is `intent` (daemon, before the spawn) → `running` (shim, before it
//! starts the program) → `spawned` → `ended` (shim). An `intent` without `running` means that the
//! program did not run. `void` withdraws that intent, and `refused` forbids all later intents. The
//! daemon writes `lost` if a shim exited without writing `ended`.

use crate::command_result::CommandExitDetails;
use crate::fault_injection::{FaultInjector, InjectableExecutorFault};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// One line of a command's journal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "line", rename_all = "lowercase")]
pub enum JournalLine<P> {
    /// The daemon is about to start a shim, which is the process that runs and supervises the
    /// command.
    Intent {
        /// Identifies this attempt. Only the shim that received this nonce may start the program.
        nonce: String,
        /// The raft term of the master that requested the command.
        epoch: u64,
        /// The digest of the arguments, as in the intent entry of the log.
        digest: String,
        /// Wall clock, microseconds.
        at_us: i64,
    },
    /// The shim is running and is about to start the program.
    Running {
        /// The nonce of the attempt.
        nonce: String,
        /// The shim's process.
        shim: P,
        /// The cgroup of the program's process tree, if a cgroup could be created.
        cgroup: Option<PathBuf>,
        /// Wall clock, microseconds.
        at_us: i64,
    },
    /// The program's process exists.
    Spawned {
        /// The program's process id.
        pid: i32,
    },
    /// The program and its process tree have ended.
    Ended(Box<CommandExitDetails>),
    /// The attempt was withdrawn before the program ran.
    Void {
        /// The nonce of the attempt.
        nonce: String,
        why: String,
    },
    /// The command was fenced (barred from starting) before it ran, and never will run.
    Refused {
        /// The raft term of the master that barred the command from starting.
        epoch: u64,
        why: String,
        /// Wall clock, microseconds.
        at_us: i64,
    },
    /// The shim exited without writing `ended`.
    Lost {
        evidence: String,
        /// Wall clock, microseconds.
        at_us: i64,
    },
}

#[derive(Clone, Debug)]
pub struct CommandJournalSummary<P> {
    /// The nonce, the master's raft term and the argument digest of the current start attempt.
    pub intent: Option<(String, u64, String)>,
    /// The process that supervises the command (the shim), with its cgroup and its start time.
    pub running: Option<(P, Option<PathBuf>, i64)>,
    /// The program's process.
    pub program: Option<i32>,
    pub ended: Option<Box<CommandExitDetails>>,
    pub refused: Option<String>,
    /// Diagnostic details if the supervising shim process exited without recording the command's
    /// end.
    pub lost: Option<String>,
    /// The number of complete lines that fail their checksum, because of an external edit or disk
    /// corruption.
    pub damaged: usize,
}

impl<P: Serialize + DeserializeOwned> CommandJournalSummary<P> {
    /// Parses a journal, and returns its summary and the length of its complete lines. A last line
    /// without a line feed was torn by a crash and is ignored.
    pub fn parse(bytes: &[u8]) -> (CommandJournalSummary<P>, u64) {
        let complete = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let mut summary = CommandJournalSummary::default();
        for line in bytes.get(..complete).unwrap_or_default().split(|byte| *byte == b'\n') {
            match decode_journal_line(line) {
                _ if line.is_empty() => {}
                Some(line) => summary.add_line(line),
                None => summary.damaged += 1,
            }
        }
        (summary, complete as u64)
    }

    /// Updates the summary with one journal line.
    pub fn add_line(&mut self, line: JournalLine<P>) {
        match line {
            JournalLine::Intent { nonce, epoch, digest, .. } => {
                self.intent = Some((nonce, epoch, digest));
            }
            JournalLine::Running { shim, cgroup, at_us, .. } => {
                self.running = Some((shim, cgroup, at_us));
            }
            JournalLine::Spawned { pid } => self.program = Some(pid),
            JournalLine::Ended(end) => self.ended = Some(end),
            JournalLine::Void { nonce, .. } => {
                if self.running.is_none() && self.intent.as_ref().is_some_and(|i| i.0 == nonce) {
                    self.intent = None;
                }
            }
            JournalLine::Refused { why, .. } => self.refused = Some(why),
            JournalLine::Lost { evidence, .. } => self.lost = Some(evidence),
        }
    }

    /// Whether the shim process of the start attempt with this nonce may start the program.
    pub fn can_start_program(&self, nonce: &str, faults: &impl FaultInjector) -> bool {
        self.is_attempt_pending(nonce)
            || faults.should_skip_step(InjectableExecutorFault::ReadJournal)
    }

    /// Whether the start attempt with this nonce is the current attempt and has not started the
    /// program. Only such an attempt may be withdrawn.
    pub fn is_attempt_pending(&self, nonce: &str) -> bool {
        self.intent.as_ref().is_some_and(|intent| intent.0 == nonce)
            && self.running.is_none()
            && self.refused.is_none()
            && self.damaged == 0
    }

    /// Decides whether the command with this digest may start.
    pub fn decide_command_start(
        &self,
        digest: &str,
        faults: &impl FaultInjector,
    ) -> CommandStartDecision {
        if faults.should_skip_step(InjectableExecutorFault::ReadJournal) {
            return CommandStartDecision::Begin;
        }
        if self.intent.as_ref().is_some_and(|(_, _, known)| known != digest) {
            return CommandStartDecision::OtherArguments;
        }
        match self.intent.is_none() && self.refused.is_none() && self.damaged == 0 {
            true => CommandStartDecision::Begin,
            false => CommandStartDecision::Known,
        }
    }

    /// Whether a `refused` line may be written to bar an abandoned command from starting. False if
    /// the command may have run or is already barred.
    pub fn can_fence_command(&self) -> bool {
        let may_have_run = self.running.is_some() || self.ended.is_some() || self.damaged > 0;
        !may_have_run && self.refused.is_none()
    }

    /// Whether the command has a start attempt that has neither ended nor been barred from
    /// starting.
    pub fn has_active_attempt(&self) -> bool {
        self.intent.is_some() && self.ended.is_none() && self.refused.is_none()
    }

    /// The nonce of a start attempt that no shim (the command's supervisor process) has claimed
    /// yet.
    ///
    /// The previous daemon may have exited before it spawned that shim, and the command would then
    /// stay in the state `Starting` forever. A restarted daemon therefore withdraws the attempt
    /// with a `void` line in the journal. If a shim was spawned after all, it finds that line and
    /// does not run the program.
    pub fn orphaned_attempt_nonce(&self) -> Option<&str> {
        let nonce = self.intent.as_ref().map(|intent| intent.0.as_str());
        nonce.filter(|nonce| self.is_attempt_pending(nonce))
    }

    /// The command's status. `is_alive` checks whether the process that supervises the command (the
    /// shim) is still running.
    pub fn status(&self, is_alive: impl FnOnce(&P) -> bool) -> CommandJournalStatus<'_> {
        if let Some(end) = &self.ended {
            return CommandJournalStatus::Ended(end);
        }
        if let Some(evidence) = &self.lost {
            return CommandJournalStatus::Unknown(evidence.clone());
        }
        if self.damaged > 0 {
            let evidence = format!("{} lines of its journal are damaged", self.damaged);
            return CommandJournalStatus::Unknown(evidence);
        }
        if let Some(why) = &self.refused {
            return CommandJournalStatus::Refused(why);
        }
        match (&self.running, &self.intent) {
            (Some((shim, ..)), _) if is_alive(shim) => CommandJournalStatus::Running,
            (Some(_), _) => CommandJournalStatus::Vanished,
            (None, Some(_)) => CommandJournalStatus::Starting,
            (None, None) => CommandJournalStatus::NotStarted,
        }
    }

    /// Decides how to handle the failure of the start attempt with this nonce.
    pub fn classify_failed_start(&self, nonce: &str) -> FailedCommandStartOutcome<'_> {
        match (&self.running, &self.refused) {
            _ if self.is_attempt_pending(nonce) => FailedCommandStartOutcome::Void,
            (Some(_), _) => FailedCommandStartOutcome::Begun,
            (None, Some(why)) => FailedCommandStartOutcome::Refused(why),
            (None, None) => FailedCommandStartOutcome::AlreadyVoid,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandStartDecision {
    /// The caller writes the `intent` line, then starts the shim process that runs the command.
    Begin,
    /// The journal already has a start attempt for this command key, with a different argument
    /// digest.
    OtherArguments,
    /// The command must not be started, because its journal already has a start attempt, a refusal
    /// or a damaged line. [`CommandJournalSummary::status`] returns the command's state.
    Known,
}

#[derive(Clone, Debug, PartialEq)]
pub enum CommandJournalStatus<'a> {
    /// The command has not run and may be started.
    NotStarted,
    /// The journal has the `intent` line, but the supervising shim process has not started the
    /// program yet.
    Starting,
    /// The command's shim is running.
    Running,
    /// The supervising shim process exited without writing the journal's `ended` line. The caller
    /// confirms this while holding the journal's lock, and then writes a `lost` line.
    Vanished,
    Ended(&'a CommandExitDetails),
    /// The command may have run. Only inspecting its effects can tell.
    Unknown(String),
    /// The command did not run and never will.
    Refused(&'a str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailedCommandStartOutcome<'a> {
    /// The start failed. The caller must withdraw the attempt by appending a `void` line to the
    /// journal.
    Void,
    /// The shim did start the program.
    Begun,
    /// The command was barred from starting in the meantime, for this reason.
    Refused(&'a str),
    /// The start failed, and the shim process has already withdrawn the attempt with a `void` line
    /// in the journal.
    AlreadyVoid,
}

/// Encodes a journal line as its CRC-32C in hex, a space, the JSON and a line feed.
///
/// # Errors
/// The line cannot be written as JSON.
pub fn encode_journal_line<P: Serialize>(
    line: &JournalLine<P>,
) -> Result<Vec<u8>, serde_json::Error> {
    let json = serde_json::to_string(line)?;
    Ok(format!("{:08x} {json}\n", crc32c::crc32c(json.as_bytes())).into_bytes())
}

fn decode_journal_line<P: DeserializeOwned>(line: &[u8]) -> Option<JournalLine<P>> {
    let (sum, json) = std::str::from_utf8(line).ok()?.split_once(' ')?;
    let sum = u32::from_str_radix(sum, 16).ok()?;
    (sum == crc32c::crc32c(json.as_bytes())).then(|| serde_json::from_str(json).ok())?
}

impl<P> Default for CommandJournalSummary<P> {
    fn default() -> CommandJournalSummary<P> {
        let intent = None;
        let running = None;
        let program = None;
        let ended = None;
        CommandJournalSummary {
            intent,
            running,
            program,
            ended,
            refused: None,
            lost: None,
            damaged: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault_injection::NoFaults;

    fn intent(nonce: &str) -> JournalLine<u8> {
        JournalLine::Intent { nonce: nonce.into(), epoch: 3, digest: "d".into(), at_us: 1 }
    }

    fn summary(lines: impl IntoIterator<Item = JournalLine<u8>>) -> CommandJournalSummary<u8> {
        let mut summary = CommandJournalSummary::default();
        lines.into_iter().for_each(|line| summary.add_line(line));
        summary
    }

    fn running(nonce: &str) -> JournalLine<u8> {
        JournalLine::Running { nonce: nonce.into(), shim: 7, cgroup: None, at_us: 2 }
    }

    #[test]
    fn torn_line_is_ignored_and_changed_line_is_damage() {
        let mut bytes = encode_journal_line(&intent("a")).unwrap();
        let complete = bytes.len();
        for cut in 0..complete {
            let (summary, length) = CommandJournalSummary::<u8>::parse(&bytes[..cut]);
            assert_eq!((summary.intent, summary.damaged, length), (None, 0, 0), "{cut}");
        }
        assert!(CommandJournalSummary::<u8>::parse(&bytes).0.is_attempt_pending("a"));
        bytes[complete - 4] ^= 1;
        let (summary, _) = CommandJournalSummary::<u8>::parse(&bytes);
        assert_eq!(summary.damaged, 1);
        assert!(!summary.is_attempt_pending("a"));
        // The damaged line's content is unknown, so the command is neither started nor fenced.
        assert_eq!(summary.decide_command_start("d", &NoFaults), CommandStartDecision::Known);
        assert!(!summary.can_fence_command());
    }

    #[test]
    fn only_the_current_attempt_may_begin() {
        let mut summary = summary([intent("a")]);
        summary.add_line(JournalLine::Void { nonce: "other".into(), why: String::new() });
        assert!(summary.is_attempt_pending("a"));
        summary.add_line(JournalLine::Void { nonce: "a".into(), why: String::new() });
        assert!(!summary.is_attempt_pending("a"));
        summary.add_line(intent("b"));
        assert!(summary.is_attempt_pending("b") && !summary.is_attempt_pending("a"));
        summary.add_line(JournalLine::Refused { epoch: 4, why: "cancelled".into(), at_us: 2 });
        assert!(!summary.is_attempt_pending("b"));
    }

    #[test]
    fn started_command_is_not_started_again() {
        let begin = |lines: &[JournalLine<u8>]| {
            summary(lines.to_vec()).decide_command_start("d", &NoFaults)
        };
        let void = JournalLine::Void { nonce: "a".into(), why: String::new() };
        let refused = JournalLine::Refused { epoch: 4, why: String::new(), at_us: 2 };
        assert_eq!(begin(&[]), CommandStartDecision::Begin);
        assert_eq!(begin(&[intent("a")]), CommandStartDecision::Known);
        assert_eq!(begin(&[intent("a"), void.clone()]), CommandStartDecision::Begin);
        assert_eq!(begin(&[intent("a"), running("a"), void]), CommandStartDecision::Known);
        assert_eq!(begin(&[refused]), CommandStartDecision::Known);
        let other = summary([intent("a")]).decide_command_start("another", &NoFaults);
        assert_eq!(other, CommandStartDecision::OtherArguments);
    }

    #[test]
    fn status_follows_from_journal_and_shim() {
        let asked = summary([intent("a")]);
        assert_eq!(asked.status(|_| panic!("there is no shim")), CommandJournalStatus::Starting);
        assert_eq!(asked.orphaned_attempt_nonce(), Some("a"));
        assert!(asked.can_fence_command());
        let begun = summary([intent("a"), running("a")]);
        assert_eq!(begun.status(|shim| *shim == 7), CommandJournalStatus::Running);
        assert_eq!(begun.status(|_| false), CommandJournalStatus::Vanished);
        assert_eq!(begun.orphaned_attempt_nonce(), None);
        assert!(!begun.can_fence_command() && begun.has_active_attempt());
        assert_eq!(begun.classify_failed_start("a"), FailedCommandStartOutcome::Begun);
        assert_eq!(asked.classify_failed_start("a"), FailedCommandStartOutcome::Void);
    }
}
