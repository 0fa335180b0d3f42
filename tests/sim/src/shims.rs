//! The machine under the agent: journals on its disk, shims that outlive the daemon, and programs.
//!
//! [`tiebeam_executor::journal`] interprets the journals. A simulated program is only a duration.
//! It survives a killed daemon, and vanishes in a power cut.

use super::agent::CommandId;
use super::process::Halt;
use super::simulation::{Event, Simulation};
use super::{invariants, world};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::job::live::NodeCommand;
use tiebeam_executor::command_journal::{self, CommandJournalStatus};
use tiebeam_executor::command_result::{
    CommandExitDetails, CommandOutcomeKind, NodeCommandProcessState, NodeCommandResult,
};
use tiebeam_jobs::CommandRequest;
use tiebeam_replica::io_traits::memory_disk::MemDisk;
use tiebeam_replica::io_traits::{Disk, DiskError, RaftFileOpenMode};

/// The folder of the journals.
const FOLDER: &str = "journal";

/// A line of a journal; a shim is named by the boot that it lives in.
pub(super) type Line = command_journal::JournalLine<u64>;
type ParsedJournal = command_journal::CommandJournalSummary<u64>;

/// The shims of a machine.
#[derive(Default)]
pub(super) struct Shims {
    shims: BTreeMap<CommandId, Shim>,
    /// Commands with a stop request.
    stops: BTreeSet<CommandId>,
    /// Raised by every loss of power.
    boot: u64,
}

struct Shim {
    nonce: String,
    command: NodeCommand,
    /// The daemon's applied index when it launched the shim.
    ordered_at: u64,
    /// When its program ends by itself; `None` before it has begun.
    ends_us: Option<u64>,
    /// The result, once the program has ended.
    end: Option<CommandOutcomeKind>,
}

impl Shims {
    /// No process is left.
    pub(super) fn power_cut(&mut self) {
        *self = Shims { boot: self.boot + 1, ..Shims::default() };
    }

    /// Whether a shim was launched but has not started its program.
    pub(super) fn is_starting(&self, name: &CommandId) -> bool {
        self.shims.get(name).is_some_and(|shim| shim.ends_us.is_none())
    }

    fn runs(&self, name: &CommandId, boot: u64) -> bool {
        boot == self.boot && self.shims.contains_key(name)
    }
}

fn journal_path((job, key): &CommandId) -> String {
    format!("{FOLDER}/{job}-{key}")
}

/// Reads a command's journal.
pub(super) fn read(disk: &MemDisk, name: &CommandId) -> ParsedJournal {
    ParsedJournal::parse(&disk.file_content(&journal_path(name)).unwrap_or_default()).0
}

/// Adds a line to a journal, durably; a torn tail is cut first.
fn append(disk: &mut MemDisk, path: &str, line: &Line) -> Result<(), DiskError> {
    disk.create_folder(FOLDER)?;
    let (_, intact) = ParsedJournal::parse(&disk.file_content(path).unwrap_or_default());
    let file = match disk.open(path, RaftFileOpenMode::Write) {
        Err(DiskError::NotFound { .. }) => disk.open(path, RaftFileOpenMode::Create)?,
        opened => opened?,
    };
    disk.set_len(file, intact)?;
    disk.write_at(file, intact, &command_journal::encode_journal_line(line).unwrap_or_default())?;
    disk.sync(file)?;
    disk.close(file);
    disk.sync_folder(FOLDER)
}

/// Voids the attempts that no shim has taken over.
pub(super) fn void_orphans(disk: &mut MemDisk) -> Result<(), DiskError> {
    for path in disk.paths().into_iter().filter(|path| path.starts_with(FOLDER)) {
        let summary = ParsedJournal::parse(&disk.file_content(&path).unwrap_or_default()).0;
        if let Some(nonce) = summary.orphaned_attempt_nonce() {
            let why = "the daemon ended before the shim began".to_owned();
            append(disk, &path, &Line::Void { nonce: nonce.to_owned(), why })?;
        }
    }
    Ok(())
}

impl Simulation {
    /// Appends a journal line for the daemon. The inner error is the disk's error message.
    pub(super) fn append(
        &mut self,
        at: usize,
        name: &CommandId,
        line: &Line,
    ) -> Result<Result<(), String>, Halt> {
        let disk = &mut self.machines[at].disk;
        let appended = append(disk, &journal_path(name), line);
        if disk.triggered_crash_point().is_some() {
            return Err(Halt::Died);
        }
        Ok(appended.map_err(|error| error.to_string()))
    }

    /// Returns a command's state. Journals `lost` if its shim vanished.
    pub(super) fn command_state(
        &mut self,
        at: usize,
        name: &CommandId,
    ) -> Result<Result<NodeCommandProcessState, String>, Halt> {
        let machine = &self.machines[at];
        let summary = read(&machine.disk, name);
        let state = match summary.status(|boot| machine.programs.shims.runs(name, *boot)) {
            CommandJournalStatus::NotStarted => NodeCommandProcessState::NotStarted,
            CommandJournalStatus::Starting => NodeCommandProcessState::Starting,
            CommandJournalStatus::Running => NodeCommandProcessState::Running,
            CommandJournalStatus::Ended(end) => {
                NodeCommandProcessState::Ended(Box::new(command_end(end)))
            }
            CommandJournalStatus::Unknown(evidence) => {
                NodeCommandProcessState::Unknown { evidence }
            }
            CommandJournalStatus::Refused(why) => {
                NodeCommandProcessState::Refused { why: why.to_owned() }
            }
            CommandJournalStatus::Vanished => {
                let evidence = "the node was started again while the command ran".to_owned();
                let line = Line::Lost { evidence: evidence.clone(), at_us: 0 };
                let noted = self.append(at, name, &line)?;
                return Ok(noted.map(|()| NodeCommandProcessState::Unknown { evidence }));
            }
        };
        Ok(Ok(state))
    }

