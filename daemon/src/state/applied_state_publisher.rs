//! Publishes the results of the apply thread to the rest of the daemon: the newest State, job
//! completions and events.
//!
//! The apply thread is the only writer. Readers get a pointer to an immutable State. Waiters are
//! registered per job, so the end of one job does not wake the waiters of others.

use super::lock_key_watchers::LockKeyWatchers;
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use tiebeam_core::State;
use tiebeam_core::apply_effects::ClusterEvent;
use tiebeam_executor::job_function_driver::should_stop_commands;
use tiebeam_proto::limits::EVENTS_MAX;
use tokio::sync::{oneshot, watch};

/// The cluster time jumps on a node that catches up. A timer for a job's deadline is then too long.
const CLOCK_JUMP_US: u64 = 100_000;

/// The newest applied State, with its waiters, change notifications and recent events.
pub struct AppliedStatePublisher {
    state: ArcSwap<State>,
    published_at: Mutex<Instant>,
    applied: watch::Sender<u64>,
    due: watch::Sender<u64>,
    /// Counts changes to the fields that `watch_cluster_changes` watches.
    cluster: watch::Sender<u64>,
    /// Counts the changes of the buckets and their files.
    files: watch::Sender<u64>,
    /// The counter behind `watch_due_work_while_jobs_run`. `notify_work_due` increments it only
    /// while some job is running, or has ended with an unknown outcome and still holds locks, and
    /// once more after the last such job is gone.
    running: watch::Sender<u64>,
    /// Whether any job was running, or held locks for an indeterminate outcome, at the last
    /// `notify_work_due`.
    had_running: AtomicBool,
    listener: OnceLock<Box<dyn Fn() + Send + Sync>>,
    job_waiters: Mutex<HashMap<u64, Vec<oneshot::Sender<()>>>>,
    command_waiters: Mutex<CommandWaiters>,
    stop_watchers: Mutex<BTreeMap<u64, watch::Sender<()>>>,
    events: Mutex<ClusterEventBuffer>,
    newest_event: watch::Sender<(u64, u32)>,
    pub lock_keys: LockKeyWatchers,
}

type CommandWaiters = BTreeMap<(u64, String), Vec<oneshot::Sender<()>>>;

/// The newest events.
#[derive(Default)]
struct ClusterEventBuffer {
    list: VecDeque<ClusterEvent>,
    /// Events up to this cursor were dropped, or were never produced on this node.
    dropped_to: (u64, u32),
}

/// A page of the retained events.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterEventPage {
    /// Set if events between the requested cursor and the first event of this page were dropped.
    pub gap: Option<((u64, u32), (u64, u32))>,
    /// The events, oldest first.
    pub events: Vec<ClusterEvent>,
}

/// The configuration sections that the daemon itself depends on.
const SYSTEM_SECTIONS: [&str; 7] =
    ["cluster", "groups", "nodes", "settings", "sign_on", "ssl", "users"];

/// Whether two States are equal in the fields that `watch_cluster_changes` watches. Config sections
/// are compared by pointer, because unchanged sections are shared.
fn has_same_watched_cluster_state(one: &State, other: &State) -> bool {
    let same_section = |name: &&str| match (
        one.config.get_by_segments(&[name]),
        other.config.get_by_segments(&[name]),
    ) {
        (Some(one), Some(other)) => Arc::ptr_eq(one, other),
        (one, other) => one.is_none() && other.is_none(),
    };
    one.members.ptr_eq(&other.members)
        && one.supported.ptr_eq(&other.supported)
        && one.revoked.ptr_eq(&other.revoked)
        && one.api_tokens.ptr_eq(&other.api_tokens)
        && one.credentials.ptr_eq(&other.credentials)
        && one.feature_level == other.feature_level
        && one.shared_key == other.shared_key
        && Arc::ptr_eq(&one.ca, &other.ca)
        && SYSTEM_SECTIONS.iter().all(same_section)
}

fn has_same_buckets_and_files(one: &State, other: &State) -> bool {
    let revision = |state: &State| {
        let section = state.config.get_by_segments(&[tiebeam_core::bucket_files::SECTION]);
        section.map(|section| section.revision())
    };
    one.files.ptr_eq(&other.files) && revision(one) == revision(other)
}

