//! Gathers the facts about the whole cluster: outages, problems, failures, the jobs that have
//! reached files, machines or databases, and the last changes.

use super::answer::Answer;
use super::candidates::Candidates;
use super::notable::Notable;
use super::order::{Deed, Facts, Rank, Symptom};
use super::problem::Problem;
use super::query::{HistoryTimelineReport, TimelineQuery};
use super::record::Record;
use super::source::TimelineError;
use super::subject::Subject;
use super::timeline_scan::{HistoryTimelineScanResult, TimelineRowInclusion};
use super::{faults, kinds, wording};
use tiebeam_proto::phrases::{PART_OF, PROBLEM_NOW};
use tiebeam_proto::timeline::outages::outages;
use tiebeam_proto::timeline::{Placed, Seen, answers};
use tiebeam_proto::{Kind, Outcome};

const PROBLEMS_MAX: usize = 3;

/// Events follow a problem with a delay, and may lie before the period. This drops the events of
/// problems that are over, and returns sentences on the problems that have no event.
fn compare_with_present_problems(
    question: &TimelineQuery<'_>,
    placed: &mut Vec<Placed>,
) -> Vec<String> {
    let is_present = question.sees_all && question.until.is_none();
    let Some(cluster) = question.source.live_cluster().filter(|_| is_present) else {
        return Vec::new();
    };
    let mut problems = cluster.problems();
    if problems.iter().any(|it| it.key == Problem::NO_MASTER) {
        return Vec::new();
    }
    // The master does not know the problems that another node sees by itself.
    placed.retain(|event| {
        let is_of_master = event.seen.is("problem")
            && match event.seen.problem.as_deref() {
                Some(id) => !id.starts_with(Problem::LOCAL),
                None => {
                    matches!(event.seen.reason.as_deref(), Some("rollout" | "database" | "feed"))
                }
            };
        !is_of_master || problems.iter().any(|it| it.is_told_by(&event.seen))
    });
    problems.retain(|problem| {
        let last = placed.iter().rfind(|event| problem.is_told_by(&event.seen));
        // An outage has its own sentence.
        problem.key != "silent" && last.is_none_or(|event| event.seen.is("solved"))
    });
    let named = problems.iter().take(PROBLEMS_MAX);
    let mut sentences = Vec::from_iter(named.map(|it| format!("{PROBLEM_NOW}: {}.", it.text)));
    if let more @ 1.. = problems.len().saturating_sub(PROBLEMS_MAX) {
        sentences.push(format!("`tiebeam status` has {}.", wording::count(more, "more problem")));
    }
    sentences
}

/// Whether a job that is no step of another has changed something, in the configuration or not.
fn is_candidate(seen: &Seen, canonical: &[u8]) -> bool {
    let is_modification = seen.kind == Some(Kind::Modify);
    let has_revision = is_modification && seen.result.result_revision.is_some();
    if seen.outcome != Some(Outcome::Ok) || has_revision && seen.name.starts_with("config_") {
        return has_revision;
    }
    let job = Record::complete(seen.clone(), canonical);
    let mut lifecycles = kinds::ALL.iter().flat_map(|kind| kind.lifecycle);
    let makes_or_ends = match &*job.name {
        kinds::APPLY => job.applied_permits().next().is_some(),
        name => lifecycles.any(|step| step.0 == name) && !job.found_nothing(),
    };
    job.is_run()
        && !job.is_bookkeeping()
        && (has_revision || makes_or_ends || job.is_action() && !job.is_reaction())
}

pub(super) fn build(question: &TimelineQuery<'_>) -> Result<HistoryTimelineReport, TimelineError> {
    let (mut notable, mut changes) = (Notable::default(), Candidates::default());
    let HistoryTimelineScanResult { mut placed, mut answer } =
        HistoryTimelineScanResult::scan_history(
            question,
            question.start_time(),
            question.until,
            |seen, canonical| {
                notable.add(seen, canonical);
                let is_child = seen.reason.as_ref().is_some_and(|reason| reason.contains(PART_OF))
                    && Record::read(canonical).parent.is_some();
                if !is_child && is_candidate(seen, canonical) {
                    changes.add(seen, canonical);
                }
                if is_child { TimelineRowInclusion::Shown } else { TimelineRowInclusion::Counted }
            },
        )?;
    let unreported = compare_with_present_problems(question, &mut placed);
    let mut sentences = faults::without_master(&placed);
    sentences.extend(answers::incidents(&placed, &question.names));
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
    sentences.extend(unreported);
    let cluster = question.source.live_cluster().filter(|_| question.until.is_none());
    let failing_servers = cluster.map(|it| it.describe_state(&Subject::new(&kinds::SERVER, "")));
    sentences.extend(failing_servers.unwrap_or_default());
    sentences.extend(answer.tally.many_failed_logins());
    let mut facts = Facts::default();
    facts.symptoms.extend(sentences.into_iter().map(|text| Symptom::Said(text, None)));
    facts.symptoms.extend(faults::new_master(question, &placed, None)?);
    facts.symptoms.extend(notable.failures());
    facts.deeds.extend(notable.reactions());
    let jobs = changes.take_jobs(question, &[])?;
    if jobs.is_empty() {
        let last = question.last_change("", None)?.filter(|it| it.at() < question.start_time());
        let last = last.map(|job| job.sentence(&question.names, ""));
        answer.before = last.map(|it| format!("The last change of the configuration: {it}"));
    }
    facts.deeds.extend(jobs.into_iter().map(|job| Deed::new(Rank::Change, job)));
    facts.unnamed = changes.unnamed;
    Answer::new(question).finish(None, facts, answer)
}
