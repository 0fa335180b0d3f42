//! `tiebeam_proto`: records, their hash chain and proofs.

use super::value;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use tiebeam_proto::chain::{ChainLine, Hash, Head};
use tiebeam_proto::outcome::{Kind, Outcome};
use tiebeam_proto::proof::ProofLine;
use tiebeam_proto::record::{
    AddendumRecord, Archived, AuditRecord, ChainLink, Change, ChangeOp, CommandRecord, EventRecord,
    FullTree, JobRecord, Mode, NodesApplied, Record, RequestFacts, ResultRecord, Scheduling,
    Stages, TlsFacts, TreeRecord,
};
use tiebeam_proto::time::Time;
use tiebeam_proto::{chain, proof, record};

const _: fn(Hash) -> [u8; 32] = |same| same;
const _: Hash = chain::GENESIS;
const _: fn(&Hash, &[u8]) -> Hash = chain::hash;
const _: fn(&Hash) -> String = chain::to_text;
const _: fn(&str) -> Option<Hash> = chain::from_text;

// tiebeam_proto::chain::Head
fn head_literal() -> Head {
    Head { index: value::<u64>(), hash: value::<Hash>() }
}

fn head_traits()
where
    Head: Clone + Copy + Debug + Eq + PartialEq + Send + Sync,
{
}

const _: Head = Head::EMPTY;
const _: fn(&mut Head, &[u8]) -> ChainLink = Head::extend;

const _: fn(&ChainLink, &[u8]) -> bool = chain::holds;
const _: &str = chain::LINES_NAME;

// tiebeam_proto::chain::ChainLine
fn chain_line_literal() -> ChainLine {
    ChainLine {
        index: value::<u64>(),
        kind: value::<String>(),
        job: value::<Option<String>>(),
        previous: value::<String>(),
        this: value::<String>(),
    }
}

fn chain_line_traits()
where
    ChainLine: Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync,
{
}

const _: fn(&ChainLine) -> String = ChainLine::to_line;
const _: fn(&[u8]) -> Option<ChainLine> = ChainLine::parse;

const _: fn(&[u8]) -> Hash = proof::digest;
const _: fn(&Value) -> bool = proof::is_tombstone;
const _: fn(&Value) -> bool = proof::is_erased;
const _: fn(&Hash, &Hash) -> Hash = proof::link;
const _: &str = proof::LINES_NAME;

// tiebeam_proto::proof::ProofLine
fn proof_line_literal() -> ProofLine {
    ProofLine { digest: value::<String>(), index: value::<u64>(), previous: value::<String>() }
}

fn proof_line_traits()
where
    ProofLine: Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync,
{
}

const _: fn(&ProofLine) -> String = ProofLine::to_line;
const _: fn(&[u8]) -> Option<(u64, Hash, Hash)> = ProofLine::parse;

const _: u32 = record::FORMAT;

// tiebeam_proto::record::Record
fn record_match(this: Record) {
    match this {
        Record::Job(..) => {}
        Record::Audit(..) => {}
        Record::Event(..) => {}
        Record::Addendum(..) => {}
        Record::Tree(..) => {}
    }
}

fn record_variants() {
    Record::Job(value::<Box<JobRecord>>());
    Record::Audit(value::<AuditRecord>());
    Record::Event(value::<EventRecord>());
    Record::Addendum(value::<AddendumRecord>());
    Record::Tree(value::<TreeRecord>());
}

fn record_traits()
where
    Record: Clone + Debug + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::record::RequestFacts
fn request_facts_literal() -> RequestFacts {
    RequestFacts {
        bytes: value::<u64>(),
        headers: value::<BTreeMap<String, String>>(),
        path: value::<String>(),
        peer: value::<String>(),
        protocol: value::<String>(),
        request_id: value::<Option<String>>(),
        tls: value::<Option<TlsFacts>>(),
        user_agent: value::<Option<String>>(),
    }
}

fn request_facts_traits()
where
    RequestFacts: Clone + Debug + Default + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::record::TlsFacts
