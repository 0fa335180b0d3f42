//! The log writer: makes write groups and leaders' snapshots durable, in order.

use super::{Batch, Halt, Process, WriterTask, chain_head};
use crate::injected_bugs::InjectedBug;
use tiebeam_core::state_snapshot as state_bytes;
use tiebeam_replica::compaction::SnapshotCompactionPoint;
use tiebeam_replica::recovery::SNAPSHOT_FOLDER;
use tiebeam_replica::snapshot::{self, SnapshotMeta};
use tiebeam_replica::{RaftLogWriteBatch, RaftNodeInput};

impl Process {
    /// Writes all queued work. Returns the newest group written.
    pub(in super::super) fn write(&mut self) -> Result<Option<u64>, Halt> {
        self.crash_point("persist.before")?;
        let mut newest = None;
        while let Some(work) = self.writing.pop_front() {
            match work {
                WriterTask::Append(group) => {
                    self.append(&group)?;
                    newest = Some(group.number);
                    if group.reset.is_some() {
                        self.installed_group = Some(group.number);
                    }
                }
                WriterTask::Compact(index) => {
                    let compacted = self.log.compact_to(index).map(drop);
                    self.ignore_unless_crashed(compacted)?;
                }
                WriterTask::Install(meta, body) => match self.install(meta, body) {
                    Ok(batch) => self.installed = Some(batch),
                    Err(halt) => {
                        // Without the snapshot, the group behind it would leave a log without one.
                        self.writing.clear();
                        self.receive(RaftNodeInput::PersistFailed);
                        return Err(halt);
                    }
                },
            }
        }
        self.crash_point("persist.after")?;
        let prepared = self.log.preallocate_step().map(drop);
        self.ignore_unless_crashed(prepared)?;
        Ok(newest)
    }

    /// Reports a written group to the replica. Only then is an installed snapshot passed to apply.
    pub(in super::super) fn persisted(&mut self, group: u64) {
        self.receive(RaftNodeInput::Persisted { group });
        if self.installed_group.is_some_and(|installed| installed <= group) {
            self.installed_group = None;
            self.applying.extend(self.installed.take());
        }
    }

    fn append(&mut self, group: &RaftLogWriteBatch) -> Result<(), Halt> {
        let floor = group.reset.map_or(u64::MAX, |mark| mark.index);
        let first = group.entries.first().map_or(u64::MAX, |entry| entry.index - 1);
        self.promised = self.promised.min(first).min(floor);
        if let Err(error) = self.log.append(group) {
            self.check_alive()?;
            self.log_failed = true;
            if self.identity.plant != Some(InjectedBug::IgnoreFailedSync) {
                self.receive(RaftNodeInput::PersistFailed);
                return Err(Halt::Exits(format!("the log failed: {error}")));
            }
        } else {
            self.durable_index = self.log.last_position().index;
        }
        if group.must_sync {
            self.promised = self.log.last_position().index;
        }
        Ok(())
    }

    /// Makes a leader's snapshot durable: starts a new history extent, then saves the snapshot.
    fn install(&mut self, meta: SnapshotMeta, body: Vec<u8>) -> Result<Batch, Halt> {
        self.crash_point("install.before")?;
        let state = state_bytes::decode(&body).map_err(|error| Halt::Exits(error.to_string()))?;
        let leapt = self.archive.skip_to(chain_head(&state));
        self.exit_on_disk_error("the history", leapt)?;
        self.crash_point("install.history.after")?;
        let saved = snapshot::save(self.disk.clone(), SNAPSHOT_FOLDER, meta.clone(), &body);
        if let Err(error) = saved {
            self.check_alive()?;
            return Err(Halt::Exits(format!("the snapshot cannot be installed: {error}")));
        }
        self.crash_point("install.snapshot.after")?;
        self.membership = meta.membership.clone();
        let place =
            SnapshotCompactionPoint { index: meta.position.index, record: state.chain.index };
        self.prefix.on_snapshot_installed(place);
        self.offer(meta.clone(), body);
        Ok(Batch::Install(Box::new(state), meta.membership))
    }
}
