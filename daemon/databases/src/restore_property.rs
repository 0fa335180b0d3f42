//! The property *databases* for restores: a restore has every commit up to its target, and none of
//! another cluster. The model notes for each archive which commits it holds, and so shares no code
//! with the rule.

use crate::archive_history::{ArchiveHistory, Lineage};
use crate::backup_catalog::{
    BackupWalCoverage, DatabaseBackupCatalogEntry as Backup, DatabaseBackupListing,
};
use crate::backup_upgrade_node_requests::DatabaseRecoveryTarget::{EndOfArchive, Time};
use tiebeam_testkit::{SplitMixRng, seed};

const CASES: u64 = 2000;
const STEPS: u64 = 25;
const SECOND: i64 = 1_000_000;

/// A commit is known by its second, which no other one has.
type Commits = Vec<i64>;

#[derive(Clone)]
struct Cluster {
    lineage: Lineage,
    archive: usize,
    /// The archives that have had this cluster's commits, each with the second of the last one.
    past: Vec<(usize, i64)>,
}

#[derive(Default)]
struct World {
    now_s: i64,
    archives: Vec<Commits>,
    backups: Vec<Backup>,
    clusters: Vec<Cluster>,
}

fn archive_of(backup: &Backup) -> usize {
    backup.archive.parse().unwrap()
}

impl World {
    fn commit(&mut self, index: usize) {
        self.now_s += 60;
        let cluster = &mut self.clusters[index];
        self.archives[cluster.archive].push(self.now_s);
        cluster.past.last_mut().unwrap().1 = self.now_s;
        for backup in self.backups.iter_mut().filter(|it| archive_of(it) == cluster.archive) {
            backup.wal = Some(BackupWalCoverage { until_s: self.now_s, has_gap: false });
        }
    }

    /// As in the product, a backup ends with a commit.
    fn back_up(&mut self, index: usize) {
        let archive = self.clusters[index].archive;
        let first = self.backups.iter().find(|it| archive_of(it) == archive);
        self.backups.push(Backup {
            archive: archive.to_string(),
            archive_began_s: first.map(Backup::archive_begin_s),
            incarnation_us: self.clusters[index].lineage.incarnation_us,
            started_s: self.now_s + 59,
            confirmed_us: Some((self.now_s + 60) * SECOND),
            expires_s: Some(0),
            ..Backup::default()
        });
        self.commit(index);
    }

    /// Removes all that the product would, because every backup has expired.
    fn expire(&mut self, index: usize) {
        let listing = DatabaseBackupListing { backups: self.backups.clone(), ..Default::default() };
        let history = ArchiveHistory::new(listing.backups.iter(), &self.clusters[index].lineage);
        let removed = listing.removable_backups("", &history, self.now_s);
        self.backups.retain(|backup| !removed.contains(&backup));
        for (archive, commits) in self.archives.iter_mut().enumerate() {
            let first = self.backups.iter().find(|it| archive_of(it) == archive);
            commits.retain(|second| first.is_some_and(|first| *second > first.started_s));
        }
    }

    fn begin_archive(&mut self, index: usize) {
        let cluster = &mut self.clusters[index];
        cluster.archive = self.archives.len();
        cluster.lineage.archive = Some(cluster.archive.to_string());
        cluster.past.push((cluster.archive, 0));
        self.archives.push(Commits::new());
        self.back_up(index);
    }

    /// Restores production's State of `saved` elsewhere, and then its database to `latest`.
    fn restore_cluster(&mut self, saved: &Lineage) -> Cluster {
        let incarnation_us = Some(self.now_s * SECOND);
        let held = Lineage { incarnation_us, is_archiving: false, ..saved.clone() };
        let history = ArchiveHistory::new(self.backups.iter(), &held);
        let chosen = history.choose(EndOfArchive).unwrap();
        let rivals = history.rivals_of(chosen);
        let offered = if rivals.is_empty() { vec![chosen] } else { rivals };
        let has_newest = offered.iter().any(|it| archive_of(it) == self.clusters[0].archive);
        assert!(has_newest, "a recovery has the newest commits, or asks");
        let has_recovered = saved.incarnation_us != self.clusters[0].lineage.incarnation_us;
        let has_known = self.backups.iter().any(|it| Some(&it.archive) == saved.archive.as_ref());
        assert!(offered.len() == 1 || has_recovered || !has_known, "it asks without need");
        let lineage = Lineage { is_archiving: true, ..held };
        Cluster { lineage, ..self.clusters[0].clone() }
    }

    /// Returns how many archives of other clusters it has to pass over.
    fn check(&self, cluster: &Cluster) -> usize {
        let history = ArchiveHistory::new(self.backups.iter(), &cluster.lineage);
        assert_eq!(history.choose(EndOfArchive).map(archive_of), Some(cluster.archive));
        for (archive, commits) in self.archives.iter().enumerate() {
            let own = cluster.past.iter().find(|(it, _)| *it == archive);
            for second in commits {
                let is_own = own.is_some_and(|(_, last_s)| second <= last_s);
                let chosen = history.choose(Time(second * SECOND)).map(archive_of);
                assert_eq!(chosen == Some(archive), is_own, "the commit at {second}");
            }
        }
        history.foreign_archives().len()
    }
}

