//! The WAL archive of a database: whether it is in use, and when the master must stop archiving to
//! it.
//!
//! An archive holds an unbroken sequence of WAL. It ends if the database's contents are replaced,
//! if backups move to another volume, or if the disk runs short while the store is away. The next
//! backup begins a new archive, and the master starts one if nobody else does.
//!
//! State has only the archive's name. The list of backups is in the store, as pgBackRest's
//! annotations, so that another cluster can read it.

use crate::agent_protocol::PostgresInstanceRole;
use crate::config::ResolvedDatabase;
use crate::disk_space::Thresholds;
use crate::health::{Health, RunState};
use crate::size_units::parse_size;
use serde::{Deserialize, Serialize};
use tiebeam_core::State;

/// The size of a WAL segment, which no job changes.
pub const SEGMENT_BYTES: u64 = 16 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalArchiveConfig {
    /// The name of the remote volume.
    pub volume: String,
    /// The name of pgBackRest's stanza.
    pub name: String,
    /// The value of `DatabaseFailoverState::base` when the archive began. That number rises
    /// whenever a reset or a forced failover replaces the database's contents. The archive is no
    /// longer used once the two differ, because new WAL would not continue the archived WAL.
    pub base: u64,
    /// The end time of the database's newest backup (`backup_end_s`) when this archive began. As
    /// long as the database still has that value, no backup has been made into this archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_backup_end_s: Option<i64>,
    /// The time at which the master ended the archive, in RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<String>,
    /// Whether a person has ended the archive, by removing its volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_given_up: bool,
}

/// The progress of a primary's archiver.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WalArchiverStatus {
    pub waiting_segments: u64,
    /// The number of unarchived WAL segments on the current primary's own timeline. A master
    /// below feature level 22 ends an archive by it.
    pub own_waiting_segments: u64,
    /// The reason why no segment has been archived for a while.
    pub error: Option<String>,
    /// Whether WAL after the newest backup is neither in the archive nor on this primary.
    pub has_gap: bool,
    /// Whether the primary has stopped without finishing its last segment.
    pub has_open_segment: bool,
}

/// A WAL segment, as its file name gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalSegment {
    pub timeline: u32,
    /// The segment's first position, divided by [`SEGMENT_BYTES`].
    pub number: u64,
}

impl WalSegment {
    pub fn from_name(name: &str) -> Option<WalSegment> {
        let part = |at: usize| u32::from_str_radix(name.get(at..at + 8)?, 16).ok();
        let number = u64::from(part(8)?) * ((1 << 32) / SEGMENT_BYTES) + u64::from(part(16)?);
        (name.len() == 24).then_some(WalSegment { timeline: part(0)?, number })
    }

    pub fn name(self) -> String {
        let per_part = (1 << 32) / SEGMENT_BYTES;
        format!("{:08X}{:08X}{:08X}", self.timeline, self.number / per_part, self.number % per_part)
    }
}

impl ResolvedDatabase {
    /// The archive to which the primary sends its WAL.
    pub fn active_wal_archive(&self) -> Option<&WalArchiveConfig> {
        let base = self.failover.as_ref()?.base;
        self.config
            .archive
            .as_ref()
            .filter(|archive| archive.base == base && archive.ended.is_none())
    }

    /// The last archive, unless the database is meant to have none.
    pub fn wanted_wal_archive(&self) -> Option<&WalArchiveConfig> {
        let is_unwanted = |it: &WalArchiveConfig| it.is_given_up && self.lacks_archive_volume;
        self.config.archive.as_ref().filter(|archive| !is_unwanted(archive))
    }

    /// The reason why the database's last archive lacks its later commits, if that has ended.
    pub fn describe_archive_end(&self) -> Option<String> {
        let archive = self.config.archive.as_ref()?;
        if let Some(time) = &archive.ended {
            return Some(format!("the archive ended at {time}"));
        }
        let why = "the archive ended with a forced election, a restore, a reset or an upgrade, and \
                   no backup has begun a new one";
        self.active_wal_archive().is_none().then(|| why.to_owned())
    }
}

/// False for a restored or recovered cluster that has made no backup yet, and so may be a drill.
pub fn backed_up_since_recovery(state: &State, database: &ResolvedDatabase) -> bool {
    state.recovery.time.is_none_or(|time| database.config.backup_end_s >= Some(time.0 / 1_000_000))
}

/// Reads a value of `wal_keep_size`. A number without a unit means megabytes.
pub fn wal_keep_bytes(value: &str) -> u64 {
    let megabytes = value.parse::<u64>().ok().map(|count| count.saturating_mul(1 << 20));
    megabytes.or_else(|| parse_size(value)).unwrap_or_default()
}

impl Health {
    fn archiver_status(&self) -> Option<&WalArchiverStatus> {
        self.database.active_wal_archive().and(self.primary()?.1.archiver.as_ref())
    }

