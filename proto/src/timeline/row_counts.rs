//! Counts rows by kind, because a period can have far more rows than a response lists.

use super::rows::{Row, RowKind};
use std::collections::BTreeMap;

/// Maximum number of user and source pairs whose failed logins a summary lists.
const LISTED_SOURCES_MAX: usize = 3;
/// Maximum number of user and source pairs that are counted separately.
const SOURCES_MAX: usize = 1000;

/// The number of rows of each kind.
#[derive(Clone, Debug, Default)]
pub struct TimelineRowCounts {
    has_rows: bool,
    changes: u64,
    acts: u64,
    failed: u64,
    refused: u64,
    logins: u64,
    suppressed: u64,
    failed_logins: u64,
    failed_logins_by_source: BTreeMap<(String, String), u64>,
}

/// Formats a count with the singular or plural noun.
pub(super) fn pluralize(count: u64, one: &str, more: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { more })
}

impl TimelineRowCounts {
    /// Counts a row.
    pub fn add(&mut self, row: &Row) {
        self.count_read_only_job_row(row);
        match row.kind {
            RowKind::Change => self.changes += row.count,
            RowKind::Act => self.acts += row.count,
            RowKind::Failed => self.failed += row.count,
            RowKind::Access | RowKind::Event => {}
        }
        match row.what.as_str() {
            "login" => self.logins += row.count,
            "suppressed" => self.suppressed += row.count,
            "login_failed" => {
                self.failed_logins += row.count;
                let key = (row.who.clone(), row.text.clone());
                let sources = &mut self.failed_logins_by_source;
                if sources.len() < SOURCES_MAX || sources.contains_key(&key) {
                    *sources.entry(key).or_default() += row.count;
                }
            }
            _ => {}
        }
    }

    /// Counts the row of a read-only job. Such a job is never counted as failed, because its
    /// failure only means that it found nothing.
    pub fn count_read_only_job_row(&mut self, row: &Row) {
        self.has_rows = true;
        if row.what == "denied" || row.text.starts_with("declined") {
            self.refused += row.count;
        }
    }

    /// Whether no row was counted.
    pub fn is_empty(&self) -> bool {
        !self.has_rows
    }

    /// The counts in a sentence; `None` if no job changed anything and nothing failed.
    pub fn sentence(&self) -> Option<String> {
        let counts = [
            (self.failed, "failed job", "failed jobs"),
            (self.changes, "change", "changes"),
            (self.acts, "action", "actions"),
        ];
        let counts = counts.into_iter().filter(|(count, ..)| *count > 0);
        let mut parts: Vec<String> =
            counts.map(|(count, one, more)| pluralize(count, one, more)).collect();
        parts.extend(self.describe_failed_logins());
        if self.suppressed > 0 {
            parts.push(format!("{} attempts from too many sources to name", self.suppressed));
        }
        (!parts.is_empty()).then(|| format!("{}.", parts.join(", ")))
    }

    /// The counts of one user's rows in a sentence.
    pub fn summary_sentence_for_user(&self, user: &str) -> String {
        format!(
            "{user} had {}, {}, {}, {} and {}.",
            pluralize(self.changes, "change", "changes"),
            pluralize(self.acts, "action", "actions"),
            pluralize(self.refused, "refused call", "refused calls"),
            pluralize(self.logins, "login", "logins"),
            pluralize(self.failed_logins, "failed login", "failed logins"),
        )
    }

    /// A sentence on the failed logins, if they are more than a few mistyped passwords.
    pub fn many_failed_logins(&self) -> Option<String> {
        let named = || self.describe_failed_logins().join(", ");
        (self.failed_logins >= 10).then(|| format!("There were {}.", named()))
    }

    fn describe_failed_logins(&self) -> Vec<String> {
        let mut failures: Vec<_> = self.failed_logins_by_source.iter().collect();
        failures.sort_by_key(|((user, _), count)| (user != "root", std::cmp::Reverse(**count)));
        failures.truncate(LISTED_SOURCES_MAX);
        let rest = self.failed_logins - failures.iter().map(|(_, count)| **count).sum::<u64>();
        let named = failures.iter().map(|((who, source), count)| {
            format!(
                "{} as {who} from {source}",
                pluralize(**count, "failed login", "failed logins")
            )
        });
        let rest = (rest > 0).then(|| pluralize(rest, "other failed login", "other failed logins"));
        named.chain(rest).collect()
    }
}

impl<'a> FromIterator<&'a Row> for TimelineRowCounts {
    fn from_iter<Rows: IntoIterator<Item = &'a Row>>(rows: Rows) -> TimelineRowCounts {
        let mut tally = TimelineRowCounts::default();
        rows.into_iter().for_each(|row| tally.add(row));
        tally
    }
}