/// The first cluster is production. Returns the numbers of recoveries, and of foreign archives.
fn run_case(case: u64) -> (usize, usize) {
    let mut dice = SplitMixRng::new(case);
    let lineage = Lineage { incarnation_us: Some(0), archive: None, is_archiving: true };
    let production = Cluster { lineage, archive: 0, past: Vec::new() };
    let mut world = World { clusters: vec![production], ..World::default() };
    world.begin_archive(0);
    let mut saved = world.clusters[0].lineage.clone();
    let (mut recoveries, mut foreign) = (0, 0);
    for _ in 0..STEPS {
        let index = dice.below(world.clusters.len() as u64) as usize;
        match dice.below(9) {
            0 => saved = world.clusters[0].lineage.clone(),
            1 => world.back_up(index),
            2 => world.begin_archive(0),
            3 => {
                let drill = world.restore_cluster(&saved);
                world.clusters.push(drill);
                world.begin_archive(world.clusters.len() - 1);
                // Beside a database without commits, a drill looks like a recovery.
                world.commit(0);
            }
            4 => {
                world.clusters[0] = world.restore_cluster(&saved);
                world.begin_archive(0);
                recoveries += 1;
            }
            5 => world.expire(index),
            _ => world.commit(index),
        }
        foreign += world.clusters.iter().map(|cluster| world.check(cluster)).sum::<usize>();
    }
    (recoveries, foreign)
}

mod seeded {
    use super::*;

    #[test]
    fn a_restore_has_all_commits_of_its_cluster_and_none_of_another() {
        let first = seed(1);
        let cases = (0..CASES).map(|case| run_case(first.wrapping_add(case)));
        let (recoveries, foreign): (Vec<_>, Vec<_>) = cases.unzip();
        let [recoveries, foreign] = [recoveries, foreign].map(|it| it.iter().sum::<usize>());
        println!("{CASES} cases, {recoveries} recoveries, {foreign} foreign archives passed over");
        assert!(recoveries > 0 && foreign > 0);
    }
}

/// Two archives, of which the first seems to outlast the begin of the second.
fn overlapping(incarnation_us: Option<i64>) -> [Backup; 2] {
    [("0", 100, 900), ("1", 200, 950)].map(|(archive, time_s, until_s)| Backup {
        archive: archive.to_owned(),
        incarnation_us,
        started_s: time_s,
        confirmed_us: Some(time_s * SECOND),
        wal: Some(BackupWalCoverage { until_s, has_gap: false }),
        ..Backup::default()
    })
}

#[test]
fn the_archives_of_one_cluster_never_conflict_whatever_the_stores_clock_says() {
    let backups = overlapping(Some(0));
    let history = ArchiveHistory::new(backups.iter(), &Lineage::default());
    let chosen = [Time(150 * SECOND), EndOfArchive].map(|it| history.choose(it).map(archive_of));
    assert_eq!(chosen, [Some(0), Some(1)]);
    assert!(!history.is_shared("0") && !history.is_shared("1"));
}

#[test]
fn a_drill_by_a_release_that_noted_no_incarnation_is_passed_over() {
    let mut backups = overlapping(None);
    assert_eq!(ArchiveHistory::new(backups.iter(), &Lineage::default()).foreign_archives(), ["1"]);
    // The living cluster knows that also while its database is idle.
    backups[0].wal = Some(BackupWalCoverage { until_s: 100, has_gap: false });
    let living = Lineage { archive: Some("0".into()), is_archiving: true, incarnation_us: Some(0) };
    assert_eq!(ArchiveHistory::new(backups.iter(), &living).foreign_archives(), ["1"]);
}

#[test]
fn a_drill_beside_an_idle_original_leaves_it_its_newest_backup() {
    let mut backups = overlapping(Some(0)).map(|it| Backup { expires_s: Some(0), ..it });
    backups[0].wal = Some(BackupWalCoverage { until_s: 100, has_gap: false });
    backups[1].incarnation_us = Some(150 * SECOND);
    let incarnation_us = backups[1].incarnation_us;
    let drill = Lineage { archive: Some("1".into()), is_archiving: true, incarnation_us };
    let listing = DatabaseBackupListing { backups: backups.into(), ..Default::default() };
    let history = ArchiveHistory::new(listing.backups.iter(), &drill);
    assert!(listing.removable_backups("", &history, 1000).is_empty());
}

#[test]
fn a_recovery_does_not_guess_between_an_idle_original_and_a_later_archive() {
    for (later_incarnation_us, known, count) in
        [(150 * SECOND, "0", 2), (150 * SECOND, "expired", 2), (150 * SECOND, "1", 0), (0, "0", 0)]
    {
        let mut backups = overlapping(Some(0));
        backups[0].wal = Some(BackupWalCoverage { until_s: 100, has_gap: false });
        backups[1].incarnation_us = Some(later_incarnation_us);
        let incarnation_us = Some(1000 * SECOND);
        let held = Lineage { archive: Some(known.into()), is_archiving: false, incarnation_us };
        let history = ArchiveHistory::new(backups.iter(), &held);
        for target in [EndOfArchive, Time(300 * SECOND)] {
            assert_eq!(history.rivals_of(history.choose(target).unwrap()).len(), count, "{known}");
        }
        assert!(history.rivals_of(&backups[0]).is_empty());
        let of_stranger = ArchiveHistory::new(backups.iter(), &Lineage::default());
        assert_eq!(of_stranger.rivals_of(&backups[1]).is_empty(), later_incarnation_us == 0);
    }
}