fn tls_facts_literal() -> TlsFacts {
    TlsFacts {
        cipher: value::<String>(),
        client_certificate: value::<Option<String>>(),
        version: value::<String>(),
    }
}

fn tls_facts_traits()
where
    TlsFacts: Clone + Debug + Default + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::record::Mode
fn mode_match(this: Mode) {
    match this {
        Mode::Immediate => {}
        Mode::Scheduled => {}
        Mode::DryRun => {}
    }
}

fn mode_traits()
where
    Mode: Clone
        + Copy
        + Debug
        + Default
        + DeserializeOwned
        + Eq
        + PartialEq
        + Send
        + Serialize
        + Sync,
{
}

// tiebeam_proto::record::Scheduling
fn scheduling_literal() -> Scheduling {
    Scheduling {
        base_revision: value::<u64>(),
        locks: value::<Arc<[String]>>(),
        master: value::<u32>(),
        not_before: value::<Option<Time>>(),
        term: value::<u64>(),
        waited_us: value::<u64>(),
    }
}

fn scheduling_traits()
where
    Scheduling: Clone + Debug + Default + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::record::Stages
fn stages_literal() -> Stages {
    Stages {
        committed: value::<Option<Time>>(),
        executed: value::<Option<Time>>(),
        finished: value::<Option<Time>>(),
        scheduled: value::<Option<Time>>(),
        submitted: value::<Option<Time>>(),
    }
}

fn stages_traits()
where
    Stages: Clone
        + Copy
        + Debug
        + Default
        + DeserializeOwned
        + Eq
        + PartialEq
        + Send
        + Serialize
        + Sync,
{
}

// tiebeam_proto::record::CommandRecord
fn command_record_literal() -> CommandRecord {
    CommandRecord {
        clock_offset_us: value::<Option<i64>>(),
        ended: value::<Option<Time>>(),
        evidence: value::<Option<String>>(),
        holders: value::<Vec<u32>>(),
        log: value::<Vec<u64>>(),
        name: value::<String>(),
        node: value::<u32>(),
        output: value::<String>(),
        output_bytes: value::<u64>(),
        output_sha256: value::<Option<String>>(),
        result: value::<String>(),
        salt: value::<Option<String>>(),
        started: value::<Option<Time>>(),
        status: value::<Option<i32>>(),
        truncated: value::<bool>(),
    }
}

fn command_record_traits()
where
    CommandRecord: Clone + Debug + Default + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

const _: fn(&CommandRecord) -> bool = CommandRecord::is_definite;

// tiebeam_proto::record::ResultRecord
fn result_record_literal() -> ResultRecord {
    ResultRecord {
        result_code: value::<i64>(),
        result_desc: value::<Option<String>>(),
        result_output: value::<Option<Arc<Value>>>(),
        result_plan: value::<Option<Value>>(),
        result_revision: value::<Option<u64>>(),
        result_warnings: value::<Vec<String>>(),
        salt: value::<Option<String>>(),
    }
}

fn result_record_traits()
where
    ResultRecord: Clone + Debug + Default + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::record::Change
fn change_literal() -> Change {
    Change {
        old: value::<Option<Value>>(),
        op: value::<ChangeOp>(),
        path: value::<String>(),
        value: value::<Option<Value>>(),
    }
}

fn change_traits()
where
    Change: Clone + Debug + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::record::ChangeOp
fn change_op_match(this: ChangeOp) {
    match this {
        ChangeOp::Add => {}
        ChangeOp::Remove => {}
        ChangeOp::Replace => {}
    }
}

fn change_op_traits()
where
    ChangeOp: Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::record::NodesApplied
fn nodes_applied_literal() -> NodesApplied {
    NodesApplied {
        applied: value::<Vec<u32>>(),
        pending: value::<Vec<u32>>(),
        reasons: value::<BTreeMap<String, String>>(),
    }
}

fn nodes_applied_traits()
where
    NodesApplied: Clone + Debug + Default + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::record::JobRecord
