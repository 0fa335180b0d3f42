//! Aggregates logins and denials for the audit trail, so that an attacker cannot flood it.
//!
//! Every 10 s there is at most one record, with a count, per kind, source, user and denied job. At
//! most 100 sources per minute get their own records, and the rest are summed into one. The module
//! is pure: times are arguments, and the daemon drains and proposes the records. An invalid user
//! name is not stored, because people type passwords into the name field.

use crate::local::cert_parsing::is_user_name;
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_proto::{
    record::{AuditRecord, FORMAT},
    time::Time,
};

/// The window in which repeated events are counted into one record, in milliseconds.
pub const WINDOW_MS: u64 = 10_000;
/// Maximum number of sources per minute that get their own records.
pub const SOURCES_MAX: usize = 100;
/// Maximum number of audit records that are still aggregating events. It keeps a source that tries
/// many user names from exhausting memory.
pub const OPEN_MAX: usize = 1000;
/// Maximum number of distinct denied jobs and methods that get their own audit record, per user and
/// source.
const OBJECTS_MAX: usize = 32;
/// The placeholder for the name of the denied job or method, once `OBJECTS_MAX` is exceeded.
const OTHER_OBJECTS: &str = "other calls";
/// The period to which the limit `SOURCES_MAX` applies, in milliseconds.
const MINUTE_MS: u64 = 60_000;
/// The placeholder that replaces the source address in an audit record that combines the events of
/// several sources.
const OTHER_SOURCES: &str = "other sources";
/// Maximum number of characters stored for a source address, or for the name of a job or method.
const TEXT_CHARS_MAX: usize = 64;
const REASON_CHARS_MAX: usize = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AccessAuditEventKind {
    /// A successful login.
    Login,
    /// A failed login.
    LoginFailed,
    /// A call was denied for lack of rights.
    Denied,
    /// An auditor read the record of another user's job.
    AuditorRead,
    /// `config_get` returned secrets in clear.
    SecretRead,
}

impl AccessAuditEventKind {
    /// The value of the record's `audit` field.
    pub const fn as_str(self) -> &'static str {
        match self {
            AccessAuditEventKind::Login => "login",
            AccessAuditEventKind::LoginFailed => "login_failed",
            AccessAuditEventKind::Denied => "denied",
            AccessAuditEventKind::AuditorRead => "auditor_read",
            AccessAuditEventKind::SecretRead => "secret_read",
        }
    }
}

/// The event's kind, source address, user, the denied job or method, token, path and reason.
type AuditAggregationKey =
    (AccessAuditEventKind, String, Option<String>, Option<String>, [Option<String>; 3]);

#[derive(Clone, Copy, Debug, Default)]
pub struct AccessDetails<'a> {
    /// The name of the caller's API token.
    pub token: Option<&'a str>,
    pub path: Option<&'a str>,
    /// Why a signed token was refused.
    pub reason: Option<&'a str>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct AuditEventAggregationOptions<'a> {
    pub details: AccessDetails<'a>,
    /// The raft log index that this node had applied when the event happened, which is stored with
    /// the audit record. If it is set, the first of several identical events is recorded
    /// immediately instead of at the end of the aggregation window. It is `None` while some member
    /// runs a version that does not support this.
    pub after: Option<u64>,
    /// Whether the event names an existing user. Such an event gets an audit record with the user's
    /// name even if `SOURCES_MAX` is exceeded, so that a flood of requests cannot hide an attack on
    /// a real account.
    pub is_user: bool,
}

struct RepeatedAuditEventAggregate {
    after: Option<u64>,
    since_ms: u64,
    time: Time,
    object: Option<String>,
    count: u64,
    /// Whether these aggregated events are failed logins, and the same user has since logged in
    /// successfully from the same source. Such a login causes the count of failures to be recorded
    /// before the aggregation window ends. The flag prevents that from happening twice in one
    /// window.
    is_followed: bool,
}

/// Audit events that are being aggregated into records.
#[derive(Default)]
pub struct AuditBuffer {
    open: BTreeMap<AuditAggregationKey, RepeatedAuditEventAggregate>,
    /// The client addresses whose events get separate audit records in the current minute.
    sources: BTreeSet<String>,
    minute_since_ms: u64,
    /// The time at which the last summary record was due. Once a minute, such a record counts the
    /// events that got no audit record of their own (`suppressed`). The timer `minute_since_ms`
    /// cannot serve for this. An incoming event restarts that timer as soon as it expires, so
    /// during a flood of events the summary would never be due.
    sum_due_ms: u64,
    /// A summary of the events that got no audit record of their own: their number, the time of the
    /// first one, and the log index that was applied at that time.
    suppressed: Option<(u64, Time, Option<u64>)>,
}

