//! The rules that only `tiebeam render` needs, because on a node the master decides: when to give
//! up a value, and when to hold the files after a restore of the cluster.

use serde::{Deserialize, Serialize};
use tiebeam_proto::rollout::Origin;

const TRIES_MAX: u32 = 2;

#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    #[default]
    Once,
    /// `--no-reload`. The service waits for this run, so the run leaves files alone without
    /// failing.
    BeforeStart,
    Watch,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Request {
    pub mode: Mode,
    /// The digest of the template.
    pub template: String,
    /// `None` if the cluster does not tell it.
    pub origin: Option<Origin>,
    /// Whether template and values were read again after [`Refusal::Outdated`].
    pub is_reread: bool,
    /// Whether the values are from `--cache`, which has the last ones that were installed.
    pub is_cached: bool,
    /// Whether cached values only stand in for newer ones that cannot be installed.
    pub is_fallback: bool,
    pub ends_hold: bool,
    pub tries_again: bool,
    /// Whether files that have worked must stay, until the watcher has a turn.
    pub lacks_turn: bool,
}

/// The reason why a step has touched no file.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// Another run has used another template or newer values.
    Outdated,
    Held,
    GivenUp,
    NoTurn,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    template: Option<String>,
    origin: Option<Origin>,
    is_held: bool,
    failed: Option<FailedTries>,
    /// Whether the files have yet to pass `verify`, as after `--no-reload`.
    pub is_unverified: bool,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct FailedTries {
    /// The digest of the files and of the template.
    attempt: String,
    count: u32,
    error: String,
}

impl Record {
    fn is_newer_than(&self, request: &Request) -> bool {
        let has_other_template = self.template.as_ref().is_some_and(|it| *it != request.template);
        let origins = request.origin.zip(self.origin);
        request.mode == Mode::Watch && has_other_template
            || origins.is_some_and(|(now, last)| !now.continues(&last))
    }

    fn follow(&mut self, mut now: Origin, replaces_files: bool) {
        // Another cluster's revisions say nothing about a restore of this one.
        if self.origin.take_if(|last| last.is_other_cluster_than(&now)).is_some() {
            self.is_held = false;
        }
        let last = self.origin.get_or_insert(now);
        // In an upgrade, only some nodes tell the id.
        now.cluster = now.cluster.or(last.cluster);
        if now.retried.is_some() && now.retried != last.retried {
            self.failed = None;
        }
        let known_release = last.released.filter(|_| last.has_incarnation_of(&now));
        let is_restored = self.is_held || !now.continues(last);
        self.is_held = is_restored && now.released <= known_release;
        // A higher revision alone is no reason to write the record.
        if is_restored || replaces_files || now != (Origin { revision: now.revision, ..*last }) {
            *last = now;
        }
    }

    /// Takes note of a request, and decides whether its files may be installed.
    pub fn admit(
        &mut self,
        request: &Request,
        attempt: &str,
        replaces_files: bool,
    ) -> Result<(), Refusal> {
        // Old values prove no restore. They may bring back a lost file, but replace none. Those of
        // another cluster may not even do that.
        let origins = request.origin.zip(self.origin);
        let is_old = origins.is_some_and(|(cached, last)| !cached.continues(&last));
        if request.is_cached && (is_old || request.is_fallback) {
            let is_foreign =
                origins.is_some_and(|(cached, last)| cached.is_other_cluster_than(&last));
            return if replaces_files || is_foreign { Err(Refusal::Outdated) } else { Ok(()) };
        }
        if !request.is_reread && !request.is_cached && self.is_newer_than(request) {
            return Err(Refusal::Outdated);
        }
        self.template = Some(request.template.clone());
        if let Some(origin) = request.origin {
            self.follow(origin, replaces_files);
        }
        self.is_held &= replaces_files && !request.ends_hold;
        self.failed.take_if(|failed| failed.attempt != attempt);
        let is_wanted = request.mode == Mode::Once || request.tries_again;
        // Without `verify`, a second try could not fail.
        let tries_max = if request.mode == Mode::BeforeStart { 1 } else { TRIES_MAX };
        match &self.failed {
            _ if self.is_held => Err(Refusal::Held),
            Some(failed) if failed.count >= tries_max && !is_wanted => Err(Refusal::GivenUp),
            _ => Ok(()),
        }
    }

