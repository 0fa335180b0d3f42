//! Tells which archives of a database are its own history, and chooses the backup to restore.
//!
//! A cluster that was restored for a drill has the same database id as the original, and the same
//! store. Two facts tell its archive apart. It is of a later incarnation, and it overlaps the
//! original's archive, while a true successor begins after its predecessor's last commit.

use crate::backup_catalog::{CLOCK_TOLERANCE_US, DatabaseBackupCatalogEntry as Backup};
use crate::backup_upgrade_node_requests::DatabaseRecoveryTarget;
use crate::config::ResolvedDatabase;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::State;

/// What a cluster knows of its database's archives without the store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Lineage {
    /// The time of the cluster's last restore or recovery, or 0.
    pub incarnation_us: Option<i64>,
    /// The last archive that the cluster has begun.
    pub archive: Option<String>,
    /// Whether that archive is still in use, and so has no successor. A held database cannot know.
    pub is_archiving: bool,
}

impl Lineage {
    pub fn of(state: &State, database: &ResolvedDatabase) -> Lineage {
        Lineage {
            incarnation_us: Some(state.recovery.time.map_or(0, |time| time.0)),
            archive: database.config.archive.as_ref().map(|archive| archive.name.clone()),
            is_archiving: database.active_wal_archive().is_some()
                && !database.is_held_after_recovery(),
        }
    }

    fn is_last(&self, span: &Span<'_>) -> bool {
        self.archive.as_deref() == Some(span.archive)
    }

    fn owns(&self, span: &Span<'_>) -> bool {
        self.is_last(span)
            || self.incarnation_us.is_some() && span.incarnations.contains(&self.incarnation_us)
    }

    /// Whether the span can be the next of `chain`, although this cluster has not written it.
    fn admits(&self, chain: &[Span<'_>], span: &Span<'_>) -> bool {
        let excludes = |earlier: &Span<'_>| {
            earlier.outlasts_begin_of(span) || self.is_archiving && self.is_last(earlier)
        };
        !chain.iter().any(excludes)
            && self.incarnation_us.is_none_or(|own| span.incarnations[0] < Some(own))
    }
}

/// The time in which an archive took commits.
struct Span<'a> {
    archive: &'a str,
    /// Those of its first and its last backup. An archive can outlast a recovery.
    incarnations: [Option<i64>; 2],
    begin_us: i64,
    end_us: i64,
}

impl Span<'_> {
    /// The archives of one incarnation follow each other, whatever the store's clock says.
    fn outlasts_begin_of(&self, later: &Span<'_>) -> bool {
        (self.incarnations[1].is_none() || self.incarnations[1] != later.incarnations[0])
            && self.end_us > later.begin_us + CLOCK_TOLERANCE_US
    }
}

/// The spans by their incarnation, and then by time. `backups` must be sorted by time.
fn spans<'a>(backups: &[&'a Backup]) -> Vec<Span<'a>> {
    let mut spans: Vec<Span<'a>> = Vec::new();
    for backup in backups {
        let incarnation = backup.incarnation_us;
        let begin_us = backup.archive_begin_s().saturating_mul(1_000_000);
        let end_us = backup.restorable_range_us().map_or(begin_us, |(_, until)| until);
        match spans.iter_mut().find(|span| span.archive == backup.archive) {
            Some(span) => {
                (span.incarnations[1], span.end_us) = (incarnation, span.end_us.max(end_us))
            }
            None => spans.push(Span {
                archive: &backup.archive,
                incarnations: [incarnation; 2],
                begin_us,
                end_us,
            }),
        }
    }
    spans.sort_by_key(|span| span.incarnations[0]);
    spans
}

/// The usable backups of one database, as one cluster sees them.
pub struct ArchiveHistory<'a> {
    /// Oldest first, and without those of other clusters.
    backups: Vec<&'a Backup>,
    /// The archives that another cluster writes, each with the time up to which its commits are
    /// this cluster's too. A drill shares the past of its original, and the original nothing.
    shared: BTreeMap<&'a str, Option<i64>>,
    /// The newest backup of each earlier incarnation.
    inherited: BTreeMap<Option<i64>, &'a Backup>,
    /// The archives that another restored cluster has begun after the last one that this cluster
    /// knows. Beside a database without commits, a drill looks like a recovery.
    doubtful: BTreeSet<&'a str>,
}

