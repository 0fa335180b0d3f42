//! The backups in a store, and the rules that choose among them: which to build on, and which
//! to remove.

use crate::archive_history::ArchiveHistory;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The allowed skew between the backup store's clock, which timestamps archived WAL, and the
/// database's clock.
pub(crate) const CLOCK_TOLERANCE_US: i64 = 5_000_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DatabaseBackupCatalogEntry {
    /// The name of the archive that holds the backup.
    pub archive: String,
    /// pgBackRest's name of the backup.
    pub label: String,
    /// The label of the backup that this one builds on.
    pub prior: Option<String>,
    pub database: String,
    pub database_id: String,
    /// The time of the last restore or recovery of the cluster that made the backup, or 0. Releases
    /// before 0.2.0 noted none.
    pub incarnation_us: Option<i64>,
    /// The sequence number of the job that made the backup.
    pub bid: u64,
    pub level: u32,
    /// The major version of PostgreSQL.
    pub version: u32,
    pub started_s: i64,
    /// The start of the archive's first backup, if this is a later one. That may have expired.
    pub archive_began_s: Option<i64>,
    /// The time of a dummy commit that the primary made after the backup. The commit's success
    /// proves that the server had not been replaced as the primary during the backup. If this is
    /// `None`, the backup is unusable, because its WAL may have diverged from the new primary's.
    pub confirmed_us: Option<i64>,
    pub expires_s: Option<i64>,
    /// Whether pgBackRest found pages with a wrong checksum.
    pub has_error: bool,
    /// The first files with such pages. Only the command that made the backup lists them.
    pub damaged_files: Vec<String>,
    pub stored_bytes: u64,
    /// The size of the restored data.
    pub data_bytes: u64,
    /// The number of the last WAL segment that the backup itself needs.
    pub last_segment: u64,
    /// The archived WAL that follows this backup. Set only if the listing request asked for WAL
    /// coverage.
    pub wal: Option<BackupWalCoverage>,
}

/// The archived WAL that follows a backup without a missing segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupWalCoverage {
    /// The time at which the last contiguous WAL segment was archived.
    pub until_s: i64,
    /// Whether the archive has later segments, beyond a missing one.
    pub has_gap: bool,
}

