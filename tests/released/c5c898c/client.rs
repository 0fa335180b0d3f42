//! The root of `tiebeam`: the asynchronous client and its types.

use super::{send, value};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tiebeam::{
    Cancelled, Client, ClientBuilder, Error, Event, EventFilter, EventStream, Health, HistoryPage,
    HistoryPages, JobDescription, JobsFilter, Login, OutputPiece, Parameter, Secret, StartOptions,
};
use tiebeam_proto::error::{ErrorCode, RpcError};
use tiebeam_proto::result::ResultObject;

// tiebeam::ClientBuilder
fn client_builder_traits()
where
    ClientBuilder: Clone + Debug + Default + Send + Sync,
{
}

fn client_builder_url(this: ClientBuilder, url: impl Into<String>) -> ClientBuilder {
    ClientBuilder::url(this, url)
}

fn client_builder_unix_socket(this: ClientBuilder, path: impl Into<PathBuf>) -> ClientBuilder {
    ClientBuilder::unix_socket(this, path)
}

fn client_builder_ca_file(this: ClientBuilder, path: impl Into<PathBuf>) -> ClientBuilder {
    ClientBuilder::ca_file(this, path)
}

fn client_builder_client_certificate(
    this: ClientBuilder,
    certificate: impl Into<PathBuf>,
    key: impl Into<PathBuf>,
) -> ClientBuilder {
    ClientBuilder::client_certificate(this, certificate, key)
}

fn client_builder_user(this: ClientBuilder, user: impl Into<String>) -> ClientBuilder {
    ClientBuilder::user(this, user)
}

const _: fn(ClientBuilder, Secret) -> ClientBuilder = ClientBuilder::password;

fn client_builder_password_file(this: ClientBuilder, path: impl Into<PathBuf>) -> ClientBuilder {
    ClientBuilder::password_file(this, path)
}

const _: fn(ClientBuilder, Secret) -> ClientBuilder = ClientBuilder::token;

fn client_builder_token_file(this: ClientBuilder, path: impl Into<PathBuf>) -> ClientBuilder {
    ClientBuilder::token_file(this, path)
}

const _: fn(ClientBuilder, Duration) -> ClientBuilder = ClientBuilder::retry_for;
const _: fn(ClientBuilder, Duration, fn(&Error)) -> ClientBuilder = ClientBuilder::when_waiting;
const _: fn(ClientBuilder, Duration) -> ClientBuilder = ClientBuilder::answer_within;
const _: fn(ClientBuilder, bool) -> ClientBuilder = ClientBuilder::learn_members;
const _: fn(ClientBuilder) -> Result<Client, Error> = ClientBuilder::build;

// tiebeam::Cancelled
fn cancelled_match(this: Cancelled) {
    match this {
        Cancelled::Cancelled => {}
        Cancelled::Stopping => {}
        Cancelled::TooLate => {}
    }
}

fn cancelled_traits()
where
    Cancelled: Clone + Copy + Debug + Eq + PartialEq + Send + Sync,
{
}

// tiebeam::Client
fn client_traits()
where
    Client: Clone + Debug + Send + Sync,
{
}

const _: fn() -> ClientBuilder = Client::builder;

async fn client_call(
    this: &Client,
    method: &str,
    params: Value,
    repeatable: bool,
) -> Result<Value, Error> {
    send(Client::call(this, method, params, repeatable)).await
}

async fn client_batch(
    this: &Client,
    calls: &[(&str, Value)],
) -> Result<Vec<Result<Value, Error>>, Error> {
    send(Client::batch(this, calls)).await
}

async fn client_job_list(this: &Client) -> Result<Vec<String>, Error> {
    send(Client::job_list(this)).await
}

async fn client_job_help(this: &Client, name: &str) -> Result<String, Error> {
    send(Client::job_help(this, name)).await
}

async fn client_job_desc(this: &Client, name: &str) -> Result<JobDescription, Error> {
    send(Client::job_desc(this, name)).await
}

async fn client_job_descs(this: &Client, names: &[String]) -> Result<Vec<JobDescription>, Error> {
    send(Client::job_descs(this, names)).await
}

async fn client_start(
    this: &Client,
    name: &str,
    params: Value,
    options: &StartOptions,
) -> Result<String, Error> {
    send(Client::start(this, name, params, options)).await
}

async fn client_exec(
    this: &Client,
    name: &str,
    params: Value,
    options: &StartOptions,
) -> Result<ResultObject, Error> {
    send(Client::exec(this, name, params, options)).await
}

async fn client_exec_within(
    this: &Client,
    name: &str,
    params: Value,
    options: &StartOptions,
    wait: Duration,
) -> Result<ResultObject, Error> {
    send(Client::exec_within(this, name, params, options, wait)).await
}

async fn client_run(
    this: &Client,
    name: &str,
    params: Value,
    options: &StartOptions,
) -> Result<ResultObject, Error> {
    send(Client::run(this, name, params, options)).await
}

