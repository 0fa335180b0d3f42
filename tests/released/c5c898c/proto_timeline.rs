//! `tiebeam_proto::timeline`.

use super::value;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::fmt::Debug;
use tiebeam_proto::outcome::{Kind, Outcome};
use tiebeam_proto::record::Change;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline;
use tiebeam_proto::timeline::answers::Compared;
use tiebeam_proto::timeline::order::Placed;
use tiebeam_proto::timeline::outages::Outage;
use tiebeam_proto::timeline::rows::{Row, RowKind};
use tiebeam_proto::timeline::{Names, Seen, answers, order, outages, rows};

const _: fn(&[Placed], &[Row], &Names) -> Vec<String> = answers::in_general;
const _: fn(&[Row]) -> String = answers::counts;
const _: fn(&str, Option<&str>, &[&Seen]) -> Vec<String> = answers::of_path;
const _: fn(&Change, &str) -> bool = answers::touches;
const _: fn(u32, &[Placed], &Names) -> Vec<String> = answers::of_node;
const _: fn(&str, &[Row]) -> Vec<String> = answers::of_user;

// tiebeam_proto::timeline::answers::Compared
fn compared_literal<'a>() -> Compared<'a> {
    Compared {
        worked: value::<Option<&'a Seen>>(),
        changed: value::<Vec<&'a Seen>>(),
        upgraded: value::<Vec<String>>(),
    }
}

fn compared_traits()
where
    Compared<'static>: Default + Send + Sync,
{
}

const _: fn(&Seen, &Compared<'_>, &Names) -> Vec<String> = answers::of_job;

// tiebeam_proto::timeline::order::Placed
fn placed_literal() -> Placed {
    Placed {
        index: value::<u64>(),
        seen: value::<Seen>(),
        time: value::<Time>(),
        off_s: value::<i64>(),
        log: value::<u64>(),
    }
}

fn placed_traits()
where
    Placed: Clone + Debug + Send + Sync,
{
}

const _: fn(tiebeam_proto::timeline::Placed) -> Placed = |same| same;
const _: fn(&Placed, Time) -> Time = Placed::corrected;

const _: fn(Vec<(u64, Seen)>, i64) -> Vec<Placed> = order::in_order;
const _: fn(Vec<(u64, Seen)>, i64) -> Vec<Placed> = timeline::in_order;

// tiebeam_proto::timeline::outages::Outage
fn outage_literal() -> Outage {
    Outage {
        node: value::<u32>(),
        from: value::<Option<Time>>(),
        to: value::<Option<Time>>(),
        why: value::<Option<String>>(),
        is_meant: value::<bool>(),
        has_started: value::<bool>(),
        is_removed: value::<bool>(),
        heir: value::<Option<(u32, Time)>>(),
    }
}

fn outage_traits()
where
    Outage: Clone + Debug + Default + Send + Sync,
{
}

const _: fn(&Outage, &Names) -> String = Outage::text;

const _: fn(&[Placed]) -> Vec<Outage> = outages::outages;

// tiebeam_proto::timeline::rows::RowKind
fn row_kind_match(this: RowKind) {
    match this {
        RowKind::Change => {}
        RowKind::Act => {}
        RowKind::Failed => {}
        RowKind::Access => {}
        RowKind::Event => {}
    }
}

fn row_kind_traits()
where
    RowKind: Clone + Copy + Debug + Eq + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::timeline::rows::Row
fn row_literal() -> Row {
    Row {
        time: value::<Time>(),
        off_s: value::<i64>(),
        kind: value::<RowKind>(),
        who: value::<String>(),
        what: value::<String>(),
        text: value::<String>(),
        job: value::<Option<String>>(),
        reason: value::<Option<String>>(),
        count: value::<u64>(),
        log: value::<u64>(),
        record: value::<u64>(),
    }
}

fn row_traits()
where
    Row: Clone + Debug + Send + Serialize + Sync,
{
}

const _: fn(tiebeam_proto::timeline::Row) -> Row = |same| same;

const _: fn(&[Placed], &Names) -> Vec<Row> = rows::rows;
const _: fn(&[Placed], &Names) -> Vec<Row> = timeline::rows;
const _: fn(&[Change]) -> String = rows::changes;
const _: fn(&Change) -> String = rows::change;
const _: fn(&Value) -> String = rows::shown;

// tiebeam_proto::timeline::Seen
fn seen_literal() -> Seen {
    Seen {
        job: value::<Option<String>>(),
        name: value::<String>(),
        kind: value::<Option<Kind>>(),
        outcome: value::<Option<Outcome>>(),
        mode: value::<String>(),
        user: value::<Option<String>>(),
        reason: value::<Option<String>>(),
        parameters: value::<Map<String, Value>>(),
        stages: value(),
        result: value(),
        change: value::<Vec<Change>>(),
        commands: value::<Vec<_>>(),
        scheduling: value(),
        log: value(),
        addendum: value::<Option<String>>(),
        audit: value::<Option<String>>(),
        count: value::<u64>(),
        source: value::<Option<String>>(),
        object: value::<Option<String>>(),
        event: value::<Option<String>>(),
        node: value::<Option<u32>>(),
        other: value::<Option<u32>>(),
        text: value::<Option<String>>(),
        by: value::<Option<u32>>(),
        after: value::<Option<u64>>(),
        clock_offset_us: value::<Option<i64>>(),
        command: value::<Option<_>>(),
        time: value::<Time>(),
    }
}

fn seen_stages(this: Seen) {
    let _: Option<Time> = this.stages.submitted;
    let _: Option<Time> = this.stages.finished;
}

fn seen_result(this: Seen) {
    let _: Option<String> = this.result.result_desc;
    let _: Option<u64> = this.result.result_revision;
}

fn seen_commands(this: Seen) {
    let _: String = this.commands[0].name;
    let _: u32 = this.commands[0].node;
    let _: String = this.commands[0].result;
    let _: Option<Time> = this.commands[0].started;
    let _: Option<Time> = this.commands[0].ended;
}

fn seen_scheduling(this: Seen) {
    let _: Vec<String> = this.scheduling.locks;
    let _: u32 = this.scheduling.master;
    let _: u64 = this.scheduling.base_revision;
}

fn seen_log(this: Seen) {
    let _: Option<u64> = this.log.last();
}

fn seen_command(this: Seen) {
    let _: String = this.command.as_ref().unwrap().name;
    let _: u32 = this.command.as_ref().unwrap().node;
    let _: String = this.command.as_ref().unwrap().result;
    let _: Option<Time> = this.command.as_ref().unwrap().started;
    let _: Option<Time> = this.command.as_ref().unwrap().ended;
}

fn seen_traits()
where
    Seen: Clone + Debug + Default + DeserializeOwned + Send + Sync,
{
}

const _: fn(&[u8]) -> Seen = Seen::read;
const _: fn(&Seen) -> Time = Seen::at;
const _: fn(&Seen, &str) -> bool = Seen::is;
const _: fn(&Seen) -> Option<i64> = Seen::clock_step_us;

fn seen_commands_on(this: &Seen, node: u32) {
    let command = Seen::commands_on(this, node).next().unwrap();
    let _ = [command, this.commands.iter().next().unwrap()];
}

const _: fn(&Seen, &str) -> bool = Seen::is_about_device;
const _: fn(&Seen) -> bool = Seen::is_look;

const _: fn(Names) -> BTreeMap<u32, String> = |same| same;
const _: fn(&Names, u32) -> String = timeline::name_of;