    /// Launches a shim, which starts even if the daemon exits.
    pub(super) fn launch_shim(
        &mut self,
        at: usize,
        name: &CommandId,
        nonce: String,
        command: NodeCommand,
    ) {
        let ordered_at =
            self.machines[at].applied_state().map_or(0, |applied_state| applied_state.applied);
        let shim = Shim { nonce, command, ordered_at, ends_us: None, end: None };
        self.machines[at].programs.shims.shims.insert(name.clone(), shim);
        let delay = 50 + self.rng.random_below(500);
        self.schedule_on(at, delay, Event::ShimBegins(name.clone()));
    }

    /// A shim takes its attempt over, and only then starts the program.
    pub(super) fn shim_begins(&mut self, at: usize, name: &CommandId) -> Result<(), Halt> {
        let planted = self.injected_faults();
        let machine = &mut self.machines[at];
        let shims = &mut machine.programs.shims;
        let boot = shims.boot;
        let Some(shim) = shims.shims.get(name) else { return Ok(()) };
        let nonce = shim.nonce.clone();
        let command = shim.command.clone();
        let ordered_at = shim.ordered_at;
        self.schedule_local(at, 1, Event::PollCommands);
        let machine = &mut self.machines[at];
        let line = Line::Running { nonce: nonce.clone(), shim: boot, cgroup: None, at_us: 0 };
        let begins = read(&machine.disk, name).can_start_program(&nonce, &planted)
            && append(&mut machine.disk, &journal_path(name), &line).is_ok();
        let shims = &mut machine.programs.shims;
        if !begins {
            shims.shims.remove(name);
            return Ok(());
        }
        let stopped = shims.stops.contains(name);
        let duration_us = if stopped { 0 } else { duration_of(&command).unwrap_or(1_000) };
        if let Some(shim) = shims.shims.get_mut(name) {
            shim.ends_us = Some(self.now_us + duration_us);
        }
        if stopped {
            self.schedule_on(
                at,
                0,
                Event::ProgramEnds(name.clone(), CommandOutcomeKind::Cancelled),
            );
            return Ok(());
        }
        let order = (machine.identity.node, ordered_at);
        invariants::commands_start_once(&mut self.ledger, name, order, &command)?;
        self.counts.commands += 1;
        self.trace_node(at, || format!("starts {} of job {}", name.1, name.0));
        self.schedule_on(at, duration_us, Event::ProgramEnds(name.clone(), CommandOutcomeKind::Ok));
        Ok(())
    }

    /// Asks a program to end.
    pub(super) fn stop_program(&mut self, at: usize, name: &CommandId) {
        let machine = &mut self.machines[at];
        if !read(&machine.disk, name).has_active_attempt() {
            return;
        }
        let shims = &mut machine.programs.shims;
        shims.stops.insert(name.clone());
        if shims.shims.get(name).is_some_and(|shim| shim.ends_us.is_some()) {
            self.schedule_on(
                at,
                2_000,
                Event::ProgramEnds(name.clone(), CommandOutcomeKind::Cancelled),
            );
        }
    }

    /// A program ended: its shim writes it down, whether there is a daemon or not.
    pub(super) fn program_ends(
        &mut self,
        at: usize,
        name: CommandId,
        how: CommandOutcomeKind,
    ) -> Result<(), Halt> {
        let machine = &mut self.machines[at];
        let shims = &mut machine.programs.shims;
        let Some(shim) = shims.shims.get_mut(&name) else { return Ok(()) };
        let Some(ends_us) = shim.ends_us else { return Ok(()) };
        if how == CommandOutcomeKind::Ok && ends_us > self.now_us {
            return Ok(());
        }
        let how = *shim.end.get_or_insert(how);
        let key = (name.0, name.1.clone(), machine.identity.node);
        self.ledger.ended.insert(key, how.as_str());
        let end = CommandExitDetails {
            result: how,
            status: (how == CommandOutcomeKind::Ok).then_some(0),
            signal: None,
            started_us: 0,
            ended_us: 0,
            output_bytes: 0,
            kept_bytes: 0,
            output_sha256: None,
            evidence: None,
        };
        let line = Line::Ended(Box::new(end));
        if append(&mut machine.disk, &journal_path(&name), &line).is_err() {
            // The shim tries again until the disk takes it.
            self.schedule_on(at, 20_000, Event::ProgramEnds(name, how));
            return Ok(());
        }
        shims.shims.remove(&name);
        shims.stops.remove(&name);
        self.trace_node(at, || format!("{} of job {} ended {}", name.1, name.0, how.as_str()));
        self.schedule_local(at, 1, Event::PollCommands);
        Ok(())
    }

    /// Whether no program runs anywhere.
    pub(super) fn are_programs_idle(&self) -> bool {
        self.machines.iter().all(|machine| machine.programs.shims.shims.is_empty())
    }
}

/// Converts a journal's end line to the reported result. Simulated programs have no output.
fn command_end(end: &CommandExitDetails) -> NodeCommandResult {
    NodeCommandResult {
        status: end.status,
        evidence: end.evidence.clone(),
        ..NodeCommandResult::without_run_details(end.result, String::new())
    }
}

/// The run time of a program: its argument, in milliseconds.
fn duration_of(command: &NodeCommand) -> Option<u64> {
    let opened = world::open(&command.spec)?;
    let request: CommandRequest = serde_json::from_slice(&opened).ok()?;
    let ms: u64 = request.argv.get(1)?.parse().ok()?;
    Some((1_000 * ms).min(1_000_000 * request.timeout_s))
}
