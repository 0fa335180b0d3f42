//! Answers `what_happened`: a summary of a period or a subject, and its timeline.
//!
//! [`kinds`] declares what can be a subject. Each kind gathers facts, and `order` tells them in
//! one order. All of it reads through [`source::TimelineSource`].
//! `tiebeam_proto::timeline` orders the records and words the rows.

mod answer;
mod candidates;
mod cluster_timeline;
mod config_path_timeline;
mod faults;
mod file_timeline;
mod job_timeline;
pub mod kinds;
mod lock_timeline;
mod lookup;
mod named_timeline;
mod node_timeline;
mod notable;
mod order;
mod periods;
mod problem;
mod query;
mod record;
mod resolve;
mod running;
mod sentence;
mod server_timeline;
pub mod source;
mod state;
mod subject;
mod template_timeline;
mod timeline_scan;
mod triggers;
mod user_timeline;
mod wording;

pub use periods::periods;
pub use problem::Problem;
pub use query::{DEFAULT_LIMIT, DEFAULT_PERIOD_US, TimelineQuery};
pub use subject::Subject;

use query::HistoryTimelineReport;
use serde_json::{Value, json};
use source::TimelineError;
use tiebeam_proto::phrases::{PROBLEM_NOW, RESTORE};
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Row;
use tiebeam_proto::timeline::rows::RowKind;

/// The tolerance for a `since` parameter that lies in the future, because the caller's clock may be
/// ahead.
const CLOCK_SKEW_US: i64 = 60_000_000;
const LOG_HINT: &str = " A permit with `config_log` for this path shows the changes of others.";

/// Returns `{answers, rows, left_out, from, to}` about a subject, or else the whole cluster.
///
/// # Errors
/// The subject does not exist, or the records cannot be read.
pub fn explain(
    question: &TimelineQuery<'_>,
    about: Option<&Subject>,
) -> Result<Value, TimelineError> {
    if question.start_time().0 > question.to.0 + CLOCK_SKEW_US {
        return Err(TimelineError(format!("`since` is in the future: it is {} now", question.to)));
    }
    let is = |kind: &kinds::Kind| about.is_some_and(|subject| subject.kind == kind);
    let database = about.filter(|_| is(&kinds::DATABASE) && question.sees_database_events);
    let visible_database = database.map(|it| it.name.clone()).or(question.visible_database.clone());
    let question = &TimelineQuery { visible_database, ..question.clone() };
    let (running, running_warning) = running::describe(question, about)?;
    let has_running = !running.is_empty();
    let mut report = match about {
        Some(subject) => (subject.kind.report)(question, subject)?,
        None => cluster_timeline::build(question)?,
    };
    let mut sentences = std::mem::take(&mut report.sentences);
    let at = report.running_at.unwrap_or(sentences.len());
    sentences.splice(at..at, running);
    let since = report.rests_on.map_or(report.from, |time| time.min(report.from));
    let mut restores = faults::restores(question, since)?;
    let is_held = sentences.iter().any(|it| it.starts_with(PROBLEM_NOW) && it.contains(RESTORE));
    if restores.first().is_some_and(|(at, _)| about.is_none() || is_held || predates(&report, *at))
    {
        sentences.insert(sentences.len().min(about.is_some().into()), restores.remove(0).1);
    }
    sentences.extend(restores.into_iter().map(|(_, text)| text));
    // The rows of a path cover the whole history, unless the caller gives a period.
    let is_whole = is(&kinds::PATH) && question.since.is_none();
    let dated = |text: &str| if is_whole { text.to_owned() } else { question.with_period(text) };
    let lacks_master = question.lacks_master();
    let counts = dated(&report.summary_sentence(has_running, lacks_master));
    let path = about.filter(|_| is(&kinds::PATH));
    let is_whole_view =
        path.map_or(question.sees_all, |it| question.sees_changes_of(&it.name)) || is(&kinds::LOCK);
    if !is_whole_view && !is(&kinds::JOB) {
        let is_empty = about.is_some() && report.tally.is_empty() && !has_running;
        let counts = if is_empty { dated("None concerns it.") } else { counts };
        let hint = if path.is_some() { LOG_HINT } else { "" };
        sentences.insert(0, format!("You see only your own and your team's jobs. {counts}{hint}"));
    } else if report.needs_counts && (about.is_none() || report.tally.sentence().is_some()) {
        sentences.push(counts);
    }
    sentences.extend(report.before.take());
    if lacks_master {
        sentences.push("This node knows no master now, so no job can start on it.".to_owned());
    }
    if let Some(subject) = about {
        // A path's schema is no other thing that the asker may have meant.
        let at = if is(&kinds::PATH) { sentences.len() } else { 0 };
        sentences.splice(at..at, describe_namesakes(question, subject));
    }
    sentences.extend(running_warning);
    sentences.extend(report.coverage.incompleteness_warning());

    let surplus = report.rows.len().saturating_sub(question.limit);
    let rows = report.rows[surplus..].iter().map(|row| row_json(question, &report, row));
    Ok(json!({
        "answers": sentences,
        "rows": Vec::from_iter(rows),
        "left_out": report.left_out + surplus as u64,
        "from": report.from,
        "to": question.to,
    }))
}

fn describe_namesakes(question: &TimelineQuery<'_>, subject: &Subject) -> Option<String> {
    subject.namesakes.first()?;
    let cluster = question.source.live_cluster().filter(|_| question.until.is_none());
    let problems = cluster.map(|it| it.problems()).unwrap_or_default();
    let names = subject.namesakes.iter().map(|other| {
        let has_problem = problems.iter().any(|problem| problem.is_about(other));
        format!("{other}{}", if has_problem { " (it has a problem now)" } else { "" })
    });
    let others = format!("There is also {}.", wording::list(names, usize::MAX));
    Some(if *subject.kind == kinds::PATH {
        others
    } else {
        format!("This is about {subject}. {others}")
    })
}

/// Whether the subject has had no good job since a restore, which may then have set it back.
fn predates(report: &HistoryTimelineReport, restore: Time) -> bool {
    let is_later =
        |row: &Row| row.time > restore && matches!(row.kind, RowKind::Change | RowKind::Act);
    report.rests_on.is_some_and(|state| state <= restore) && !report.rows.iter().any(is_later)
}

fn row_json(question: &TimelineQuery<'_>, report: &HistoryTimelineReport, row: &Row) -> Value {
    let mut value = json!(row);
    if let Some(token) = report.tokens.get(&row.record) {
        value["token"] = json!(token);
        if row.job.is_some() {
            value["text"] = json!(format!("{} (token {token})", row.text));
        }
    }
    // A config change that is not in the history's hash chain yet has no record index.
    if row.record > question.newest_record {
        value["record"] = json!(0);
    }
    value
}