async fn client_wait(this: &Client, job: &str, within: Option<Duration>) -> Result<bool, Error> {
    send(Client::wait(this, job, within)).await
}

async fn client_finished(this: &Client, job: &str) -> Result<bool, Error> {
    send(Client::finished(this, job)).await
}

async fn client_result(this: &Client, job: &str) -> Result<ResultObject, Error> {
    send(Client::result(this, job)).await
}

async fn client_info(this: &Client, job: &str) -> Result<Value, Error> {
    send(Client::info(this, job)).await
}

async fn client_file(this: &Client, job: &str) -> Result<String, Error> {
    send(Client::file(this, job)).await
}

async fn client_command_output(this: &Client, job: &str, command: &str) -> Result<String, Error> {
    send(Client::command_output(this, job, command)).await
}

async fn client_output_piece(
    this: &Client,
    job: &str,
    command: &str,
    from: u64,
) -> Result<OutputPiece, Error> {
    send(Client::output_piece(this, job, command, from)).await
}

async fn client_cancel(this: &Client, job: &str) -> Result<Cancelled, Error> {
    send(Client::cancel(this, job)).await
}

async fn client_history(this: &Client, filter: &Map<String, Value>) -> Result<HistoryPage, Error> {
    send(Client::history(this, filter)).await
}

const _: fn(&Client, Map<String, Value>) -> HistoryPages = Client::history_pages;
const _: fn(&Client, EventFilter) -> EventStream = Client::events;

async fn client_login(
    this: &Client,
    user: &str,
    password: &Secret,
    lifetime: Option<Duration>,
) -> Result<Login, Error> {
    send(Client::login(this, user, password, lifetime)).await
}

async fn client_logout(this: &Client, token: &Secret) -> Result<(), Error> {
    send(Client::logout(this, token)).await
}

async fn client_state(this: &Client) -> Result<Value, Error> {
    send(Client::state(this)).await
}

async fn client_health(this: &Client) -> Vec<(String, Result<Health, Error>)> {
    send(Client::health(this)).await
}

// tiebeam::Health
fn health_literal() -> Health {
    Health { ready: value::<bool>(), detail: value::<Value>() }
}

fn health_traits()
where
    Health: Clone + Debug + PartialEq + Send + Sync,
{
}

// tiebeam::Login
fn login_literal() -> Login {
    Login { token: value::<Secret>(), expires: value::<String>() }
}

fn login_traits()
where
    Login: Clone + Debug + Send + Sync,
{
}

// tiebeam::OutputPiece
fn output_piece_literal() -> OutputPiece {
    OutputPiece { bytes: value::<Vec<u8>>(), next: value::<Option<u64>>(), printed: value::<u64>() }
}

fn output_piece_traits()
where
    OutputPiece: Clone + Debug + Eq + PartialEq + Send + Sync,
{
}

// tiebeam::JobDescription
fn job_description_literal() -> JobDescription {
    JobDescription {
        name: value::<String>(),
        summary: value::<String>(),
        parameters: value::<BTreeMap<String, Parameter>>(),
        substitutes: value::<BTreeMap<String, Vec<String>>>(),
        kind: value::<String>(),
        group: value::<String>(),
        details: value::<Vec<Value>>(),
    }
}

fn job_description_traits()
where
    JobDescription: Clone + Debug + Default + PartialEq + Send + Sync,
{
}

const _: fn(&str, &Value) -> JobDescription = JobDescription::from_details;

// tiebeam::Parameter
fn parameter_literal() -> Parameter {
    Parameter {
        description: value::<String>(),
        types: value::<Vec<String>>(),
        mandatory: value::<bool>(),
        secret: value::<bool>(),
        texts: value::<bool>(),
    }
}

fn parameter_traits()
where
    Parameter: Clone + Debug + Default + Eq + PartialEq + Send + Sync,
{
}

