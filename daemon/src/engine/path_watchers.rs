//! The calls that sleep until a path of the configuration changes.
//!
//! One task matches each revision against all watched paths, so that a change wakes only its own
//! watchers. It tells a watcher up to which event nothing concerned it. A long sleep therefore
//! causes no gap. A watcher checks its own rights when it wakes.

use super::Engine;
use super::watcher_slots::WatcherSlots;
use parking_lot::Mutex;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use tiebeam_core::apply_effects::{ClusterEvent, ClusterEventBody};
use tiebeam_core::config::diff::changes_within;
use tiebeam_core::config::keys::container;
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::keys::KeyMatch;
use tokio::sync::{Notify, oneshot};

type Cursor = (u64, u32);
const PAGE_SIZE: usize = 256;

#[derive(Default)]
pub struct PathWatchers {
    table: Mutex<Table>,
    has_sleepers: Notify,
    pub slots: WatcherSlots,
}

#[derive(Default)]
struct Table {
    by_path: BTreeMap<ConfigPath, Group>,
    /// No event up to here concerns a sleeper.
    matched: Cursor,
    last_id: u64,
}

struct Group {
    path: ConfigPath,
    sleepers: HashMap<u64, Interest>,
}

struct Interest {
    seen: Cursor,
    /// Below the group's path, only the paths that begin with this text concern the sleeper.
    prefix: Option<ConfigPath>,
    wake: oneshot::Sender<Cursor>,
}

/// Leaves the table when it is dropped, and moves the watcher's cursor past the unrelated events.
struct Sleeper<'a> {
    table: &'a Mutex<Table>,
    path: &'a ConfigPath,
    id: u64,
    cursor: &'a mut Cursor,
    woken: oneshot::Receiver<Cursor>,
}

impl PathWatchers {
    /// Returns when an event after `cursor` may concern `path`, or somebody's rights have changed.
    /// The cursor advances even if the future is dropped.
    pub async fn changed(&self, engine: &Engine, path: &ConfigPath, cursor: &mut Cursor) {
        self.matches_changed(engine, path, KeyMatch::Key, cursor).await;
    }

    /// As `changed`, for the keys that match `path` by this rule.
    pub async fn matches_changed(
        &self,
        engine: &Engine,
        path: &ConfigPath,
        rule: KeyMatch,
        cursor: &mut Cursor,
    ) {
        let prefix = (rule == KeyMatch::Prefix).then(|| path.clone());
        let path = &container(path, rule);
        let (wake, woken) = oneshot::channel();
        let id = {
            let table = &mut *self.table.lock();
            // Matching some events again is harmless, because a sleeper's cursor never goes back.
            if table.by_path.is_empty() || table.matched > *cursor {
                // A client may give a cursor that lies in the future.
                table.matched = engine.applied.newest_event_cursor().min(*cursor);
                self.has_sleepers.notify_one();
            }
            table.last_id += 1;
            let new = || Group { path: path.clone(), sleepers: HashMap::new() };
            table
                .by_path
                .entry(path.clone())
                .or_insert_with(new)
                .sleepers
                .insert(table.last_id, Interest { seen: *cursor, prefix, wake });
            table.last_id
        };
        let mut sleeper = Sleeper { table: &self.table, path, id, cursor, woken };
        if let Ok(matched) = (&mut sleeper.woken).await {
            *sleeper.cursor = matched.max(*sleeper.cursor);
        }
    }
}

impl Drop for Sleeper<'_> {
    fn drop(&mut self) {
        let table = &mut *self.table.lock();
        let mut matched = self.woken.try_recv().ok();
        if let Some(group) = table.by_path.get_mut(self.path)
            && group.sleepers.remove(&self.id).is_some()
        {
            matched = Some(table.matched);
            if group.sleepers.is_empty() {
                table.by_path.remove(self.path);
            }
        }
        *self.cursor = matched.unwrap_or_default().max(*self.cursor);
    }
}