impl AuditBuffer {
    /// Adds an audit event. `object` is the job, method, path or API token that the event concerns.
    /// Denials, reads of secrets and events of API tokens get a separate record for each `object`.
    /// For other events, the `object` is not compared, and the shared record stores that of the
    /// first event.
    ///
    /// `after` is the last applied raft log index. If it is set, the first of several identical
    /// events is returned as a record immediately, and only the repeats are counted.
    ///
    /// `now_ms` is monotonic, and `time` is the record's timestamp. `source` is `unix:…` or an
    /// address. A port is ignored, because it would make each connection a separate source.
    pub fn add_event(
        &mut self,
        kind: AccessAuditEventKind,
        user: &str,
        source: &str,
        object: Option<&str>,
        (now_ms, time): (u64, Time),
        AuditEventAggregationOptions { details, after, is_user }: AuditEventAggregationOptions<'_>,
    ) -> Option<AuditRecord> {
        let user = is_user_name(user).then(|| user.to_owned());
        let mut key: AuditAggregationKey =
            (kind, source_without_port(source), user, None, Default::default());
        let mut object = object.map(sanitize_and_truncate);
        let is_of_token = object.as_ref().is_some_and(|object| object.starts_with("token "));
        if is_of_token
            || matches!(kind, AccessAuditEventKind::Denied | AccessAuditEventKind::SecretRead)
        {
            let objects = self.open_objects(&key);
            if objects.len() >= OBJECTS_MAX && !objects.contains(&object.as_ref()) {
                object = Some(OTHER_OBJECTS.to_owned());
            }
            // Denials of many paths must leave room for those of other jobs.
            let path = details.path.filter(|_| objects.len() < OBJECTS_MAX / 2);
            let reason = details.reason.filter(|_| objects.len() < OBJECTS_MAX);
            key.4[1] = path.map(sanitize_and_truncate);
            key.4[2] = reason.map(|it| without_controls(it).take(REASON_CHARS_MAX).collect());
            key.3.clone_from(&object);
        }
        key.4[0] = details.token.map(str::to_owned);
        if !self.open.contains_key(&key) && !self.try_admit_source(&key.1, now_ms) {
            if !is_user {
                let (count, ..) = self.suppressed.get_or_insert((0, time, after));
                *count = count.saturating_add(1);
                return None;
            }
            OTHER_SOURCES.clone_into(&mut key.1);
            (key.3, key.4) = (None, Default::default());
        }
        if let Some(open) = self.open.get_mut(&key) {
            if open.count == 0 {
                (open.time, open.after) = (time, after);
            }
            open.count = open.count.saturating_add(1);
            return None;
        }
        let open = RepeatedAuditEventAggregate {
            after,
            since_ms: now_ms,
            time,
            object,
            count: 1,
            is_followed: false,
        };
        let first = after.map(|_| build_record(&key, &open));
        self.open
            .insert(key, RepeatedAuditEventAggregate { count: u64::from(first.is_none()), ..open });
        first
    }

    fn open_objects(&self, first: &AuditAggregationKey) -> Vec<Option<&String>> {
        let has_same_prefix =
            |key: &&AuditAggregationKey| (key.0, &key.1, &key.2) == (first.0, &first.1, &first.2);
        let open = self.open.range(first..).map(|(key, _)| key).take_while(has_same_prefix);
        open.map(|key| key.3.as_ref()).collect()
    }

    /// Removes and returns the failed logins that were counted for this user and source before a
    /// successful login. Returns `None` if there were none, or if they were already taken in the
    /// current 10 s window. That limit keeps alternating failed and successful logins from flooding
    /// the history.
    pub fn take_login_failures(&mut self, user: &str, source: &str) -> Option<Vec<AuditRecord>> {
        if self.open.is_empty() {
            return None;
        }
        let key = (
            AccessAuditEventKind::LoginFailed,
            source_without_port(source),
            Some(user.to_owned()),
            None,
            Default::default(),
        );
        let open = self.open.get_mut(&key).filter(|open| !open.is_followed)?;
        open.is_followed = true;
        let counted = (open.count > 0).then(|| build_record(&key, open));
        open.count = 0;
        Some(counted.into_iter().collect())
    }

    /// Ends the aggregation window for this kind, user and source early, and returns its record.
    /// The next such event starts a new window.
    pub fn close_window(
        &mut self,
        kind: AccessAuditEventKind,
        user: &str,
        source: &str,
    ) -> Vec<AuditRecord> {
        let key =
            (kind, source_without_port(source), Some(user.to_owned()), None, Default::default());
        let counted = self.open.remove(&key).filter(|open| open.count > 0);
        counted.map(|open| build_record(&key, &open)).into_iter().collect()
    }