impl BackupWalCoverage {
    /// Finds the contiguous archived WAL from `last_segment` on. `segments` maps each segment
    /// number to the time at which it was archived.
    pub fn from_archived_segments(
        last_segment: u64,
        segments: &BTreeMap<u64, i64>,
    ) -> BackupWalCoverage {
        let mut coverage = BackupWalCoverage::default();
        for (expected, (number, archived_s)) in (last_segment..).zip(segments.range(last_segment..))
        {
            if *number != expected {
                return BackupWalCoverage { has_gap: true, ..coverage };
            }
            coverage.until_s = coverage.until_s.max(*archived_s);
        }
        coverage
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DatabaseBackupListing {
    /// The names of the archives, including those without a backup.
    pub archives: Vec<String>,
    /// The backups of all archives, oldest first.
    pub backups: Vec<DatabaseBackupCatalogEntry>,
    /// The error of each archive that cannot be read.
    pub errors: Vec<String>,
}

impl DatabaseBackupCatalogEntry {
    pub fn archive_begin_s(&self) -> i64 {
        self.archive_began_s.unwrap_or(self.started_s)
    }

    pub fn has_expired(&self, now_s: i64) -> bool {
        self.expires_s.is_some_and(|expires_s| expires_s <= now_s)
    }

    /// The first and the last time that this backup and its WAL can restore.
    pub fn restorable_range_us(&self) -> Option<(i64, i64)> {
        let from_us = self.confirmed_us?;
        Some((from_us, from_us.max(self.wal?.until_s.saturating_mul(1_000_000))))
    }

    pub fn can_restore_to_time(&self, time_us: i64) -> bool {
        let reaches = |(from, until)| (from..=until + CLOCK_TOLERANCE_US).contains(&time_us);
        self.restorable_range_us().is_some_and(reaches)
    }
}

impl DatabaseBackupListing {
    pub fn parent_backup(
        &self,
        backup: &DatabaseBackupCatalogEntry,
    ) -> Option<&DatabaseBackupCatalogEntry> {
        let prior = backup.prior.as_ref()?;
        self.backups.iter().find(|other| other.archive == backup.archive && other.label == *prior)
    }

    /// The backups that a restore of `backup` reads too, newest first.
    pub fn dependencies<'a>(
        &'a self,
        backup: &DatabaseBackupCatalogEntry,
    ) -> impl Iterator<Item = &'a DatabaseBackupCatalogEntry> + use<'a> {
        std::iter::successors(self.parent_backup(backup), |prior| self.parent_backup(prior))
            .take(self.backups.len())
    }

    /// The level of the next backup in `archive`, where 0 means a full backup and higher levels
    /// build on earlier backups. Returns `wanted` if the newest backup is usable and the full
    /// backup that it builds on has not expired. Otherwise returns 0.
    pub fn next_backup_level(&self, archive: &str, wanted: u32, now_s: i64) -> u32 {
        let newest = self.backups.iter().rfind(|backup| backup.archive == archive);
        let usable = newest.filter(|backup| backup.confirmed_us.is_some());
        let full = usable.map(|backup| self.dependencies(backup).last().unwrap_or(backup));
        if full.is_some_and(|full| !full.has_expired(now_s)) { wanted } else { 0 }
    }

    /// The backups of a database that have expired or are unusable, and that no other one needs.
    /// The newest usable backup always stays, and so do the newest one without damage and those
    /// that another cluster may need.
    pub fn removable_backups(
        &self,
        database_id: &str,
        history: &ArchiveHistory<'_>,
        now_s: i64,
    ) -> Vec<&DatabaseBackupCatalogEntry> {
        let is_own = |backup: &&DatabaseBackupCatalogEntry| {
            backup.database_id == database_id && !history.is_shared(&backup.archive)
        };
        let own = || self.backups.iter().filter(is_own);
        let usable = || own().filter(|backup| backup.confirmed_us.is_some());
        let newest = [usable().next_back(), usable().rfind(|backup| !backup.has_error)];
        let unexpired =
            usable().filter(|it| !it.has_expired(now_s) || history.is_last_inherited(it));
        let kept = unexpired.chain(newest.into_iter().flatten());
        let needed = Vec::from_iter(kept.flat_map(|kept| self.dependencies(kept).chain([kept])));
        own().filter(|backup| !needed.contains(backup)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive_history::Lineage;

    /// A backup is a label, the label that it builds on, and its expiry. `?` marks it as unusable,
    /// and `!` as damaged.
    fn listing(backups: &[(&str, &str, i64)]) -> DatabaseBackupListing {
        let backup = |(label, prior, expires_s): &(&str, &str, i64)| DatabaseBackupCatalogEntry {
            label: (*label).to_owned(),
            prior: (!prior.is_empty()).then(|| (*prior).to_owned()),
            confirmed_us: (!label.ends_with('?')).then_some(0),
            expires_s: Some(*expires_s),
            has_error: label.ends_with('!'),
            ..DatabaseBackupCatalogEntry::default()
        };
        DatabaseBackupListing {
            backups: backups.iter().map(backup).collect(),
            ..DatabaseBackupListing::default()
        }
    }

    #[test]
    fn only_what_has_expired_and_is_not_needed_is_removed() {
        let cases: [(&[_], &[&str]); 8] = [
            (&[("a", "", 1), ("b", "", 99)], &["a"]),
            (&[("a", "", 1), ("b", "a", 1), ("c", "b", 99), ("d", "", 99)], &[]),
            (&[("a", "", 99), ("b", "a", 1), ("c", "a", 99)], &["b"]),
            (&[("a", "", 1), ("b", "", 1), ("c", "b", 1)], &["a"]),
            (&[("a", "", 1), ("b?", "", 99)], &["b?"]),
            (&[("a", "", 1), ("b!", "", 1), ("c!", "", 1)], &["b!"]),
            (&[("a", "", 1), ("b", "a", 1), ("c!", "", 99)], &[]),
            (&[("a", "", 1), ("b!", "", 1), ("c", "", 1)], &["a", "b!"]),
        ];
        for (backups, removed) in cases {
            let listing = listing(backups);
            let history = ArchiveHistory::new(listing.backups.iter(), &Lineage::default());
            let labels = listing
                .removable_backups("", &history, 50)
                .into_iter()
                .map(|backup| backup.label.as_str());
            assert_eq!(Vec::from_iter(labels), removed, "{backups:?}");
            assert!(listing.removable_backups("another", &history, 50).is_empty());
        }
    }

    #[test]
    fn a_backup_builds_only_on_a_usable_one_whose_full_backup_stays() {
        let cases: [(&[_], u32); 4] = [
            (&[], 0),
            (&[("a", "", 99), ("b", "a", 1)], 2),
            (&[("a", "", 1), ("b", "a", 99)], 0),
            (&[("a", "", 99), ("b?", "a", 99)], 0),
        ];
        for (backups, level) in cases {
            assert_eq!(listing(backups).next_backup_level("", 2, 50), level, "{backups:?}");
        }
    }

    #[test]
    fn a_missing_segment_splits_the_restorable_times() {
        let segments = BTreeMap::from([(3, 30), (4, 40), (5, 50), (7, 70), (8, 80)]);
        let backups =
            [(3, 25), (4, 35), (7, 65)].map(|(segment, confirmed_s)| DatabaseBackupCatalogEntry {
                confirmed_us: Some(confirmed_s * 1_000_000),
                wal: Some(BackupWalCoverage::from_archived_segments(segment, &segments)),
                ..DatabaseBackupCatalogEntry::default()
            });
        assert_eq!(backups.each_ref().map(|one| one.wal.unwrap().has_gap), [true, true, false]);
        let ranges =
            ArchiveHistory::new(backups.iter(), &Lineage::default()).restorable_ranges_us();
        assert_eq!(ranges, [(25_000_000, 50_000_000), (65_000_000, 80_000_000)]);
        assert!(!backups.iter().any(|backup| backup.can_restore_to_time(60_000_000)));
    }
}
