//! `tiebeam_proto`: errors, outcomes, results, limits and small functions.

use super::value;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::fmt::{Debug, Display};
use std::time::Duration;
use tiebeam_proto::error::{ErrorCode, RpcError};
use tiebeam_proto::json::ParseError;
use tiebeam_proto::outcome::{IllegalMove, Kind, Move, Outcome, Stage};
use tiebeam_proto::params::Params;
use tiebeam_proto::result::ResultObject;
use tiebeam_proto::rows::Concern;
use tiebeam_proto::time::Time;
use tiebeam_proto::xml::XmlError;
use tiebeam_proto::{error, limits, natural, nearest, outcome, report, rows, time};

// tiebeam_proto::error::ErrorCode
fn error_code_match(this: ErrorCode) {
    match this {
        ErrorCode::ParseError => {}
        ErrorCode::InvalidRequest => {}
        ErrorCode::UnknownMethod => {}
        ErrorCode::InvalidArguments => {}
        ErrorCode::Internal => {}
        ErrorCode::UnknownJob => {}
        ErrorCode::InvalidParameter => {}
        ErrorCode::Forbidden => {}
        ErrorCode::UnknownJobId => {}
        ErrorCode::NoMaster => {}
        ErrorCode::TooBusy => {}
        ErrorCode::Conflict => {}
        ErrorCode::LoginRequired => {}
        ErrorCode::TooLarge => {}
        ErrorCode::OutcomeUnknown => {}
    }
}

fn error_code_traits()
where
    ErrorCode:
        Clone + Copy + Debug + Eq + Ord + PartialEq + PartialOrd + Send + Sync + std::hash::Hash,
{
}

const _: fn(tiebeam_proto::ErrorCode) -> ErrorCode = |same| same;
const _: [ErrorCode; 15] = ErrorCode::ALL;

const fn error_code_number(this: ErrorCode) -> i32 {
    ErrorCode::number(this)
}

const fn error_code_name(this: ErrorCode) -> &'static str {
    ErrorCode::name(this)
}

const _: fn(i64) -> Option<ErrorCode> = ErrorCode::from_number;

const fn error_code_retryable(this: ErrorCode) -> bool {
    ErrorCode::retryable(this)
}

const _: fn(&str) -> String = error::shown;

// tiebeam_proto::error::RpcError
fn rpc_error_literal() -> RpcError {
    RpcError {
        code: value::<ErrorCode>(),
        message: value::<String>(),
        field: value::<Option<String>>(),
        hint: value::<Option<String>>(),
        retryable: value::<bool>(),
        request_id: value::<Option<String>>(),
    }
}

fn rpc_error_traits()
where
    RpcError: Clone
        + Debug
        + DeserializeOwned
        + Display
        + Eq
        + From<ParseError>
        + From<XmlError>
        + PartialEq
        + Send
        + Serialize
        + Sync
        + std::error::Error,
{
}

const _: fn(tiebeam_proto::RpcError) -> RpcError = |same| same;

fn rpc_error_new(code: ErrorCode, message: impl Into<String>) -> RpcError {
    RpcError::new(code, message)
}

fn rpc_error_field(this: RpcError, field: impl Into<String>) -> RpcError {
    RpcError::field(this, field)
}

fn rpc_error_hint(this: RpcError, hint: impl Into<String>) -> RpcError {
    RpcError::hint(this, hint)
}

fn rpc_error_invalid(field: &str, why: impl Display) -> RpcError {
    RpcError::invalid(field, why)
}

fn rpc_error_no_such<'a>(
    field: &str,
    kind: &str,
    name: &str,
    known: impl IntoIterator<Item = &'a str>,
) -> RpcError {
    RpcError::no_such(field, kind, name, known)
}

const _: fn(&RpcError) -> bool = RpcError::is_no_such;

fn rpc_error_not_in_this_version(field: impl Into<String>) -> RpcError {
    RpcError::not_in_this_version(field)
}

