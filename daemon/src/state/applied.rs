//! Publishes the results of the apply thread to the rest of the daemon: the newest State, job
//! completions and events.
//!
//! The apply thread is the only writer. Readers take a pointer to a State that never changes;
//! waiting is by job, so that a thousand waiters cost nothing while other jobs end.

use arc_swap::ArcSwap;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;
use tiebeam_core::State;
use tiebeam_core::effect::Event;
use tiebeam_proto::limits::EVENTS_MAX;
use tokio::sync::{oneshot, watch};

/// The newest State and everything that hangs on it.
pub struct AppliedState {
    state: ArcSwap<State>,
    published_at: Mutex<Instant>,
    applied: watch::Sender<u64>,
    due: watch::Sender<u64>,
    /// Counts changes of what the cluster is made of.
    cluster: watch::Sender<u64>,
    /// Counts what may concern jobs that run or are in doubt.
    running: watch::Sender<u64>,
    /// Whether there were any when that was counted last.
    had_running: AtomicBool,
    listener: OnceLock<Box<dyn Fn() + Send + Sync>>,
    job_waiters: Mutex<HashMap<u64, Vec<oneshot::Sender<()>>>>,
    command_waiters: Mutex<CommandWaiters>,
    events: Mutex<EventBuffer>,
    newest_event: watch::Sender<(u64, u32)>,
}

type CommandWaiters = BTreeMap<(u64, String), Vec<oneshot::Sender<()>>>;

/// The newest events.
#[derive(Default)]
struct EventBuffer {
    list: VecDeque<Event>,
    /// Up to this cursor events are gone, or were never made here.
    dropped_to: (u64, u32),
}

/// A piece of the retained events.
#[derive(Clone, Debug, PartialEq)]
pub struct EventPage {
    /// Set if events between the cursor that was asked for and the first one here are gone.
    pub gap: Option<((u64, u32), (u64, u32))>,
    /// The events, oldest first.
    pub events: Vec<Event>,
}

/// Sections of the configuration that the daemon itself lives by.
const SYSTEM_SECTIONS: [&str; 6] = ["cluster", "groups", "nodes", "settings", "ssl", "users"];