// tiebeam::Error
fn error_variants() {
    Error::NoAddress;
    Error::NoUser;
    Error::Address { text: value::<String>(), reason: value::<String>() };
    Error::File {
        what: value::<&'static str>(),
        path: value::<PathBuf>(),
        source: value::<Box<dyn std::error::Error + Send + Sync + 'static>>(),
    };
    Error::Tls { source: value::<Box<dyn std::error::Error + Send + Sync + 'static>>() };
    Error::Unreachable {
        address: value::<String>(),
        source: value::<Box<dyn std::error::Error + Send + Sync + 'static>>(),
    };
    Error::NoMaster { address: value::<String>() };
    Error::AnswerLost {
        method: value::<String>(),
        address: value::<String>(),
        request_id: value::<Option<String>>(),
        source: value::<Box<dyn std::error::Error + Send + Sync + 'static>>(),
    };
    Error::Login { address: value::<String>() };
    Error::Refused { address: value::<String>(), reason: value::<String>() };
    Error::Redirect {
        address: value::<String>(),
        location: value::<String>(),
        reason: value::<&'static str>(),
    };
    Error::Status { address: value::<String>(), status: value::<u16>(), text: value::<String>() };
    Error::Answer {
        address: value::<String>(),
        method: value::<String>(),
        reason: value::<String>(),
    };
    Error::Rpc(value::<RpcError>());
    Error::RpcUnknown { code: value::<i64>(), message: value::<String>() };
    Error::Job(value::<Box<ResultObject>>());
    Error::EventGap { from: value::<String>() };
}

fn error_traits()
where
    Error: Debug + Display + From<RpcError> + Send + Sync + std::error::Error,
{
}

const _: fn(&Error) -> Option<ErrorCode> = Error::code;
const _: fn(&Error) -> &str = Error::name;
const _: fn(&Error) -> Option<&str> = Error::field;
const _: fn(&Error) -> Option<&str> = Error::hint;
const _: fn(&Error) -> Option<&str> = Error::request_id;
const _: fn(&Error) -> bool = Error::retryable;

// tiebeam::Event
fn event_literal() -> Event {
    Event {
        cursor: value::<Option<String>>(),
        kind: value::<String>(),
        job: value::<Option<String>>(),
        value: value::<Value>(),
    }
}

fn event_traits()
where
    Event: Clone + Debug + PartialEq + Send + Sync,
{
}

const _: fn(Value) -> Event = Event::from_value;

// tiebeam::EventFilter
fn event_filter_literal() -> EventFilter {
    EventFilter {
        jobs: value::<JobsFilter>(),
        kinds: value::<Vec<String>>(),
        since: value::<Option<String>>(),
    }
}

fn event_filter_traits()
where
    EventFilter: Clone + Debug + Default + Eq + PartialEq + Send + Sync,
{
}

// tiebeam::EventStream
fn event_stream_traits()
where
    EventStream: Debug + Send + Sync,
{
}

const _: fn(&EventStream) -> Option<&str> = EventStream::cursor;

async fn event_stream_next(this: &mut EventStream) -> Result<Event, Error> {
    send(EventStream::next(this)).await
}

async fn event_stream_close(this: EventStream) {
    send(EventStream::close(this)).await
}

// tiebeam::JobsFilter
fn jobs_filter_match(this: JobsFilter) {
    match this {
        JobsFilter::All => {}
        JobsFilter::Mine => {}
        JobsFilter::Ids(..) => {}
    }
}

fn jobs_filter_variants() {
    JobsFilter::Ids(value::<Vec<String>>());
}

fn jobs_filter_traits()
where
    JobsFilter: Clone + Debug + Default + Eq + PartialEq + Send + Sync,
{
}

// tiebeam::HistoryPage
fn history_page_literal() -> HistoryPage {
    HistoryPage { records: value::<Vec<Value>>(), cursor: value::<Option<String>>() }
}

fn history_page_traits()
where
    HistoryPage: Clone + Debug + Default + PartialEq + Send + Sync,
{
}

// tiebeam::HistoryPages
fn history_pages_traits()
where
    HistoryPages: Debug + Send + Sync,
{
}

async fn history_pages_next(this: &mut HistoryPages) -> Result<Option<HistoryPage>, Error> {
    send(HistoryPages::next(this)).await
}

// tiebeam::Secret
fn secret_traits()
where
    Secret: Clone + Debug + Send + Sync,
{
}

fn secret_new(text: impl Into<String>) -> Secret {
    Secret::new(text)
}

const _: fn(&Path) -> std::io::Result<Secret> = Secret::read;
const _: fn(&Secret) -> &str = Secret::expose;

// tiebeam::StartOptions
fn start_options_literal() -> StartOptions {
    StartOptions {
        reason: value::<Option<String>>(),
        deadline: value::<Option<Duration>>(),
        dry_run: value::<bool>(),
        volatile: value::<bool>(),
        request_id: value::<Option<String>>(),
        not_before: value::<Option<String>>(),
        confirm_within: value::<Option<Duration>>(),
        plan: value::<Option<String>>(),
    }
}

fn start_options_traits()
where
    StartOptions: Clone + Debug + Default + Eq + PartialEq + Send + Sync,
{
}

const _: fn() -> StartOptions = StartOptions::volatile;

// Re-exports of tiebeam_proto
const _: fn(tiebeam::ErrorCode) -> tiebeam_proto::error::ErrorCode = |same| same;
const _: fn(tiebeam::Kind) -> tiebeam_proto::outcome::Kind = |same| same;
const _: fn(tiebeam::Outcome) -> tiebeam_proto::outcome::Outcome = |same| same;
const _: fn(tiebeam::ResultObject) -> tiebeam_proto::result::ResultObject = |same| same;
const _: fn(tiebeam::RpcError) -> tiebeam_proto::error::RpcError = |same| same;
const _: fn(tiebeam::Stage) -> tiebeam_proto::outcome::Stage = |same| same;