const _: fn(&str) -> RpcError = RpcError::unknown_job_id;
const _: fn(&RpcError) -> String = RpcError::with_hint;
const _: fn(&RpcError) -> Value = RpcError::data;
const _: fn(&RpcError) -> Value = RpcError::to_json;
const _: fn(&Value) -> Option<RpcError> = RpcError::from_json;

const _: usize = limits::BODY_BYTES_MAX;
const _: usize = limits::NESTING_MAX;
const _: usize = limits::VALUES_MAX;
const _: usize = limits::BATCH_MAX;
const _: usize = limits::BODY_BYTES_BEFORE_LOGIN;
const _: Duration = limits::HEAD_READ;
const _: Duration = limits::BODY_READ;
const _: Duration = limits::IDLE;
const _: Duration = limits::HANDSHAKE;
const _: usize = limits::CONNECTIONS_MAX;
const _: usize = limits::HANDSHAKES_MAX;
const _: usize = limits::HANDSHAKES_PER_SOURCE_MAX;
const _: usize = limits::BODIES_BYTES_MAX;
const _: usize = limits::WAITING_PER_USER_MAX;
const _: usize = limits::WAITING_PER_NODE_MAX;
const _: (u64, u64) = limits::WAIT_SECONDS;
const _: usize = limits::REQUEST_ID_CHARS_MAX;
const _: usize = limits::REASON_BYTES_MAX;
const _: usize = limits::HEADER_BYTES_MAX;
const _: usize = limits::REQUEST_IDS_MAX;
const _: u64 = limits::REQUEST_ID_AGE_US;
const _: usize = limits::LIVE_JOBS_MAX;
const _: u32 = limits::REPLANS_MAX;
const _: usize = limits::EVENTS_MAX;
const _: (usize, usize, usize) = limits::CONFIG_LIMITS;
const _: fn(&str) -> Vec<u8> = natural::key;

fn nearest_nearest<'a>(
    word: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    nearest::nearest(word, candidates)
}

// tiebeam_proto::outcome::Kind
fn kind_match(this: Kind) {
    match this {
        Kind::Read => {}
        Kind::Modify => {}
        Kind::Act => {}
    }
}

fn kind_traits()
where
    Kind: Clone
        + Copy
        + Debug
        + DeserializeOwned
        + Eq
        + PartialEq
        + Send
        + Serialize
        + Sync
        + std::hash::Hash,
{
}

const _: fn(tiebeam_proto::Kind) -> Kind = |same| same;

const fn kind_name(this: Kind) -> &'static str {
    Kind::name(this)
}

// tiebeam_proto::outcome::Outcome
fn outcome_match(this: Outcome) {
    match this {
        Outcome::Ok => {}
        Outcome::Failed => {}
        Outcome::Declined => {}
        Outcome::Cancelled => {}
        Outcome::Timeout => {}
        Outcome::Conflict => {}
        Outcome::Indeterminate => {}
    }
}

fn outcome_traits()
where
    Outcome: Clone
        + Copy
        + Debug
        + DeserializeOwned
        + Eq
        + Ord
        + PartialEq
        + PartialOrd
        + Send
        + Serialize
        + Sync
        + std::hash::Hash,
{
}

const _: fn(tiebeam_proto::Outcome) -> Outcome = |same| same;
const _: [Outcome; 7] = Outcome::ALL;

const fn outcome_code(this: Outcome) -> i64 {
    Outcome::code(this)
}

const fn outcome_name(this: Outcome) -> &'static str {
    Outcome::name(this)
}

const _: fn(Outcome) -> String = Outcome::result_name;

const _: i64 = outcome::UNFINISHED;

// tiebeam_proto::outcome::Stage
fn stage_match(this: Stage) {
    match this {
        Stage::Submitted => {}
        Stage::Scheduled => {}
        Stage::Executed => {}
        Stage::Finished => {}
        Stage::Committed => {}
    }
}