impl<'a> ArchiveHistory<'a> {
    /// The backups must be of one database id, and have their `wal`.
    pub fn new(backups: impl Iterator<Item = &'a Backup>, lineage: &Lineage) -> Self {
        let mut backups = Vec::from_iter(backups.filter(|backup| backup.confirmed_us.is_some()));
        backups.sort_by_key(|backup| backup.confirmed_us);
        let (mut chain, mut shared) = (Vec::<Span<'a>>::new(), BTreeMap::new());
        for span in spans(&backups) {
            if !lineage.owns(&span) && !lineage.admits(&chain, &span) {
                shared.insert(span.archive, None);
                continue;
            }
            for earlier in chain.iter_mut().filter(|it| it.outlasts_begin_of(&span)) {
                earlier.end_us = span.begin_us;
                shared.insert(earlier.archive, Some(span.begin_us));
            }
            chain.push(span);
        }
        backups.retain(|it| shared.get(&*it.archive).is_none_or(|last| it.confirmed_us <= *last));
        let is_restored = lineage.incarnation_us > Some(0);
        let is_inherited = |backup: &Backup| {
            is_restored && chain.iter().any(|it| it.archive == backup.archive && !lineage.owns(it))
        };
        let mut inherited = BTreeMap::from_iter(backups.iter().map(|it| (it.incarnation_us, *it)));
        inherited.retain(|_, backup| is_inherited(backup));
        let known = chain.iter().find(|it| lineage.is_last(it)).or(chain.first());
        let known = known.and_then(|it| it.incarnations[1]).unwrap_or(0);
        let is_doubtful = |it: &&Span<'_>| {
            lineage.incarnation_us != Some(0)
                && !lineage.owns(it)
                && it.incarnations[0] > Some(known)
        };
        let doubtful = chain.iter().filter(is_doubtful).map(|it| it.archive).collect();
        ArchiveHistory { backups, shared, inherited, doubtful }
    }

    /// If this backup may be a drill's, returns the newest backup of each cluster that may have
    /// been the real one, oldest first.
    pub fn rivals_of(&self, backup: &Backup) -> Vec<&'a Backup> {
        if !self.doubtful.contains(&*backup.archive) {
            return Vec::new();
        }
        let cluster =
            |it: &Backup| it.incarnation_us.filter(|_| self.doubtful.contains(&*it.archive));
        let newest = BTreeMap::from_iter(self.backups.iter().map(|it| (cluster(it), *it)));
        newest.into_values().collect()
    }

    /// Whether this is the newest backup of a cluster from which this one was restored. That
    /// cluster may live on without commits. If it is lost, its archive still exposes a drill's.
    pub fn is_last_inherited(&self, backup: &Backup) -> bool {
        self.inherited.get(&backup.incarnation_us) == Some(&backup)
    }

    /// Whether another cluster writes this archive, and so may need all of it.
    pub fn is_shared(&self, archive: &str) -> bool {
        self.shared.contains_key(archive)
    }

    /// The archives of which no commit is this cluster's.
    pub fn foreign_archives(&self) -> Vec<&'a str> {
        self.shared.iter().filter(|(_, last)| last.is_none()).map(|(name, _)| *name).collect()
    }

    fn last_own_us(&self, backup: &Backup) -> i64 {
        self.shared.get(&*backup.archive).copied().flatten().unwrap_or(i64::MAX)
    }

    /// The newest backup whose WAL can be replayed up to the target. One without damage comes
    /// first, because the WAL does not carry the damage of a page.
    pub fn choose(&self, target: DatabaseRecoveryTarget) -> Option<&'a Backup> {
        let newest_archive = &self.backups.last()?.archive;
        let reaches_target = |backup: &&Backup| match target {
            DatabaseRecoveryTarget::Time(time_us) => {
                backup.can_restore_to_time(time_us) && time_us <= self.last_own_us(backup)
            }
            _ => backup.archive == *newest_archive && backup.wal.is_some_and(|wal| !wal.has_gap),
        };
        let able = Vec::from_iter(self.backups.iter().copied().filter(reaches_target));
        // An archive that was replaced can overlap its successor by the clocks' tolerance.
        let archive = &able.last()?.archive;
        able.iter().copied().max_by_key(|backup| (backup.archive == *archive, !backup.has_error))
    }

    /// The times that can be restored, oldest first.
    pub fn restorable_ranges_us(&self) -> Vec<(i64, i64)> {
        let mut ranges: Vec<(i64, i64)> = Vec::new();
        for backup in &self.backups {
            let Some((from, until)) = backup.restorable_range_us() else { continue };
            let until = until.min(self.last_own_us(backup));
            match ranges.last_mut() {
                Some((_, end)) if from <= *end => *end = until.max(*end),
                _ => ranges.push((from, until)),
            }
        }
        ranges
    }
}
