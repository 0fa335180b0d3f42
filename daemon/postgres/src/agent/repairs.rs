//! Keeps the agent's repairs in a file until the daemon has put them into the history.

use crate::instance_directory::PostgresInstanceDirectory;
use crate::server_log::{append_agent_log, unix_time_us};
use std::path::PathBuf;
use tiebeam_databases::agent_protocol::Repair;

/// Older repairs stay only in `agent.log` while the daemon is gone.
const UNRECORDED_MAX: usize = 50;
/// A repair that is repeated within this time is one event.
const REPETITION_US: i64 = 2_000_000;

pub(super) struct Repairs {
    file: PathBuf,
    logs: PathBuf,
    unrecorded: Vec<Repair>,
    last: Repair,
}

impl Repairs {
    pub(super) fn open(directory: &PostgresInstanceDirectory) -> Repairs {
        let file = directory.root.join("repairs.json");
        let bytes = std::fs::read(&file).unwrap_or_default();
        let unrecorded: Vec<Repair> = serde_json::from_slice(&bytes).unwrap_or_default();
        let last = unrecorded.last().cloned().unwrap_or_default();
        Repairs { file, logs: directory.logs.clone(), unrecorded, last }
    }

    pub(super) fn unrecorded(&self) -> &[Repair] {
        &self.unrecorded
    }

    /// Notes a repair. `text` is a sentence whose subject, the node, is left out.
    pub(super) fn record(&mut self, text: impl Into<String>) {
        let time_us = unix_time_us().max(self.last.time_us + 1);
        let repair = Repair { time_us, text: text.into() };
        append_agent_log(&self.logs, &format!("repair: {}", repair.text));
        if repair.text == self.last.text && time_us - self.last.time_us < REPETITION_US {
            return;
        }
        self.last = repair.clone();
        self.unrecorded.push(repair);
        self.unrecorded.drain(..self.unrecorded.len().saturating_sub(UNRECORDED_MAX));
        self.save();
    }

    pub(super) fn forget_until(&mut self, time_us: i64) {
        if self.unrecorded.first().is_some_and(|oldest| oldest.time_us <= time_us) {
            self.unrecorded.retain(|repair| repair.time_us > time_us);
            self.save();
        }
    }

    fn save(&self) {
        // Ignore errors. On a full disk, the repairs still reach the daemon from memory.
        let _ =
            std::fs::write(&self.file, serde_json::to_vec(&self.unrecorded).unwrap_or_default());
    }
}