    /// Whether the buffer has room to start another pending audit record for `source`. If so,
    /// `source` is counted towards the limit of distinct sources per minute.
    fn try_admit_source(&mut self, source: &str, now_ms: u64) -> bool {
        if now_ms.saturating_sub(self.minute_since_ms) >= MINUTE_MS {
            self.minute_since_ms = now_ms;
            self.sources.clear();
        }
        let has_room = self.sources.contains(source) || self.sources.len() < SOURCES_MAX;
        let is_admitted = has_room && self.open.len() < OPEN_MAX;
        self.sources.extend(is_admitted.then(|| source.to_owned()));
        is_admitted
    }

    /// Takes the records whose 10 s aggregation window has ended. Once a minute, also returns a
    /// record that counts the events which got no record of their own.
    pub fn drain_due_records(&mut self, now_ms: u64) -> Vec<AuditRecord> {
        let is_over = |since_ms: u64, span_ms: u64| now_ms.saturating_sub(since_ms) >= span_ms;
        let sum_is_due = is_over(self.sum_due_ms, MINUTE_MS);
        if sum_is_due {
            self.sum_due_ms = now_ms;
        }
        self.take_records(|open| is_over(open.since_ms, WINDOW_MS), sum_is_due)
    }

    /// Takes all records at shutdown, including those that are still counting repeated events.
    pub fn drain_all(&mut self) -> Vec<AuditRecord> {
        self.take_records(|_| true, true)
    }

    fn take_records(
        &mut self,
        is_complete: impl Fn(&RepeatedAuditEventAggregate) -> bool,
        with_suppressed: bool,
    ) -> Vec<AuditRecord> {
        let complete = self.open.extract_if(.., |_, open| is_complete(open));
        let repeated = complete.filter(|(_, open)| open.count > 0);
        let mut records: Vec<AuditRecord> =
            repeated.map(|(key, open)| build_record(&key, &open)).collect();
        if let Some((count, time, after)) = self.suppressed.take_if(|_| with_suppressed) {
            let audit = "suppressed".to_owned();
            let sum =
                AuditRecord { format: FORMAT, after, audit, count, time, ..AuditRecord::default() };
            records.push(sum);
        }
        records.sort_by_key(|record| record.time);
        records
    }
}

fn build_record(
    (kind, source, user, _, [token, path, reason]): &AuditAggregationKey,
    open: &RepeatedAuditEventAggregate,
) -> AuditRecord {
    AuditRecord {
        format: FORMAT,
        audit: kind.as_str().to_owned(),
        user: user.clone(),
        source: Some(source.clone()),
        object: open.object.clone(),
        after: open.after,
        count: open.count,
        time: open.time,
        token: token.clone(),
        path: path.clone(),
        reason: reason.clone(),
        ..AuditRecord::default()
    }
}

fn source_without_port(source: &str) -> String {
    match source.parse::<std::net::SocketAddr>() {
        Ok(address) => address.ip().to_canonical().to_string(),
        Err(_) => sanitize_and_truncate(source),
    }
}

fn without_controls(text: &str) -> impl Iterator<Item = char> {
    text.chars().filter(|c| !c.is_control())
}

