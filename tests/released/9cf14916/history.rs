//! The additions to `tiebeam_history`.

use super::value;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use tiebeam_history::cause::{Cause, Missed, Trigger};
use tiebeam_history::timeline::kinds::{self, Kind};
use tiebeam_history::timeline::source::{TimelineError, TimelineLiveStateSource, TimelineSource};
use tiebeam_history::timeline::{HistoryTimelineSubject, Subject, TimelineQuery};
use tiebeam_history::{index_fields, timeline};
use tiebeam_proto::time::Time;

// tiebeam_history::cause::Trigger
fn trigger_match(this: Trigger) {
    match this {
        Trigger::Job(..) => {}
        Trigger::Due(..) => {}
        Trigger::Event(..) => {}
        _ => {}
    }
}

fn trigger_variants() {
    Trigger::Job(value::<String>());
    Trigger::Due(value::<Time>());
    Trigger::Event(value::<String>(), value::<Option<u32>>());
}

fn trigger_traits()
where
    Trigger: Clone + Debug + Display + Eq + PartialEq + Send + Sync,
{
}

// tiebeam_history::cause::Missed
fn missed_fields(this: Missed) {
    let _: usize = this.count;
    let _: Time = this.first;
}

fn missed_of(times: impl Iterator<Item = Time>) -> Option<Missed> {
    Missed::of(times)
}

fn missed_traits()
where
    Missed: Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync,
{
}

// tiebeam_history::cause::Cause
fn cause_fields(this: Cause) {
    let _: Vec<Trigger> = this.triggers;
    let _: Option<Missed> = this.missed;
    let _: BTreeMap<String, String> = this.uses;
    let _: Option<String> = this.token;
}

const _: fn(Vec<Trigger>) -> Cause = Cause::triggered_by;
const _: fn(&BTreeMap<String, String>) -> Cause = Cause::read;
const _: fn(&Cause, &mut BTreeMap<String, String>) = Cause::write;

fn cause_traits()
where
    Cause: Clone + Debug + Default + Eq + PartialEq + Send + Sync,
{
}

const _: fn(&mut Value, &[u8]) = index_fields::add_access_fields;

// tiebeam_history::timeline::kinds::Kind
fn kind_fields(this: Kind) {
    let _: &'static str = this.name;
    let _: &'static str = this.section;
}

const _: fn(&Kind, &str, &str) -> bool = Kind::is_named_by;

fn kind_traits()
where
    Kind: PartialEq + Send + Sync,
{
}

const _: [&str; 4] = kinds::PLAIN_SECTIONS;

fn kinds_statics() {
    let _: &'static [&'static Kind] = kinds::ALL;
    let _: &'static Kind = &kinds::PATH;
    let _: &'static Kind = &kinds::JOB;
    let _: &'static Kind = &kinds::SCHEMA;
    let _: &'static Kind = &kinds::SETTING;
    let _: &'static Kind = &kinds::BUCKET;
    let _: &'static Kind = &kinds::NODE;
    let _: &'static Kind = &kinds::USER;
    let _: &'static Kind = &kinds::DEVICE;
    let _: &'static Kind = &kinds::DATABASE;
    let _: &'static Kind = &kinds::TEMPLATE;
    let _: &'static Kind = &kinds::SCHEDULE;
    let _: &'static Kind = &kinds::FILE;
    let _: &'static Kind = &kinds::TOKEN;
    let _: &'static Kind = &kinds::PERMIT;
}

// tiebeam_history::timeline::source::TimelineSource
fn timeline_source_job_json(
    this: &dyn TimelineSource,
    id: &str,
) -> Result<Option<Vec<u8>>, TimelineError> {
    TimelineSource::job_json(this, id)
}

fn timeline_source_value(
    this: &dyn TimelineSource,
    path: &str,
) -> Result<Option<Value>, TimelineError> {
    TimelineSource::value(this, path)
}

// tiebeam_history::timeline::source::TimelineLiveStateSource
fn timeline_live_state_source_calls(this: &dyn TimelineLiveStateSource, about: &Subject) {
    let _: Vec<String> =
        this.describe_unfinished(value::<Option<&Subject>>(), value::<Option<Time>>());
    let _: Vec<String> = this.describe_condition(about);
    let _: bool = this.has_lapsed(about);
    let _: bool = this.has_master();
}

// tiebeam_history::timeline::Subject
fn subject_fields(this: Subject) {
    let _: &'static Kind = this.kind;
    let _: String = this.name;
}

const _: fn(&TimelineQuery<'_>, &str) -> Result<Subject, TimelineError> = Subject::parse;
const _: fn(&Subject) -> Option<String> = Subject::entry;
const _: fn(&Subject, &[u8]) -> bool = Subject::is_in;
const _: fn(&Subject, &str) -> bool = Subject::is_named_in;

fn subject_traits()
where
    Subject: Clone + Display + PartialEq + Send + Sync,
{
}

// tiebeam_history::timeline::HistoryTimelineSubject
const _: fn(Option<&Subject>) -> Option<HistoryTimelineSubject> =
    HistoryTimelineSubject::from_subject;

const _: fn(&TimelineQuery<'_>, Option<&Subject>) -> Result<Value, TimelineError> =
    timeline::explain;