    /// The WAL archive that the master must stop using, if any. That is the case if the archive's
    /// volume was deleted, or if archiving fails and the primary's disk runs short.
    pub fn wal_archive_to_abandon(&self) -> Option<&WalArchiveConfig> {
        if self.database.lacks_archive_volume {
            return self.database.active_wal_archive();
        }
        let archiver = self.archiver_status().filter(|archiver| archiver.error.is_some())?;
        let (_, primary) = self.primary()?;
        let [free_bytes, _] = primary.disk_bytes?;
        let thresholds = Thresholds::above_daemon(primary.daemon_limit_bytes);
        if !thresholds.must_end_archive(free_bytes, archiver.waiting_segments * SEGMENT_BYTES) {
            return None;
        }
        self.database.active_wal_archive()
    }

    /// The last archive of a running database, if only a new backup can make its commits safe
    /// again. A first backup that has failed is left to whoever started it.
    pub fn wal_archive_to_renew(&self) -> Option<&WalArchiveConfig> {
        let ResolvedDatabase { config, lacks_archive_volume, .. } = &self.database;
        let archive = config.archive.as_ref()?;
        let is_broken = self.database.active_wal_archive().is_none()
            || archive.previous_backup_end_s == config.backup_end_s
            || self.archiver_status().is_some_and(|archiver| archiver.has_gap);
        let can_back_up = self.run_state() == RunState::Running
            && self.primary().is_some()
            && !lacks_archive_volume;
        (is_broken && can_back_up && config.backup_end_s.is_some()).then_some(archive)
    }

    /// Describes the segments that a stopped primary has left for the archive.
    pub fn describe_unsent_wal(&self) -> Option<String> {
        let volume = &self.database.active_wal_archive()?.volume;
        let last = self.database.failover.as_ref()?.last;
        let count = self.status(last)?.archiver.as_ref()?.waiting_segments;
        (count > 0).then(|| format!("{count} WAL segments had not reached {volume} at the stop"))
    }

    /// The reason why the archive of a database without a primary may lack its newest commits.
    pub fn describe_unarchived_commits(&self) -> Option<String> {
        self.database.active_wal_archive()?;
        let state = self.database.failover.as_ref()?;
        if state.held || self.primary().is_some() {
            return None;
        }
        if self.role(state.last) != PostgresInstanceRole::Stopped {
            return Some("its last primary cannot say whether it has archived all WAL".to_owned());
        }
        let is_open = self.status(state.last)?.archiver.as_ref()?.has_open_segment;
        let unclean = "it was not shut down cleanly, so its last WAL segment is not archived";
        self.describe_unsent_wal().or(is_open.then(|| unclean.to_owned()))
    }

    /// The reason why the WAL of a database that has backups is not being archived.
    pub fn wal_archiving_problem(&self) -> Option<String> {
        let archive = self.database.wanted_wal_archive()?;
        let volume = &archive.volume;
        let remedy = "no later time can be restored until a backup has ended well. If the master \
                      starts none, resume a backup schedule or run db_backup_start";
        if let Some(time) = &archive.ended {
            return Some(format!(
                "the WAL archive has a gap, because {volume} took no WAL until {time}: {remedy}"
            ));
        }
        if self.database.active_wal_archive().is_none() {
            return Some(format!("the WAL archive ended when the data was replaced: {remedy}"));
        }
        if let Some(WalArchiverStatus { waiting_segments, error: Some(error), .. }) =
            self.archiver_status()
        {
            return Some(format!("{waiting_segments} WAL segments wait for {volume}: {error}"));
        }
        if self.archiver_status().is_some_and(|archiver| archiver.has_gap) {
            return Some(format!(
                "the WAL archive has a gap, because this primary lacks WAL that was not archived \
                 before its election: {remedy}"
            ));
        }
        let lacks_backup = archive.previous_backup_end_s == self.database.config.backup_end_s;
        let remedy = "no time in it can be restored until db_backup_start has ended well";
        lacks_backup.then(|| format!("the WAL archive has no backup yet: {remedy}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_numbers_continue_across_the_middle_part_of_the_name() {
        let parse = |name| WalSegment::from_name(name).map(|one| (one.timeline, one.number));
        assert_eq!(parse("0000000A00000000000000FF"), Some((10, 255)));
        assert_eq!(parse("0000000A0000000100000000"), Some((10, 256)));
        assert_eq!(parse("0000000A00000000000000FF.partial"), None);
        assert_eq!(parse("0000000A.history"), None);
        assert_eq!(WalSegment { timeline: 10, number: 257 }.name(), "0000000A0000000100000001");
    }

    #[test]
    fn wal_keep_size_is_read_in_postgresqls_units() {
        for (value, megabytes) in [("64", 64), ("64MB", 64), ("2GB", 2048), ("2048kB", 2)] {
            assert_eq!(wal_keep_bytes(value), megabytes << 20, "{value}");
        }
    }
}
