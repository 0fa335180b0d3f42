//! The additions to `tiebeam_history`.

use super::value;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use tiebeam_history::cause::{Cause, Exemption};
use tiebeam_history::timeline::kinds::{self, Kind};
use tiebeam_history::timeline::source::{
    HistoryScanCoverage, RecordVisitor, TimelineError, TimelineLiveStateSource, TimelineScanFilter,
    TimelineSource,
};
use tiebeam_history::timeline::{Problem, Subject};

// tiebeam_history::cause::Exemption
fn exemption_match(this: Exemption) {
    match this {
        Exemption::Permit(..) => {}
        Exemption::Root => {}
        Exemption::FreeJob => {}
        _ => {}
    }
}

fn exemption_variants() {
    Exemption::Permit(value::<u64>());
    Exemption::Root;
    Exemption::FreeJob;
}

const _: fn(&BTreeMap<String, String>) -> Option<Exemption> = Exemption::read;
const _: fn(Exemption, &mut BTreeMap<String, String>) = Exemption::write;

fn exemption_traits()
where
    Exemption: Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync,
{
}

// tiebeam_history::cause::Cause
fn cause_fields(this: Cause) {
    let _: Option<Exemption> = this.exemption;
}

fn kinds_statics() {
    let _: &'static Kind = &kinds::FEED;
}

// tiebeam_history::timeline::Problem
fn problem_fields(this: Problem) {
    let _: &'static str = this.key;
    let _: String = this.text;
    let _: Option<Subject> = this.subject;
    let _: Option<String> = this.private_text;
}

const _: &str = Problem::NO_MASTER;
const _: fn(&'static str, String) -> Problem = Problem::new;
const _: fn(Problem, String) -> Problem = Problem::for_administrators;
const _: fn(&Problem, &Subject) -> bool = Problem::is_about;
const _: fn(&[Problem]) -> Value = Problem::report;

fn problem_about(this: Problem, kind: &'static Kind, name: impl ToString) -> Problem {
    Problem::about(this, kind, name)
}

fn problem_traits()
where
    Problem: Clone + Send + Sync,
{
}

// tiebeam_history::timeline::source::TimelineSource
fn timeline_source_scan_overlapping_jobs(
    this: &dyn TimelineSource,
    query: &TimelineScanFilter,
    visit: RecordVisitor<'_>,
) -> Result<HistoryScanCoverage, TimelineError> {
    TimelineSource::scan_overlapping_jobs(this, query, visit)
}

// tiebeam_history::timeline::source::TimelineLiveStateSource
fn timeline_live_state_source_calls(this: &dyn TimelineLiveStateSource, name: &str) {
    let _: Option<String> = this.describe_blocker(name);
    let _: bool = this.needs_approval(name, name, Some(name));
    let _: Vec<Problem> = this.problems();
}
