//! Gathers the facts about the servers that run `tiebeam render --watch`, by their host or
//! template.

use super::answer::Answer;
use super::order::{Deed, Facts, Rank, Symptom};
use super::query::{HistoryTimelineReport, TimelineQuery};
use super::source::TimelineError;
use super::subject::Subject;
use super::timeline_scan::{HistoryTimelineScanResult, TimelineRowInclusion};
use tiebeam_proto::timeline::Seen;
use tiebeam_proto::timeline::answers::touches;

/// A report may list hundreds of paths, and each takes a search.
const PATHS_MAX: usize = 20;

impl TimelineQuery<'_> {
    pub(super) fn paths_read_by_servers(&self, name: Option<&str>) -> Vec<String> {
        let cluster = self.source.live_cluster().filter(|_| self.sees_all);
        cluster.map(|it| it.paths_read_by_servers(name)).unwrap_or_default()
    }

    /// The last change of each path, newest first.
    pub(super) fn last_changes(
        &self,
        paths: &[String],
        rank: Rank,
    ) -> Result<Vec<Deed>, TimelineError> {
        // An old change is no suspect for a failure of today.
        let since = (rank == Rank::Suspect).then(|| self.start_time());
        let mut deeds = Vec::new();
        for path in paths.iter().take(PATHS_MAX) {
            deeds.extend(self.last_change(path, since)?.map(|job| Deed::new(rank, job)));
        }
        deeds.sort_by_key(|deed| std::cmp::Reverse(deed.job.log.last()));
        Ok(deeds)
    }
}

pub(super) fn build(
    question: &TimelineQuery<'_>,
    subject: &Subject,
) -> Result<HistoryTimelineReport, TimelineError> {
    let paths = question.paths_read_by_servers(Some(&subject.name));
    let listing = |job: &Seen, _: &[u8]| {
        let is_read = |change| paths.iter().any(|path| touches(change, path));
        TimelineRowInclusion::counted_if(job.change.iter().any(is_read))
    };
    let (start, until) = (question.start_time(), question.until);
    let report = HistoryTimelineScanResult::scan_history(question, start, until, listing)?.answer;
    let mut facts =
        Facts { deeds: question.last_changes(&paths, Rank::Change)?, ..Facts::default() };
    if paths.is_empty() && question.sees_all {
        let text = format!("No server reports now as {}, or with that template.", subject.name);
        facts.symptoms.push(Symptom::Said(text, None));
    }
    Answer::new(question).finish(Some(subject), facts, report)
}
