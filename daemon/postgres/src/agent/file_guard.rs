//! Watches a running server's configuration files, and reverts the changes that endanger
//! durability, replication, archiving or the agent's own access.

use super::PostgresAgent;
use crate::access_files::AccessFiles;
use crate::server_config::{self, replace_if_different};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};
use tiebeam_databases::agent_protocol::{DesiredState, HandEdits};
use tiebeam_databases::agent_rules::observations_and_actions::PostgresAgentObservation;
use tiebeam_databases::server_parameters::is_reserved_parameter;

const ALTERED_FILE: &str = "postgresql.auto.conf";
const ACCESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A file's inode, size and time of change. It differs after each write, even of the old content.
pub(super) type Stamp = Option<(u64, u64, i64, i64)>;

pub(super) fn stamp(path: &Path) -> Stamp {
    fs::metadata(path).ok().map(|file| (file.ino(), file.size(), file.ctime(), file.ctime_nsec()))
}

#[derive(Default)]
pub(super) struct FileGuard {
    /// The stamp of `postgresql.auto.conf` when the agent last read it.
    altered: Stamp,
    /// The stamp of `postgresql.conf` when the agent last wrote it.
    written: Stamp,
    access_checked: Option<Instant>,
    pub edits: HandEdits,
}

impl FileGuard {
    pub(super) fn note_own_write(&mut self, config: &Path) {
        self.written = stamp(config);
    }

    /// Notes that the agent has reverted all edits to start the server.
    pub(super) fn note_start(&mut self, data: &Path) {
        self.altered = stamp(&data.join(ALTERED_FILE));
        self.edits = HandEdits::default();
    }
}

/// The text of `postgresql.auto.conf` without the parameters that users may not set.
#[derive(Debug, Default, PartialEq)]
struct Filtered {
    text: String,
    kept: BTreeSet<String>,
    removed: BTreeSet<String>,
}

fn remove_reserved_parameters(text: &str) -> Filtered {
    let mut filtered = Filtered::default();
    for line in text.lines() {
        let is_in_name = |letter: char| letter.is_alphanumeric() || "_.".contains(letter);
        let setting = line.trim_start();
        let value = setting.trim_start_matches(is_in_name);
        let name = setting[..setting.len() - value.len()].to_ascii_lowercase();
        if is_reserved_parameter(&name, value.trim_matches([' ', '\t', '=', '\''])) {
            filtered.removed.insert(name);
            continue;
        }
        filtered.kept.extend((!name.is_empty()).then_some(name));
        filtered.text.extend([line, "\n"]);
    }
    filtered
}

impl PostgresAgent {
    /// Repairs the server's parameters if a file has changed, and returns whether one had.
    pub(super) fn guard_files(&mut self, input: &DesiredState) -> bool {
        let may_repair = !input.spec.failover.held && self.disk.failure().is_none();
        may_repair
            && self.server.running_pid().is_some()
            && (self.guard_altered_parameters() | self.guard_own_config(input))
    }

    fn guard_altered_parameters(&mut self) -> bool {
        let path = self.directory.data.join(ALTERED_FILE);
        let found = stamp(&path);
        if found == self.files.altered {
            return false;
        }
        let text = fs::read(&path).unwrap_or_default();
        let filtered = remove_reserved_parameters(&String::from_utf8_lossy(&text));
        if !filtered.removed.is_empty() {
            self.distrust_commits();
            if replace_if_different(&path, &filtered.text).is_err() {
                return false;
            }
        }
        // Reload after any change, because a value that was set, loaded and reset stays in force.
        self.server.reload();
        if !filtered.removed.is_empty() {
            let names = Vec::from_iter(filtered.removed).join(", ");
            self.repairs.record(format!("reverted ALTER SYSTEM of {names}"));
        }
        self.files.altered = found;
        self.files.edits.parameters = filtered.kept.into_iter().collect();
        true
    }

    fn guard_own_config(&mut self, input: &DesiredState) -> bool {
        let written = self.files.written;
        if written.is_none() || written == stamp(&server_config::config_file(&self.directory)) {
            return false;
        }
        self.distrust_commits();
        if self.apply_replication_settings(input, self.settings.clone()).is_err() {
            return false;
        }
        self.server.reload();
        self.repairs.record("rewrote postgresql.conf, which was edited by hand");
        true
    }

    fn distrust_commits(&mut self) {
        self.rules.record_override();
        self.cancel_checkpoint();
    }

    pub(super) fn access_files<'a>(&'a self, input: &'a DesiredState) -> AccessFiles<'a> {
        AccessFiles {
            directory: &self.directory,
            input,
            system_user: &self.system_user,
            lockout: self.writers.lockout,
        }
    }

    /// Gives a running server new access rules or a new certificate. No session ends by that.
    pub(super) fn update_access(&mut self, input: &DesiredState) -> Result<(), String> {
        let results = [self.access_files(input).update_rules(), self.update_certificate(input)];
        if results.contains(&Ok(true)) {
            self.server.reload();
        }
        results.into_iter().try_for_each(|result| result.map(drop))
    }

    /// Lets the superuser in again, if edited access rules may keep the agent or a standby out.
    pub(super) fn guard_access_rules(
        &mut self,
        input: &DesiredState,
        seen: &PostgresAgentObservation,
    ) {
        let is_recent = |at: Instant| at.elapsed() < ACCESS_CHECK_INTERVAL;
        if self.files.access_checked.is_some_and(is_recent) {
            return;
        }
        self.files.access_checked = Some(Instant::now());
        // An error stays visible, because the files then count as edited.
        let _ = self.update_access(input);
        let is_edited = self.access_files(input).are_edited();
        self.files.edits.has_access_rules = is_edited;
        let primary = seen.last_poll_result().filter(|poll| !poll.in_recovery);
        let misses_standby =
            primary.is_some_and(|poll| poll.standbys.len() + 1 < input.hosts.len());
        if is_edited
            && (misses_standby || self.login.error.is_some())
            && self.access_files(input).readmit_superuser() == Ok(true)
        {
            self.server.reload();
            self.repairs.record("put the superuser's rules first in pg_hba.conf, which was edited");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_parameters_go_in_every_spelling_and_the_rest_stays() {
        let kept = "# fsync = off\nwork_mem = '8MB'\n\nshared_preload_libraries = 'auto_explain'\n";
        let removed = "synchronous_standby_names = ''\n  FSync=off\nsynchronous_commit\tlocal\n\
            include '/x'\ntiebeam.replication = '1'\nshared_preload_libraries = 'evil'";
        let filtered = remove_reserved_parameters(&format!("{kept}{removed}"));
        assert_eq!(filtered.text, kept);
        assert_eq!(Vec::from_iter(filtered.kept), ["shared_preload_libraries", "work_mem"]);
        assert_eq!(filtered.removed.len(), 6);
        assert!(filtered.removed.contains("fsync"));
    }
}