impl AppliedStatePublisher {
    /// Creates the publisher with its initial State.
    pub fn new(state: State) -> AppliedStatePublisher {
        let applied = state.applied;
        AppliedStatePublisher {
            state: ArcSwap::from_pointee(state),
            published_at: Mutex::new(Instant::now()),
            applied: watch::Sender::new(applied),
            due: watch::Sender::new(0),
            cluster: watch::Sender::new(0),
            files: watch::Sender::new(0),
            running: watch::Sender::new(0),
            had_running: AtomicBool::new(true),
            listener: OnceLock::new(),
            job_waiters: Mutex::default(),
            command_waiters: Mutex::default(),
            stop_watchers: Mutex::default(),
            events: Mutex::new(ClusterEventBuffer {
                dropped_to: (applied, 0),
                ..ClusterEventBuffer::default()
            }),
            newest_event: watch::Sender::new((applied, 0)),
            lock_keys: LockKeyWatchers::default(),
        }
    }

    /// The newest State.
    pub fn state(&self) -> Arc<State> {
        self.state.load_full()
    }

    /// Cluster time in microseconds: the replicated clock plus the time elapsed since the newest
    /// State was published. The addition is needed because only log entries advance the replicated
    /// clock, and an idle cluster writes no entries.
    pub fn cluster_time_us(&self) -> u64 {
        // Hold the lock while reading both the state and the time at which it was published.
        // Otherwise a new state could be published between the two reads. Its clock already
        // includes the time since the previous publication, which would then be counted twice.
        let published_at = self.published_at.lock();
        let passed = published_at.elapsed().as_micros();
        self.state().clock_us.saturating_add(u64::try_from(passed).unwrap_or(u64::MAX))
    }

    /// Publishes a newer State. Only the apply thread calls this.
    pub fn publish(&self, state: State) {
        let applied = state.applied;
        let has_clock_jumped =
            state.clock_us > self.cluster_time_us().saturating_add(CLOCK_JUMP_US);
        let before = {
            let mut published_at = self.published_at.lock();
            *published_at = Instant::now();
            self.state.swap(Arc::new(state))
        };
        self.applied.send_replace(applied);
        if !has_same_watched_cluster_state(&before, &self.state.load()) {
            self.cluster.send_modify(|count| *count += 1);
        }
        if !has_same_buckets_and_files(&before, &self.state.load()) {
            self.files.send_modify(|count| *count += 1);
        }
        let state = self.state.load();
        self.lock_keys.wake(&before.leases, &state.leases);
        self.stop_watchers.lock().retain(|job, watchers| {
            if has_clock_jumped || should_stop_commands(&state, *job, state.clock_us) {
                watchers.send_replace(());
            }
            !watchers.is_closed()
        });
    }

    /// Subscribes to the States in which this job is cancelled, overdue or gone, and to jumps of
    /// the cluster time. The entries of other jobs do not wake the subscriber.
    pub fn watch_job_stop(&self, sequence: u64) -> watch::Receiver<()> {
        self.stop_watchers.lock().entry(sequence).or_default().subscribe()
    }

    /// Wakes the scheduler and other watchers, because an applied entry may have made new work due.
    pub fn notify_work_due(&self) {
        self.due.send_modify(|count| *count += 1);
        let runs = {
            let state = self.state.load();
            !state.running.is_empty() || !state.doubts.is_empty()
        };
        if self.had_running.swap(runs, Ordering::Relaxed) || runs {
            self.running.send_modify(|count| *count += 1);
        }
    }

    /// Sets a callback that runs on the apply thread after each batch, once the waiters are
    /// notified. The callback must not block. Only the first call has an effect.
    pub fn set_batch_callback(&self, listener: Box<dyn Fn() + Send + Sync>) {
        let _ = self.listener.set(listener);
    }

    /// Runs the callback from `set_batch_callback`, if any.
    pub fn run_batch_callback(&self) {
        if let Some(listener) = self.listener.get() {
            listener();
        }
    }

    /// Subscribes to changes of the members, keys, feature levels, credentials, revoked tokens and
    /// system sections of the configuration. Ordinary jobs do not wake the subscriber.
    pub fn watch_cluster_changes(&self) -> watch::Receiver<u64> {
        self.cluster.subscribe()
    }

    /// Like `watch_due_work`, but notifies only while some job is running, or still holds locks
    /// because its outcome is unknown. One more notification follows when the last such job is
    /// gone.
    pub fn watch_due_work_while_jobs_run(&self) -> watch::Receiver<u64> {
        self.running.subscribe()
    }

    /// Subscribes to the notifications that new work may be due, which `notify_work_due` sends.
    pub fn watch_due_work(&self) -> watch::Receiver<u64> {
        self.due.subscribe()
    }

    pub fn watch_file_changes(&self) -> watch::Receiver<u64> {
        self.files.subscribe()
    }

