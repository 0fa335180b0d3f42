//! Gathers the facts about the whole cluster: outages, problems, failures, and the jobs that have
//! reached files, machines or databases.

use super::answer::Answer;
use super::faults;
use super::notable::Notable;
use super::order::{Facts, Rank, Symptom};
use super::query::{HistoryTimelineReport, TimelineQuery};
use super::record::Record;
use super::source::TimelineError;
use super::timeline_scan::{HistoryTimelineScanResult, TimelineRowInclusion};
use tiebeam_proto::phrases::{PART_OF, PROBLEM_NOW};
use tiebeam_proto::timeline::answers;
use tiebeam_proto::timeline::outages::outages;

const PROBLEMS_MAX: usize = 3;

pub(super) fn build(question: &TimelineQuery<'_>) -> Result<HistoryTimelineReport, TimelineError> {
    let mut notable = Notable::default();
    let HistoryTimelineScanResult { placed, mut answer } = HistoryTimelineScanResult::scan_history(
        question,
        question.start_time(),
        question.until,
        |seen, canonical| {
            notable.add(seen, canonical);
            let is_child = seen.reason.as_ref().is_some_and(|reason| reason.contains(PART_OF))
                && Record::read(canonical).parent.is_some();
            if is_child { TimelineRowInclusion::Shown } else { TimelineRowInclusion::Counted }
        },
    )?;
    let mut sentences = answers::incidents(&placed, &question.names);
    sentences.extend(faults::without_master(&placed));
    if question.sees_all {
        let told = outages(&placed);
        let mut lasting = faults::all_outages(question, None)?;
        // A crash is dated from the node's last sign of life, which may be seconds too early.
        lasting.retain(|it| {
            faults::lasts(question, it)
                && it.from <= Some(question.start_time())
                && told.iter().all(|other| other.node != it.node)
        });
        sentences.extend(lasting.iter().map(|it| format!("{}.", it.text(&question.names))));
    }
    answer.needs_counts = true;
    if let Some(cluster) = question.source.live_cluster()
        && question.sees_all
        && question.until.is_none()
    {
        // These began before the period, or are too young for an event.
        let mut problems = cluster.problems();
        problems.retain(|it| {
            it.subject.is_some() && !sentences.iter().any(|said| said.contains(&it.text))
        });
        sentences.extend(
            problems.iter().take(PROBLEMS_MAX).map(|it| format!("{PROBLEM_NOW}: {}.", it.text)),
        );
    }
    let mut facts = Facts::default();
    facts.symptoms.extend(sentences.into_iter().map(|text| Symptom::Said(text, None)));
    facts.symptoms.extend(faults::new_master(question, &placed, None)?);
    facts.symptoms.extend(notable.failures());
    facts.deeds.extend(notable.actions(Rank::Effect));
    Answer::new(question).finish(None, facts, answer)
}