fn sanitize_and_truncate(text: &str) -> String {
    without_controls(text).take(TEXT_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT_ONCE: AuditEventAggregationOptions<'_> = AuditEventAggregationOptions {
        after: Some(7),
        is_user: true,
        details: AccessDetails { token: None, path: None, reason: None },
    };

    fn fail(collection: &mut AuditBuffer, user: &str, source: &str, now_ms: u64) {
        let time = Time(i64::try_from(now_ms).expect("small"));
        collection.add_event(
            AccessAuditEventKind::LoginFailed,
            user,
            source,
            None,
            (now_ms, time),
            AuditEventAggregationOptions::default(),
        );
    }

    fn summarize(records: &[AuditRecord]) -> Vec<(&str, Option<&str>, u64)> {
        records.iter().map(|r| (r.audit.as_str(), r.user.as_deref(), r.count)).collect()
    }

    #[test]
    fn one_record_per_user_and_source_in_ten_seconds_with_a_count() {
        let mut collection = AuditBuffer::default();
        for n in 0..500 {
            fail(&mut collection, "admin", &format!("10.0.0.7:{}", 1000 + n), n);
        }
        fail(&mut collection, "alice", "10.0.0.7:1", 600);
        let object = Some("user_create");
        let at = (700, Time(700));
        collection.add_event(
            AccessAuditEventKind::Denied,
            "admin",
            "10.0.0.7:1",
            object,
            at,
            AuditEventAggregationOptions::default(),
        );
        assert!(collection.drain_due_records(9_999).is_empty());
        let records = collection.drain_due_records(10_000);
        assert_eq!(summarize(&records), [("login_failed", Some("admin"), 500)]);
        assert_eq!((records[0].source.as_deref(), records[0].time), (Some("10.0.0.7"), Time(0)));
        let records = collection.drain_due_records(10_700);
        let expected = [("login_failed", Some("alice"), 1), ("denied", Some("admin"), 1)];
        assert_eq!(summarize(&records), expected);
        assert_eq!(records[1].object.as_deref(), Some("user_create"));
        fail(&mut collection, "admin", "10.0.0.7:1", 10_800);
        assert_eq!(summarize(&collection.drain_all()), [("login_failed", Some("admin"), 1)]);
    }

    #[test]
    fn the_first_event_is_recorded_at_once_and_repeats_are_counted() {
        let mut collection = AuditBuffer::default();
        let mut failed = |now_ms| {
            let at = (now_ms, Time(now_ms as i64));
            collection.add_event(
                AccessAuditEventKind::LoginFailed,
                "root",
                "10.0.0.7:1",
                None,
                at,
                AT_ONCE,
            )
        };
        assert_eq!(failed(5).map(|first| (first.count, first.time)), Some((1, Time(5))));
        assert!((6..42).all(|now_ms| failed(now_ms).is_none()));
        let rest = collection.drain_due_records(20_000);
        assert_eq!((rest.len(), rest[0].count, rest[0].time), (1, 36, Time(6)));
        collection.add_event(
            AccessAuditEventKind::Login,
            "root",
            "10.0.0.7:1",
            None,
            (20_000, Time(0)),
            AT_ONCE,
        );
        assert!(collection.drain_all().is_empty(), "it was told");
    }

    #[test]
    fn of_many_sources_a_hundred_a_minute_have_records_and_the_rest_is_one_sum() {
        let mut collection = AuditBuffer::default();
        let mut records = Vec::new();
        for second in 0..60_u64 {
            for n in 0..50_u64 {
                let source = format!("10.1.{second}.{n}:7");
                fail(&mut collection, "admin", &source, second * 1000 + n);
            }
            records.extend(collection.drain_due_records(second * 1000 + 999));
        }
        records.extend(collection.drain_due_records(60_000));
        assert_eq!(records.len(), 101);
        assert_eq!(records.iter().map(|record| record.count).sum::<u64>(), 3000);
        assert_eq!(summarize(&records[100..]), [("suppressed", None, 2900)]);
        fail(&mut collection, "admin", "10.2.0.1:7", 60_001);
        assert_eq!(collection.drain_all()[0].audit, "login_failed", "a new minute, a new hundred");
    }

    #[test]
    fn one_source_with_many_names_is_bounded_too() {
        let mut collection = AuditBuffer::default();
        for n in 0..5000 {
            fail(&mut collection, &format!("user{n}"), "10.0.0.7:1", 0);
        }
        let records = collection.drain_all();
        assert_eq!(records.len(), OPEN_MAX + 1);
        assert_eq!(records.iter().map(|record| record.count).sum::<u64>(), 5000);
    }

    #[test]
    fn each_denied_job_has_its_own_record_up_to_a_limit() {
        let mut collection = AuditBuffer::default();
        let mut denied = |job: &str| {
            let first = collection.add_event(
                AccessAuditEventKind::Denied,
                "eve",
                "a:1",
                Some(job),
                (0, Time(0)),
                AT_ONCE,
            );
            first.and_then(|record| record.object)
        };
        assert_eq!(denied("config_set").as_deref(), Some("config_set"));
        assert_eq!(denied("user_delete").as_deref(), Some("user_delete"));
        assert_eq!(denied("config_set"), None, "it is counted");
        let recorded: Vec<String> = (0..5000).filter_map(|n| denied(&format!("job{n}"))).collect();
        assert_eq!(recorded.len(), OBJECTS_MAX - 2 + 1);
        assert_eq!(recorded.last().map(String::as_str), Some(OTHER_OBJECTS));
    }

    #[test]
    fn one_login_in_ten_seconds_ends_the_failures_before_it() {
        let mut collection = AuditBuffer::default();
        assert!(collection.take_login_failures("root", "10.0.0.7:2").is_none());
        for _ in 0..3 {
            collection.add_event(
                AccessAuditEventKind::LoginFailed,
                "root",
                "10.0.0.7:1",
                None,
                (0, Time(0)),
                AT_ONCE,
            );
        }
        let counted =
            collection.take_login_failures("root", "10.0.0.7:2").expect("there were failures");
        assert_eq!(summarize(&counted), [("login_failed", Some("root"), 2)]);
        assert!(collection.take_login_failures("root", "10.0.0.7:2").is_none());
        assert!(collection.drain_all().is_empty());
    }

    #[test]
    fn an_invalid_user_name_is_not_stored() {
        let mut collection = AuditBuffer::default();
        fail(&mut collection, "Hunter2!", "10.0.0.7:1", 0);
        fail(&mut collection, "", "10.0.0.7:1", 0);
        assert_eq!(summarize(&collection.drain_all()), [("login_failed", None, 2)]);
    }
}