/// Whether two States are equal in the fields that [`AppliedState::follow_cluster`] watches.
/// Sections are compared by pointer, because unchanged ones are shared.
fn is_same_cluster(one: &State, other: &State) -> bool {
    let same_section = |name: &&str| match (one.config.at(&[name]), other.config.at(&[name])) {
        (Some(one), Some(other)) => Arc::ptr_eq(one, other),
        (one, other) => one.is_none() && other.is_none(),
    };
    one.members.ptr_eq(&other.members)
        && one.supported.ptr_eq(&other.supported)
        && one.revoked.ptr_eq(&other.revoked)
        && one.credentials.ptr_eq(&other.credentials)
        && one.feature_level == other.feature_level
        && one.shared_key == other.shared_key
        && SYSTEM_SECTIONS.iter().all(same_section)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl AppliedState {
    /// Publishes this State first.
    pub fn new(state: State) -> AppliedState {
        let applied = state.applied;
        AppliedState {
            state: ArcSwap::from_pointee(state),
            published_at: Mutex::new(Instant::now()),
            applied: watch::Sender::new(applied),
            due: watch::Sender::new(0),
            cluster: watch::Sender::new(0),
            running: watch::Sender::new(0),
            had_running: AtomicBool::new(true),
            listener: OnceLock::new(),
            job_waiters: Mutex::default(),
            command_waiters: Mutex::default(),
            events: Mutex::new(EventBuffer { dropped_to: (applied, 0), ..EventBuffer::default() }),
            newest_event: watch::Sender::new((applied, 0)),
        }
    }

    /// The newest State.
    pub fn state(&self) -> Arc<State> {
        self.state.load_full()
    }

    /// Cluster time in microseconds: State's, and what has passed here since it was applied, which
    /// the next entry will carry. In an idle cluster no entry carries the time on.
    pub fn clock_us(&self) -> u64 {
        // Read both under one lock, or the elapsed time would count twice or not at all.
        let published_at = lock(&self.published_at);
        let passed = published_at.elapsed().as_micros();
        self.state().clock_us.saturating_add(u64::try_from(passed).unwrap_or(u64::MAX))
    }

    /// Shows a newer State. The apply thread alone calls this.
    pub fn publish(&self, state: State) {
        let applied = state.applied;
        let before = {
            let mut published_at = lock(&self.published_at);
            *published_at = Instant::now();
            self.state.swap(Arc::new(state))
        };
        self.applied.send_replace(applied);
        if !is_same_cluster(&before, &self.state.load()) {
            self.cluster.send_modify(|count| *count += 1);
        }
    }

    /// Signals that [`State::follow_due`] may have changed.
    pub fn notify_due(&self) {
        self.due.send_modify(|count| *count += 1);
        let runs = {
            let state = self.state.load();
            !state.running.is_empty() || !state.doubts.is_empty()
        };
        if self.had_running.swap(runs, Ordering::Relaxed) || runs {
            self.running.send_modify(|count| *count += 1);
        }
    }

    /// Has `listener` called on the apply thread after each batch, once all who wait are answered.
    /// It must not block. Only the first one is kept.
    pub fn set_listener(&self, listener: Box<dyn Fn() + Send + Sync>) {
        let _ = self.listener.set(listener);
    }

    /// Calls who listens.
    pub fn notify_applied(&self) {
        if let Some(listener) = self.listener.get() {
            listener();
        }
    }

    /// Follows what the cluster is made of: members, keys, levels, users' rights and tokens, and
    /// every section of the configuration that is not the users' own. Ordinary jobs wake nobody
    /// here.
    pub fn follow_cluster(&self) -> watch::Receiver<u64> {
        self.cluster.subscribe()
    }

    /// As [`AppliedState::follow_due`], for who looks after jobs that run, or are in doubt.
    pub fn follow_running(&self) -> watch::Receiver<u64> {
        self.running.subscribe()
    }

    /// Follows [`AppliedState::notify_due`].
    pub fn follow_due(&self) -> watch::Receiver<u64> {
        self.due.subscribe()
    }

    /// Follows the applied index.
    pub fn follow_applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Waits until the entry at `index` is applied here.
    pub async fn wait_for_index(&self, index: u64) {
        let mut applied = self.applied.subscribe();
        // The sender lives as long as `self`: this cannot fail while somebody waits on it.
        let _ = applied.wait_for(|at| *at >= index).await;
    }

    /// Resolves when the job reaches its last stage; at once if it is not live any more.
    pub fn wait_for_job_end(&self, sequence: u64) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let mut waiters = lock(&self.job_waiters);
        let live = self.state().jobs.get(&sequence).is_some_and(|job| !job.has_ended());
        if live {
            let list = waiters.entry(sequence).or_default();
            list.retain(|waiter| !waiter.is_closed());
            list.push(sender);
        } else {
            let _ = sender.send(());
        }
        receiver
    }

    /// Waits until the job has left State: from then on the history has its record, with its place
    /// in the chain. One that changed the configuration is signalled twice, at its end and when it
    /// is committed.
    pub async fn wait_until_archived(&self, sequence: u64) {
        while let Some(receiver) = self.next_notification(sequence) {
            // The sender outlives its waiters. If it were dropped, the loop would check again.
            let _ = receiver.await;
        }
    }

    /// Resolves at the job's next notification; `None` if it is no longer live.
    fn next_notification(&self, sequence: u64) -> Option<oneshot::Receiver<()>> {
        let mut waiters = lock(&self.job_waiters);
        if !self.state().jobs.contains_key(&sequence) {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        let list = waiters.entry(sequence).or_default();
        list.retain(|waiter| !waiter.is_closed());
        list.push(sender);
        Some(receiver)
    }

    /// Wakes who waits for these jobs. Called after the State in which they ended, or were
    /// committed, is shown.
    pub fn notify_job_ends(&self, ended: &[u64]) {
        let mut waiters = lock(&self.job_waiters);
        if waiters.is_empty() {
            return;
        }
        for sequence in ended {
            for waiter in waiters.remove(sequence).into_iter().flatten() {
                let _ = waiter.send(());
            }
        }
    }

    /// Resolves when the command's end is in State; at once if it is there already or the job does
    /// not run.
    pub fn wait_for_command_end(&self, sequence: u64, key: &str) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let mut waiters = lock(&self.command_waiters);
        let state = self.state();
        let job = state.jobs.get(&sequence).filter(|job| !job.has_ended());
        if job.is_some_and(|job| job.command(key).is_none_or(|command| !command.ended)) {
            waiters.entry((sequence, key.to_owned())).or_default().push(sender);
        } else {
            let _ = sender.send(());
        }
        receiver
    }

    /// Wakes who waits for these commands, or for any command of jobs that ended.
    pub fn notify_command_ends(&self, ended: &[(u64, String)], jobs: &[u64]) {
        let mut waiters = lock(&self.command_waiters);
        if waiters.is_empty() {
            return;
        }
        let gone: Vec<_> = waiters
            .keys()
            .filter(|key| ended.contains(key) || jobs.contains(&key.0))
            .cloned()
            .collect();
        for key in gone {
            for waiter in waiters.remove(&key).into_iter().flatten() {
                let _ = waiter.send(());
            }
        }
    }

    /// Keeps events, the newest [`EVENTS_MAX`].
    pub fn push_events(&self, new: Vec<Event>) {
        let Some(newest) = new.last().map(|event| event.cursor) else { return };
        let mut events = lock(&self.events);
        events.list.extend(new);
        let over = events.list.len().saturating_sub(EVENTS_MAX);
        let last = events.list.drain(..over).next_back();
        if let Some(last) = last {
            events.dropped_to = last.cursor;
        }
        drop(events);
        self.newest_event.send_replace(newest);
    }

    /// Notes that State went on from a snapshot at `applied`: events before it were not made here.
    pub fn reset_events(&self, applied: u64) {
        *lock(&self.events) = EventBuffer { dropped_to: (applied, 0), ..EventBuffer::default() };
        self.newest_event.send_replace((applied, 0));
    }

    /// The cursor of the newest event.
    pub fn newest_event(&self) -> (u64, u32) {
        *self.newest_event.borrow()
    }

    /// Follows the cursor of the newest event.
    pub fn follow_events(&self) -> watch::Receiver<(u64, u32)> {
        self.newest_event.subscribe()
    }

    /// At most `most` events after `cursor`.
    pub fn events_after(&self, cursor: (u64, u32), limit: usize) -> EventPage {
        let events = lock(&self.events);
        let at = events.list.partition_point(|event| event.cursor <= cursor);
        let page = events.list.iter().skip(at).take(limit).cloned().collect();
        let oldest = events.list.front().map_or(events.dropped_to, |event| event.cursor);
        let gap = (cursor < events.dropped_to).then_some((cursor, oldest));
        EventPage { gap, events: page }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::effect::EventBody;
    use tiebeam_core::job::Job;
    use tiebeam_proto::Stage;
    use tiebeam_testkit::eventually_async;

    fn event(index: u64, number: u32) -> Event {
        let what =
            EventBody::Config { revision: index, job: Arc::from("11.1"), user: Arc::from("admin") };
        Event { cursor: (index, number), body: what }
    }

    /// A job that made a revision and is not committed.
    fn uncommitted(sequence: u64) -> Job {
        let record = tiebeamd_store::history::fixture::job_record(3 * sequence);
        Job {
            start: None,
            is_account_deleted: false,
            sequence,
            record: serde_json::from_value(record).unwrap(),
            stage: Stage::Finished,
            needs: Arc::default(),
            locks: Arc::default(),
            inputs: None,
            submitted_us: 0,
            deadline_us: 0,
            change_index: Some(1),
            cancel: None,
            commands: Vec::new(),
            recorded: Default::default(),
        }
    }

    #[tokio::test]
    async fn archive_wait_outlasts_the_job_end() {
        let mut state = State::default();
        state.jobs.insert(7, Arc::new(uncommitted(7)));
        let applied = Arc::new(AppliedState::new(state.clone()));
        applied.wait_for_job_end(7).await.unwrap();
        let waits = tokio::spawn({
            let applied = applied.clone();
            async move { applied.wait_until_archived(7).await }
        });
        eventually_async("the task waits", async || !lock(&applied.job_waiters).is_empty()).await;
        applied.notify_job_ends(&[7]);
        eventually_async("the task waits again", async || !lock(&applied.job_waiters).is_empty())
            .await;
        assert!(!waits.is_finished(), "its end is not yet its place in the chain");
        state.jobs.remove(&7);
        applied.publish(state);
        applied.notify_job_ends(&[7]);
        waits.await.unwrap();
        applied.wait_until_archived(7).await;
        assert!(lock(&applied.job_waiters).is_empty());
    }

    #[test]
    fn watchers_wake_only_for_relevant_changes() {
        let set = |state: &State, names: &[&str]| {
            let at = tiebeam_core::path::path(names);
            let config = state.config.set(&at, &serde_json::json!(1), 2).unwrap();
            State { config, ..state.clone() }
        };
        let state = set(&State::default(), &["nodes", "11"]);
        let applied = AppliedState::new(state.clone());
        applied.notify_due();
        let (mut cluster, mut running) = (applied.follow_cluster(), applied.follow_running());
        let mut woken = |state: &State| {
            applied.publish(state.clone());
            applied.notify_due();
            let woken = (cluster.has_changed().unwrap(), running.has_changed().unwrap());
            cluster.mark_unchanged();
            running.mark_unchanged();
            woken
        };
        let mut state = set(&state, &["app", "a"]);
        assert_eq!(woken(&state), (false, false));
        state = set(&state, &["nodes", "12"]);
        assert_eq!(woken(&state), (true, false));
        state.running.insert(1);
        assert_eq!(woken(&state), (false, true));
        state.running.remove(&1);
        assert_eq!(woken(&state), (false, true), "who ended is looked at once more");
        assert_eq!(woken(&state), (false, false));
    }

    #[test]
    fn events_follow_a_cursor_and_a_lost_one_shows_a_gap() {
        let applied = AppliedState::new(State { applied: 4, ..State::default() });
        assert_eq!(applied.events_after((4, 0), 10).gap, None);
        assert_eq!(applied.events_after((3, 2), 10).gap, Some(((3, 2), (4, 0))));
        applied.push_events(vec![event(5, 0), event(5, 1), event(7, 0)]);
        let page = applied.events_after((5, 0), 10);
        assert_eq!((page.gap, page.events.len()), (None, 2));
        let page = applied.events_after((2, 0), 1);
        assert_eq!((page.gap, page.events.len()), (Some(((2, 0), (5, 0))), 1));
        assert!(applied.events_after((7, 0), 10).events.is_empty());
        // Of one entry some are gone and some not.
        applied.push_events((0..EVENTS_MAX as u32 - 1).map(|number| event(8, number)).collect());
        assert_eq!(applied.events_after((5, 1), 1).gap, None);
        assert_eq!(applied.events_after((5, 0), 1).gap, Some(((5, 0), (7, 0))));
        // State jumps: what came before it is no better than what lies between.
        applied.reset_events(90);
        let page = applied.events_after((8, 3), 10);
        assert_eq!((page.gap, page.events.len()), (Some(((8, 3), (90, 0))), 0));
        assert_eq!(applied.events_after((90, 0), 10).gap, None);
    }
}
