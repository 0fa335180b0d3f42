//! Records which jobs reference a blob.
//!
//! This module defines the text that is stored next to a blob and sent with replication requests.
//! The text has one line per referencing job. When there are many jobs, the archived jobs collapse
//! into one line: the word `records` and an upper bound on their history record indexes. The text
//! thus stays short even if many jobs print the same output. The parent module does the file I/O.

use crate::history::JobId;
use std::collections::BTreeSet;

/// The maximum number of jobs that are listed by id. Beyond this limit, archived jobs are
/// summarized by an upper bound on their history record indexes.
pub const NAMED_MAX: usize = 1_000;
/// The size limit for a blob's references text from a peer. The limit is large enough for the ids
/// of all live jobs.
pub const TEXT_BYTES_MAX: usize = 1 << 20;
/// The prefix of the single line that stands for the archived jobs in a blob's references text. An
/// upper bound on their record indexes follows the prefix.
const RECORDS: &str = "records ";

/// The jobs that reference a blob.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobsReferencingBlob {
    jobs: Vec<String>,
    records: u64,
}

impl JobsReferencingBlob {
    /// Creates a reference list that contains only `job`.
    pub fn for_job(job: &str) -> JobsReferencingBlob {
        JobsReferencingBlob { jobs: vec![job.to_owned()], records: 0 }
    }

    /// Parses the text, and skips invalid lines.
    pub fn parse(text: &str) -> JobsReferencingBlob {
        let mut refs = JobsReferencingBlob::default();
        let mut seen = BTreeSet::new();
        for line in text.lines() {
            if let Some(index) = line.strip_prefix(RECORDS) {
                refs.records = refs.records.max(index.parse().unwrap_or(0));
            } else if JobId::parse(line).is_some() && seen.insert(line) {
                refs.jobs.push(line.to_owned());
            }
        }
        refs
    }

    /// Serializes the references, one per line.
    pub fn to_text(&self) -> String {
        let mut text: String = self.jobs.iter().map(|job| format!("{job}\n")).collect();
        if self.records > 0 {
            text.push_str(&format!("{RECORDS}{}\n", self.records));
        }
        text
    }

    /// The ids of the listed jobs, in the order in which they were added.
    pub fn job_ids(&self) -> &[String] {
        &self.jobs
    }

    /// The history record index that replaces the ids of older jobs when the list grows too long.
    /// Any job whose record is at or below this index may reference the blob without being in
    /// `job_ids`. Zero means that `job_ids` lists all referencing jobs.
    pub fn collapsed_up_to_record(&self) -> u64 {
        self.records
    }

    /// Whether there are no references.
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty() && self.records == 0
    }

    /// Returns the references that are in `other` but not in `self`.
    pub fn refs_only_in(&self, other: &JobsReferencingBlob) -> JobsReferencingBlob {
        let known: BTreeSet<&String> = self.jobs.iter().collect();
        let jobs = other.jobs.iter().filter(|job| !known.contains(job)).cloned().collect();
        let records = if other.records > self.records { other.records } else { 0 };
        JobsReferencingBlob { jobs, records }
    }

    /// Adds the references of `more` that are not yet present.
    pub fn merge(&mut self, more: JobsReferencingBlob) {
        let more = self.refs_only_in(&more);
        self.jobs.extend(more.jobs);
        self.records = self.records.max(more.records);
    }

    /// Replaces the ids of archived jobs with a single upper bound, `head`. The history records of
    /// those jobs must have indexes at or below `head`.
    pub fn collapse_archived_jobs(
        mut self,
        is_archived: impl Fn(&str) -> bool,
        head: u64,
    ) -> JobsReferencingBlob {
        let named = self.jobs.len();
        self.jobs.retain(|job| !is_archived(job));
        if self.jobs.len() < named {
            self.records = self.records.max(head);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refs_round_trip_and_skip_invalid_lines() {
        let refs = JobsReferencingBlob::parse(
            "\n11.1\n\n12.9\n11.1\nx\n13.\nrecords 7\nrecords 5\nrecords x\n",
        );
        assert_eq!(
            (refs.job_ids(), refs.collapsed_up_to_record()),
            (&["11.1".into(), "12.9".into()][..], 7)
        );
        assert_eq!(JobsReferencingBlob::parse(&refs.to_text()), refs);
        assert!(JobsReferencingBlob::parse("").is_empty() && !refs.is_empty());
        let more = JobsReferencingBlob::parse("12.9\n12.10\nrecords 6");
        assert_eq!(refs.refs_only_in(&more), JobsReferencingBlob::for_job("12.10"));
        assert_eq!(more.refs_only_in(&refs), JobsReferencingBlob::parse("11.1\nrecords 7"));
        let mut all = refs.clone();
        all.merge(more);
        assert_eq!(all, JobsReferencingBlob::parse("11.1\n12.9\n12.10\nrecords 7"));
    }

    #[test]
    fn archived_jobs_become_one_line_and_live_ones_stay() {
        let many = JobsReferencingBlob::parse("11.1\n11.2\n11.3\nrecords 4");
        let folded = many.clone().collapse_archived_jobs(|job| job != "11.3", 90);
        assert_eq!(folded, JobsReferencingBlob::parse("11.3\nrecords 90"));
        assert_eq!(
            folded.clone().collapse_archived_jobs(|_| false, 95),
            folded,
            "nothing was folded"
        );
    }
}