impl Table {
    fn paths_near(&self, scope: &ConfigPath) -> BTreeSet<ConfigPath> {
        scope.overlaps_in(&self.by_path).map(|group| group.path.clone()).collect()
    }

    /// Wakes the sleepers of these paths that have not seen `event`, whose changes `scope` covers.
    fn wake(&mut self, paths: &BTreeSet<ConfigPath>, event: Cursor, scope: &ConfigPath) {
        let concerns = |prefix: &ConfigPath| {
            scope.covers(prefix) || scope.as_str().starts_with(prefix.as_str())
        };
        let is_due = |it: &Interest| it.seen < event && it.prefix.as_ref().is_none_or(concerns);
        for path in paths {
            let Some(group) = self.by_path.get_mut(path) else { continue };
            for (_, sleeper) in group.sleepers.extract_if(|_, it| is_due(it)) {
                let _ = sleeper.wake.send(self.matched);
            }
            if group.sleepers.is_empty() {
                self.by_path.remove(path);
            }
        }
    }
}

/// Returns whether more events may wait.
fn match_page(engine: &Engine, have_rights_changed: bool) -> bool {
    let table = &engine.path_watchers.table;
    let mut at = table.lock().matched;
    let page = engine.applied.events_after(at, PAGE_SIZE);
    if page.gap.is_some() || have_rights_changed {
        let mut table = table.lock();
        let all = table.paths_near(&ConfigPath::root());
        table.wake(&all, (u64::MAX, 0), &ConfigPath::root());
        return true;
    }
    for event in &page.events {
        // The test may read the disk, so it runs without the lock.
        let unchanged = changed_paths(engine, event).map(|(scope, changes)| {
            let mut paths = table.lock().paths_near(&scope);
            paths.retain(|path| !changes(path));
            (scope, paths)
        });
        let mut table = table.lock();
        if table.matched != at {
            return true;
        }
        if let Some((scope, unchanged)) = unchanged {
            let changed = &table.paths_near(&scope) - &unchanged;
            table.wake(&changed, event.cursor, &scope);
        }
        (at, table.matched) = (event.cursor, event.cursor);
    }
    page.events.len() == PAGE_SIZE
}

/// For a revision's event, the path that covers all its changes, and a test whether it has changed
/// a given path. The job's record is read only for paths below that scope.
pub fn changed_paths(
    engine: &Engine,
    event: &ClusterEvent,
) -> Option<(ConfigPath, impl Fn(&ConfigPath) -> bool)> {
    let ClusterEventBody::Config { scope, job, .. } = &event.body else { return None };
    let scope = ConfigPath::from_unchecked(scope);
    let record = LazyCell::new(move || engine.job_record(job).ok().flatten());
    Some((scope.clone(), move |path: &ConfigPath| {
        path.covers(&scope)
            || scope.covers(path)
                && record
                    .as_ref()
                    .is_none_or(|(record, _)| !changes_within(&record.change, path).is_empty())
    }))
}

/// A value that changes whenever a right can have been taken away.
fn rights_version(state: &State) -> impl PartialEq + use<> {
    let revision = |section| state.config.get_by_segments(&[section]).map(|it| it.revision());
    (["users", "groups"].map(revision), state.permits.last, state.permits.issued.len())
}

/// Wakes the watchers until the node stops.
pub async fn run(engine: Arc<Engine>) {
    let watchers = &engine.path_watchers;
    let mut events = engine.applied.watch_event_cursor();
    let mut rights = rights_version(&engine.applied.state());
    loop {
        events.mark_unchanged();
        let before = std::mem::replace(&mut rights, rights_version(&engine.applied.state()));
        let has_more = match_page(&engine, before != rights);
        let is_idle = watchers.table.lock().by_path.is_empty();
        tokio::select! {
            () = tokio::task::yield_now(), if has_more && !is_idle => {}
            _ = events.changed(), if !is_idle => {}
            () = watchers.has_sleepers.notified() => {}
            () = engine.stop.cancelled() => return,
        }
    }
}