fn job_record_literal() -> JobRecord {
    JobRecord {
        change: value::<Arc<[Change]>>(),
        commands: value::<Vec<Arc<CommandRecord>>>(),
        format: value::<u32>(),
        job: value::<Arc<str>>(),
        kind: value::<Kind>(),
        log: value::<Vec<u64>>(),
        mode: value::<Mode>(),
        name: value::<Arc<str>>(),
        nodes: value::<Option<NodesApplied>>(),
        nonce: value::<Option<String>>(),
        outcome: value::<Option<Outcome>>(),
        parameters: value::<Arc<Map<String, Value>>>(),
        reason: value::<Option<String>>(),
        request: value::<Arc<RequestFacts>>(),
        result: value::<ResultRecord>(),
        right: value::<Option<String>>(),
        scheduling: value::<Scheduling>(),
        stages: value::<Stages>(),
        user: value::<Arc<str>>(),
    }
}

fn job_record_traits()
where
    JobRecord: Clone + Debug + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

const _: fn(&JobRecord) -> Option<u64> = JobRecord::permit;
const _: fn(&JobRecord) -> bool = JobRecord::is_preview;
const _: fn(&JobRecord) -> Option<(&str, &str)> = JobRecord::part_of;

// tiebeam_proto::record::AuditRecord
fn audit_record_literal() -> AuditRecord {
    AuditRecord {
        after: value::<Option<u64>>(),
        audit: value::<String>(),
        by: value::<Option<u32>>(),
        clock_offset_us: value::<Option<i64>>(),
        count: value::<u64>(),
        format: value::<u32>(),
        log: value::<Option<u64>>(),
        object: value::<Option<String>>(),
        source: value::<Option<String>>(),
        time: value::<Time>(),
        user: value::<Option<String>>(),
    }
}

fn audit_record_traits()
where
    AuditRecord: Clone + Debug + Default + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::record::EventRecord
fn event_record_literal() -> EventRecord {
    EventRecord {
        after: value::<Option<u64>>(),
        by: value::<u32>(),
        clock_offset_us: value::<Option<i64>>(),
        event: value::<String>(),
        format: value::<u32>(),
        log: value::<u64>(),
        node: value::<Option<u32>>(),
        other: value::<Option<u32>>(),
        reason: value::<Option<String>>(),
        text: value::<Option<String>>(),
        time: value::<Time>(),
    }
}

fn event_record_traits()
where
    EventRecord: Clone + Debug + Default + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::record::AddendumRecord
fn addendum_record_literal() -> AddendumRecord {
    AddendumRecord {
        addendum: value::<String>(),
        command: value::<Option<CommandRecord>>(),
        format: value::<u32>(),
        note: value::<Option<String>>(),
        time: value::<Time>(),
    }
}

fn addendum_record_traits()
where
    AddendumRecord: Clone + Debug + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::record::TreeRecord
fn tree_record_literal<C>() -> TreeRecord<C> {
    TreeRecord { format: value::<u32>(), time: value::<Time>(), tree: value::<FullTree<C>>() }
}

const _: fn(TreeRecord) -> TreeRecord<Value> = |same| same;

fn tree_record_traits()
where
    TreeRecord: Clone + Debug + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::record::FullTree
fn full_tree_literal<C>() -> FullTree<C> {
    FullTree { config: value::<C>(), revision: value::<u64>(), root: value::<String>() }
}

const _: fn(FullTree) -> FullTree<Value> = |same| same;

fn full_tree_traits()
where
    FullTree: Clone + Debug + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::record::ChainLink
fn chain_link_literal() -> ChainLink {
    ChainLink { index: value::<u64>(), previous: value::<String>(), this: value::<String>() }
}

fn chain_link_traits()
where
    ChainLink: Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::record::Archived
fn archived_literal() -> Archived {
    Archived { link: value::<ChainLink>(), canonical: value::<Arc<[u8]>>() }
}

fn archived_traits()
where
    Archived: Clone + Debug + PartialEq + Send + Sync,
{
}
