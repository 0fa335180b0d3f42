//! The newest report of each watcher that has called this node. Reports are kept only in memory.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, UNIX_EPOCH};
use tiebeam_jobs::framework::servers::{Key, Report, Watcher};
use tokio::sync::Notify;

const PER_USER_MAX: usize = 10_000;
const TOTAL_MAX: usize = 50_000;
/// A report counts once more for each so many bytes that its paths take.
const PATH_BYTES_PER_REPORT: usize = 1024;
const KEPT_FOR: Duration = Duration::from_hours(24);

pub struct ServerReports {
    pub since: Instant,
    /// It begins at the wall clock's microseconds, so that it also rises over a restart.
    last_call_number: AtomicU64,
    by_user: Mutex<HashMap<String, OfUser>>,
    /// The reports that the master needs at once, and a signal for each new one.
    news: Mutex<HashMap<Key, Arc<Watcher>>>,
    pub has_news: Notify,
    pub turn_calls: super::turn_calls::TurnCalls,
}

#[derive(Default)]
struct OfUser {
    reports: HashMap<Key, (Arc<Watcher>, Instant)>,
    weight: usize,
}

/// The call that has brought a report. If it is dropped before its end, its client has gone away.
pub struct OpenCall<'a> {
    reports: &'a ServerReports,
    watcher: Option<Arc<Watcher>>,
}

impl OpenCall<'_> {
    pub fn end(mut self) {
        self.watcher = None;
    }
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        let Some(watcher) = self.watcher.take() else { return };
        let by_user = &mut *self.reports.by_user.lock();
        if let Some(own) = by_user.get_mut(&watcher.user)
            && let Some((newest, seen)) = own.reports.get_mut(&watcher.key())
            && Arc::ptr_eq(newest, &watcher)
        {
            Arc::make_mut(newest).cut_after_ms = Some(seen.elapsed().as_millis() as u64);
        }
    }
}

fn weight(watcher: &Watcher) -> usize {
    let bytes: usize = watcher.paths.iter().map(|path| size_of::<String>() + path.len()).sum();
    1 + bytes / PATH_BYTES_PER_REPORT
}

/// Whether a report asks for a turn, begins or ends one, or may revert a change.
fn is_news(old: Option<&Report>, new: &Report) -> bool {
    let differs = |old: &Report| {
        old.broke != new.broke
            || new.batch.is_some()
                && (&old.wants, old.has_turn, old.stopped, old.error.is_some())
                    != (&new.wants, new.has_turn, new.stopped, new.error.is_some())
    };
    new.wants.is_some() || old.map_or(new.batch.is_some() || new.broke.is_some(), differs)
}

impl OfUser {
    fn drop_where(&mut self, is_old: impl Fn(Instant) -> bool) {
        let dropped = self.reports.extract_if(|_, (_, seen)| is_old(*seen));
        self.weight -= dropped.map(|(_, (watcher, _))| weight(&watcher)).sum::<usize>();
    }

    fn drop_oldest(&mut self) {
        let oldest = self.reports.values().map(|(_, seen)| *seen).min();
        self.drop_where(|seen| Some(seen) == oldest);
    }
}

impl Default for ServerReports {
    fn default() -> ServerReports {
        let (by_user, news, has_news) = Default::default();
        ServerReports {
            since: Instant::now(),
            last_call_number: AtomicU64::new(
                UNIX_EPOCH.elapsed().map_or(0, |it| it.as_micros() as u64),
            ),
            turn_calls: Default::default(),
            by_user,
            news,
            has_news,
        }
    }
}

impl ServerReports {
    pub fn insert(&self, watcher: Watcher) -> OpenCall<'_> {
        let by_user = &mut *self.by_user.lock();
        let call_number = self.last_call_number.fetch_add(1, Relaxed) + 1;
        let watcher = Arc::new(Watcher { call_number, ..watcher });
        let added = weight(&watcher);
        let own = by_user.entry(watcher.user.clone()).or_default();
        let old = own.reports.insert(watcher.key(), (watcher.clone(), Instant::now()));
        if is_news(old.as_ref().map(|(old, _)| &old.report), &watcher.report) {
            self.news.lock().insert(watcher.key(), watcher.clone());
            self.has_news.notify_one();
        }
        let removed = old.map_or(0, |(watcher, _)| weight(&watcher));
        own.weight = own.weight + added - removed;
        while own.weight > PER_USER_MAX {
            own.drop_oldest();
        }
        while added > removed
            && by_user.values().map(|it| it.weight).sum::<usize>() > TOTAL_MAX
            && let Some(largest) = by_user.values_mut().max_by_key(|it| it.weight)
        {
            largest.drop_oldest();
        }
        OpenCall { reports: self, watcher: Some(watcher) }
    }

    pub fn take_news(&self) -> Vec<Arc<Watcher>> {
        self.news.lock().drain().map(|(_, watcher)| watcher).collect()
    }

    /// Each report with its age in milliseconds, which does not depend on a node's wall clock.
    pub fn list(&self) -> Vec<(Arc<Watcher>, u64)> {
        let by_user = &mut *self.by_user.lock();
        let now = Instant::now();
        by_user.values_mut().for_each(|own| own.drop_where(|seen| now - seen > KEPT_FOR));
        by_user.retain(|_, own| own.weight > 0);
        let all = by_user.values().flat_map(|own| own.reports.values());
        all.map(|(watcher, seen)| (watcher.clone(), (now - *seen).as_millis() as u64)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_drop_the_oldest_of_the_user_who_has_most() {
        let reports = ServerReports::default();
        let paths = vec!["p".repeat(99 * PATH_BYTES_PER_REPORT)];
        let add = |user: &str, hosts: usize| {
            for host in 0..hosts {
                let report = Report { host: host.to_string(), ..Report::default() };
                let (user, paths) = (user.to_owned(), paths.clone());
                reports.insert(Watcher { user, paths, report, ..Watcher::default() }).end();
            }
        };
        let has = |user: &str, host: &str| {
            reports.list().iter().any(|(it, _)| it.user == user && it.report.host == host)
        };
        add("modest", 1);
        add("a", PER_USER_MAX / 100 + 1);
        assert_eq!((has("a", "0"), has("a", "1")), (false, true));
        ["b", "c", "d", "e", "f"].into_iter().for_each(|user| add(user, 100));
        assert_eq!(reports.list().len(), TOTAL_MAX / 100);
        assert_eq!((has("modest", "0"), has("a", "1"), has("f", "99")), (true, false, true));
    }

    #[test]
    fn only_the_cut_of_a_watchers_newest_call_counts() {
        let reports = ServerReports::default();
        let call = || reports.insert(Watcher::default());
        let is_cut = || reports.list()[0].0.cut_after_ms.is_some();
        let (older, newer) = (call(), call());
        drop(older);
        assert!(!is_cut());
        drop(newer);
        assert!(is_cut());
        call().end();
        assert!(!is_cut());
    }
}