fn stage_traits()
where
    Stage: Clone
        + Copy
        + Debug
        + DeserializeOwned
        + Eq
        + Ord
        + PartialEq
        + PartialOrd
        + Send
        + Serialize
        + Sync
        + std::hash::Hash,
{
}

const _: fn(tiebeam_proto::Stage) -> Stage = |same| same;
const _: [Stage; 5] = Stage::ALL;

const fn stage_name(this: Stage) -> &'static str {
    Stage::name(this)
}

const fn stage_next(this: Stage, by: Move) -> Result<Stage, IllegalMove> {
    Stage::next(this, by)
}

// tiebeam_proto::outcome::Move
fn move_match(this: Move) {
    match this {
        Move::Accept => {}
        Move::Refuse => {}
        Move::Begin => {}
        Move::End { .. } => {}
        Move::Commit => {}
    }
}

fn move_variants() {
    Move::End { revision: value::<bool>() };
}

fn move_traits()
where
    Move: Clone + Copy + Debug + Eq + PartialEq + Send + Sync,
{
}

// tiebeam_proto::outcome::IllegalMove
fn illegal_move_literal() -> IllegalMove {
    IllegalMove { stage: value::<Stage>(), by: value::<Move>() }
}

fn illegal_move_traits()
where
    IllegalMove: Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync + std::error::Error,
{
}

// tiebeam_proto::params::Params
fn params_match(this: Params) {
    match this {
        Params::Positional(..) => {}
        Params::Named(..) => {}
    }
}

fn params_variants() {
    Params::Positional(value::<Vec<Value>>());
    Params::Named(value::<Map<String, Value>>());
}

fn params_traits()
where
    Params: Clone + Debug + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

const _: fn(tiebeam_proto::Params) -> Params = |same| same;

const fn params_none() -> Params {
    Params::none()
}

const _: fn(&dyn std::error::Error) -> String = report::chain;
const _: fn(&str) -> String = report::one_line;

// tiebeam_proto::result::ResultObject
fn result_object_literal() -> ResultObject {
    ResultObject {
        result_code: value::<i64>(),
        result_name: value::<String>(),
        result_desc: value::<String>(),
        result_jobid: value::<String>(),
        result_output: value::<Option<Value>>(),
        result_revision: value::<Option<u64>>(),
        result_warnings: value::<Vec<String>>(),
        result_nodes_pending: value::<Vec<u32>>(),
        result_plan: value::<Option<Value>>(),
    }
}

fn result_object_traits()
where
    ResultObject: Clone + Debug + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

const _: fn(tiebeam_proto::ResultObject) -> ResultObject = |same| same;
const _: fn(&str) -> ResultObject = ResultObject::unfinished;
const _: fn(&str, Outcome, Option<&str>) -> ResultObject = ResultObject::finished;

// tiebeam_proto::rows::Concern
fn concern_match(this: Concern) {
    match this {
        Concern::Bad => {}
        Concern::Doubtful => {}
    }
}

fn concern_traits()
where
    Concern: Clone + Copy + Debug + Eq + PartialEq + Send + Sync,
{
}

const _: fn(&Value) -> Vec<&str> = rows::columns;
const _: fn(&Value) -> String = rows::cell;
const _: fn(&str) -> Option<Concern> = rows::concern;

// tiebeam_proto::time::Time
fn time_literal() -> Time {
    Time(value::<i64>())
}

fn time_traits()
where
    Time: Clone
        + Copy
        + Debug
        + Default
        + DeserializeOwned
        + Display
        + Eq
        + Ord
        + PartialEq
        + PartialOrd
        + Send
        + Serialize
        + Sync
        + std::hash::Hash,
{
}

const _: fn(Time) -> String = Time::to_rfc3339;
const _: fn(&str) -> Option<Time> = Time::parse;
const _: fn(Time) -> (u32, u32, u32) = Time::date;

const fn time_rounded_s(microseconds: i64) -> i64 {
    time::rounded_s(microseconds)
}