    pub fn count_failure(&mut self, attempt: String, error: String) {
        let count = self.failed.as_ref().map_or(1, |failed| failed.count + 1);
        self.failed = Some(FailedTries { attempt, count, error });
    }

    pub fn forget_failures(&mut self) {
        self.failed = None;
    }

    /// The cause of a refusal, and the way out.
    pub fn explain(&self, refusal: Refusal) -> (&str, &'static str) {
        match refusal {
            Refusal::Outdated => ("another run has used newer inputs", "Try again"),
            Refusal::NoTurn => ("other servers go first", "Wait for them"),
            Refusal::Held => (
                "the files are held, because the cluster was restored",
                "Set the newer values again. To take the restored ones, run `tiebeam render` with \
                 --force here, or `tiebeam template release` for all servers",
            ),
            Refusal::GivenUp => (
                self.failed.as_ref().map_or("", |failed| &failed.error),
                "These files have failed here, so the old ones stay until a value changes. \
                 Reload the unit to try again, or run `tiebeam template release --retry` for all \
                 servers",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Origin = Origin {
        cluster: Some(1),
        incarnation: 1,
        restored: None,
        revision: 20,
        released: None,
        retried: None,
    };

    fn watch(origin: Origin) -> Request {
        Request { mode: Mode::Watch, origin: Some(origin), is_reread: true, ..Request::default() }
    }

    #[test]
    fn a_second_restore_of_one_backup_holds_the_files() {
        let request = |time_us, revision| {
            let restored = Some(tiebeam_proto::time::Time(time_us));
            watch(Origin { incarnation: 2, restored, revision, ..FIRST })
        };
        let mut record = Record::default();
        assert!(record.admit(&request(1, 5), "a", true).is_ok());
        assert!(record.admit(&request(1, 6), "b", true).is_ok());
        assert!(record.admit(&request(2, 7), "c", true) == Err(Refusal::Held));
    }

    #[test]
    fn a_lower_revision_holds_the_files_unless_it_is_of_another_cluster() {
        for (clusters, is_held) in [
            ([Some(1), Some(1), Some(2)], false),
            ([Some(1), None, Some(2)], false),
            ([None, Some(1), Some(2)], false),
            ([Some(1), Some(1), Some(1)], true),
            ([Some(1), Some(1), None], true),
            ([None, None, Some(2)], true),
        ] {
            let mut record = Record::default();
            let [first, second, last] = clusters;
            for cluster in [first, second] {
                assert!(record.admit(&watch(Origin { cluster, ..FIRST }), "a", false).is_ok());
            }
            let lower = watch(Origin { cluster: last, revision: 5, ..FIRST });
            assert_eq!(
                record.admit(&lower, "b", true) == Err(Refusal::Held),
                is_held,
                "{clusters:?}"
            );
        }
    }

    #[test]
    fn a_retry_forgets_the_failed_tries_once_and_ends_no_hold() {
        let mut record = Record::default();
        let retried = Origin { retried: Some(21), revision: 21, ..FIRST };
        for origin in [FIRST, retried] {
            for _ in 0..TRIES_MAX {
                assert!(record.admit(&watch(origin), "a", true).is_ok());
                record.count_failure("a".to_owned(), "it fails".to_owned());
            }
            let fallback = Request { is_cached: true, is_fallback: true, ..watch(origin) };
            assert!(record.admit(&fallback, "cached", false).is_ok());
            let foreign =
                Request { origin: Some(Origin { cluster: Some(2), ..origin }), ..fallback };
            assert!(record.admit(&foreign, "cached", false) == Err(Refusal::Outdated));
            assert!(record.admit(&watch(origin), "a", true) == Err(Refusal::GivenUp));
        }
        for retried in [None, Some(9)] {
            let restored = watch(Origin { incarnation: 2, revision: 9, retried, ..FIRST });
            assert!(record.admit(&restored, "b", true) == Err(Refusal::Held));
        }
    }
}