    /// Subscribes to changes of the applied log index.
    pub fn watch_applied_index(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Waits until the entry at `index` is applied here.
    pub async fn wait_for_index(&self, index: u64) {
        let mut applied = self.applied.subscribe();
        // The wait cannot fail, because the sender lives as long as `self`.
        let _ = applied.wait_for(|at| *at >= index).await;
    }

    /// Resolves when the job ends, or immediately if the job has already ended or is unknown.
    pub fn wait_for_job_end(&self, sequence: u64) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let mut waiters = self.job_waiters.lock();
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

    /// Waits until the job has been moved from the replicated state to the history. One wakeup may
    /// not be enough: a job that changed the configuration wakes its waiters when it ends, and
    /// again when its wait for the members to apply the change is over.
    pub async fn wait_until_archived(&self, sequence: u64) {
        while let Some(receiver) = self.register_job_waiter(sequence) {
            // Ignore the channel error. If the sender were dropped without signalling, the loop
            // would just check the job again.
            let _ = receiver.await;
        }
    }

    /// Returns a receiver that resolves at the job's next notification. A job notifies when it ends
    /// and, if it changed the configuration, again when its wait for the members to apply the
    /// change is over. Returns `None` if the job is not in the replicated state.
    fn register_job_waiter(&self, sequence: u64) -> Option<oneshot::Receiver<()>> {
        let mut waiters = self.job_waiters.lock();
        if !self.state().jobs.contains_key(&sequence) {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        let list = waiters.entry(sequence).or_default();
        list.retain(|waiter| !waiter.is_closed());
        list.push(sender);
        Some(receiver)
    }

    /// Wakes the waiters of these jobs. Call this after publishing the State in which the jobs
    /// ended or were committed.
    pub fn notify_job_ends(&self, ended: &[u64]) {
        let mut waiters = self.job_waiters.lock();
        if waiters.is_empty() {
            return;
        }
        for sequence in ended {
            for waiter in waiters.remove(sequence).into_iter().flatten() {
                let _ = waiter.send(());
            }
        }
    }

    /// Resolves when the replicated state records that the command has ended. Resolves immediately
    /// if the command has already ended or its job is not running.
    pub fn wait_for_command_end(&self, sequence: u64, key: &str) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let mut waiters = self.command_waiters.lock();
        let state = self.state();
        let job = state.jobs.get(&sequence).filter(|job| !job.has_ended());
        if job.is_some_and(|job| job.command_by_key(key).is_none_or(|command| !command.ended)) {
            waiters.entry((sequence, key.to_owned())).or_default().push(sender);
        } else {
            let _ = sender.send(());
        }
        receiver
    }

    /// Wakes the waiters of the `ended` commands and of all commands of `jobs`.
    pub fn notify_command_ends(&self, ended: &[(u64, String)], jobs: &[u64]) {
        let mut waiters = self.command_waiters.lock();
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

    /// Appends events, and retains only the newest [`EVENTS_MAX`].
    pub fn push_events(&self, new: Vec<ClusterEvent>) {
        let Some(newest) = new.last().map(|event| event.cursor) else { return };
        let mut events = self.events.lock();
        events.list.extend(new);
        let over = events.list.len().saturating_sub(EVENTS_MAX);
        let last = events.list.drain(..over).next_back();
        if let Some(last) = last {
            events.dropped_to = last.cursor;
        }
        drop(events);
        self.newest_event.send_replace(newest);
    }

    /// Clears the events after a snapshot at `applied` was installed. Subscribers with older
    /// cursors see a gap.
    pub fn reset_events(&self, applied: u64) {
        *self.events.lock() =
            ClusterEventBuffer { dropped_to: (applied, 0), ..ClusterEventBuffer::default() };
        self.newest_event.send_replace((applied, 0));
    }

    /// The cursor of the newest event.
    pub fn newest_event_cursor(&self) -> (u64, u32) {
        *self.newest_event.borrow()
    }

    /// Subscribes to changes of the newest event's cursor.
    pub fn watch_event_cursor(&self) -> watch::Receiver<(u64, u32)> {
        self.newest_event.subscribe()
    }

    /// At most `limit` events after `cursor`.
    pub fn events_after(&self, cursor: (u64, u32), limit: usize) -> ClusterEventPage {
        let events = self.events.lock();
        let at = events.list.partition_point(|event| event.cursor <= cursor);
        let page = events.list.iter().skip(at).take(limit).cloned().collect();
        let oldest = events.list.front().map_or(events.dropped_to, |event| event.cursor);
        let gap = (cursor < events.dropped_to).then_some((cursor, oldest));
        ClusterEventPage { gap, events: page }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::apply_effects::ClusterEventBody;
    use tiebeam_core::job::live::Job;
    use tiebeam_proto::Stage;
    use tiebeam_testkit::eventually_async;

    fn event(index: u64, number: u32) -> ClusterEvent {
        let what = ClusterEventBody::Config {
            scope: "".into(),
            revision: index,
            job: Arc::from("11.1"),
            user: Arc::from("admin"),
        };
        ClusterEvent { cursor: (index, number), body: what }
    }

    /// A job that made a revision and is not committed.
    fn uncommitted(sequence: u64) -> Job {
        let record = tiebeamd_store::history::fixture::sample_job_record(3 * sequence);
        Job {
            start: None,
            is_account_deleted: false,
            level: None,
            controls: None,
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
        let applied = Arc::new(AppliedStatePublisher::new(state.clone()));
        applied.wait_for_job_end(7).await.unwrap();
        let waits = tokio::spawn({
            let applied = applied.clone();
            async move { applied.wait_until_archived(7).await }
        });
        eventually_async("the task waits", async || !applied.job_waiters.lock().is_empty()).await;
        applied.notify_job_ends(&[7]);
        eventually_async("the task waits again", async || !applied.job_waiters.lock().is_empty())
            .await;
        assert!(!waits.is_finished(), "its end is not yet its place in the chain");
        state.jobs.remove(&7);
        applied.publish(state);
        applied.notify_job_ends(&[7]);
        waits.await.unwrap();
        applied.wait_until_archived(7).await;
        assert!(applied.job_waiters.lock().is_empty());
    }

    #[test]
    fn watchers_wake_only_for_relevant_changes() {
        let set = |state: &State, names: &[&str]| {
            let at = tiebeam_core::config::path::path(names);
            let config = state.config.set(&at, &serde_json::json!(1), 2).unwrap();
            State { config, ..state.clone() }
        };
        let state = set(&State::default(), &["nodes", "11"]);
        let applied = AppliedStatePublisher::new(state.clone());
        applied.notify_work_due();
        let mut cluster = applied.watch_cluster_changes();
        let mut running = applied.watch_due_work_while_jobs_run();
        let mut woken = |state: &State| {
            applied.publish(state.clone());
            applied.notify_work_due();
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
    fn a_job_is_woken_for_its_own_stop_and_for_a_jump_of_the_clock() {
        let job = |sequence, cancel: Option<&str>| {
            let job = uncommitted(sequence);
            Arc::new(tiebeam_core::Job {
                deadline_us: u64::MAX,
                cancel: cancel.map(Into::into),
                ..job
            })
        };
        let mut state = State::default();
        state.jobs.extend([(1_u64, job(1, None)), (2, job(2, None))]);
        let applied = AppliedStatePublisher::new(state.clone());
        let mut watchers = [1, 2].map(|sequence| applied.watch_job_stop(sequence));
        let mut woken = |state: &State| {
            applied.publish(state.clone());
            watchers.each_mut().map(|watcher| watcher.borrow_and_update().has_changed())
        };
        state.jobs.insert(3, job(3, Some("ann")));
        assert_eq!(woken(&state), [false, false]);
        state.clock_us = u64::MAX / 2;
        assert_eq!(woken(&state), [true, true]);
        state.jobs.insert(1, job(1, Some("ann")));
        assert_eq!(woken(&state), [true, false]);
        state.jobs.remove(&2);
        assert!(woken(&state)[1]);
        drop(watchers);
        applied.publish(state);
        assert!(applied.stop_watchers.lock().is_empty());
    }

    #[test]
    fn events_follow_a_cursor_and_a_lost_one_shows_a_gap() {
        let applied = AppliedStatePublisher::new(State { applied: 4, ..State::default() });
        assert_eq!(applied.events_after((4, 0), 10).gap, None);
        assert_eq!(applied.events_after((3, 2), 10).gap, Some(((3, 2), (4, 0))));
        applied.push_events(vec![event(5, 0), event(5, 1), event(7, 0)]);
        let page = applied.events_after((5, 0), 10);
        assert_eq!((page.gap, page.events.len()), (None, 2));
        let page = applied.events_after((2, 0), 1);
        assert_eq!((page.gap, page.events.len()), (Some(((2, 0), (5, 0))), 1));
        assert!(applied.events_after((7, 0), 10).events.is_empty());
        // Only some of one entry's events are dropped.
        applied.push_events((0..EVENTS_MAX as u32 - 1).map(|number| event(8, number)).collect());
        assert_eq!(applied.events_after((5, 1), 1).gap, None);
        assert_eq!(applied.events_after((5, 0), 1).gap, Some(((5, 0), (7, 0))));
        // Installing a snapshot also drops the events retained before it.
        applied.reset_events(90);
        let page = applied.events_after((8, 3), 10);
        assert_eq!((page.gap, page.events.len()), (Some(((8, 3), (90, 0))), 0));
        assert_eq!(applied.events_after((90, 0), 10).gap, None);
    }
}
