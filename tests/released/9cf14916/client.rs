//! The additions to `tiebeam`.

use super::{send, value};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::fmt::Debug;
use tiebeam::{
    Client, ClientBuilder, Error, JobFilter, JobSummary, Outcome, ResultObject, StartOptions,
    Watch, blocking,
};

// tiebeam::ClientBuilder
const _: fn() -> Result<ClientBuilder, Error> = ClientBuilder::from_environment;

// tiebeam::Client
const _: fn() -> Result<Client, Error> = Client::from_environment;

async fn client_wait_for_rollouts(this: &Client, job_id: &str) -> Result<ResultObject, Error> {
    send(Client::wait_for_rollouts(this, job_id)).await
}

async fn client_output<T: DeserializeOwned>(
    this: &Client,
    job: &str,
    params: Value,
    options: &StartOptions,
) -> Result<T, Error> {
    Client::output::<T>(this, job, params, options).await
}

async fn client_config_get<T: DeserializeOwned>(this: &Client, path: &str) -> Result<T, Error> {
    Client::config_get::<T>(this, path).await
}

async fn client_config_set<T: Serialize>(
    this: &Client,
    path: &str,
    new: T,
    options: &StartOptions,
) -> Result<ResultObject, Error> {
    Client::config_set::<T>(this, path, new, options).await
}

async fn client_config_merge<T: Serialize>(
    this: &Client,
    path: &str,
    new: T,
    options: &StartOptions,
) -> Result<ResultObject, Error> {
    Client::config_merge::<T>(this, path, new, options).await
}

async fn client_config_delete(
    this: &Client,
    path: &str,
    options: &StartOptions,
) -> Result<ResultObject, Error> {
    send(Client::config_delete(this, path, options)).await
}

async fn client_job_history(
    this: &Client,
    filter: JobFilter,
    limit: usize,
) -> Result<Vec<JobSummary>, Error> {
    send(Client::job_history(this, filter, limit)).await
}

fn client_watch<T: DeserializeOwned>(this: &Client, path: &str) -> Watch<T> {
    Client::watch::<T>(this, path)
}

/// Whether a generic future is `Send` depends on its type, so these take a plain one.
fn generic_futures_move_between_threads(this: &Client, watch: &mut Watch<u32>) {
    let options = value::<&StartOptions>();
    send(Client::output::<u32>(this, value::<&str>(), value::<Value>(), options));
    send(Client::config_get::<u32>(this, value::<&str>()));
    send(Client::config_set::<u32>(this, value::<&str>(), value::<u32>(), options));
    send(Client::config_merge::<u32>(this, value::<&str>(), value::<u32>(), options));
    send(Watch::<u32>::next(watch));
}

// tiebeam::Watch
async fn watch_next<T: DeserializeOwned>(this: &mut Watch<T>) -> Result<T, Error> {
    Watch::<T>::next(this).await
}

fn watch_traits()
where
    Watch<u32>: Debug + Send + Sync,
{
}

// tiebeam::blocking::Client
const _: fn() -> Result<blocking::Client, Error> = blocking::Client::from_environment;
const _: fn(&blocking::Client, &str) -> Result<ResultObject, Error> =
    blocking::Client::wait_for_rollouts;
const _: fn(&blocking::Client, &str, &StartOptions) -> Result<ResultObject, Error> =
    blocking::Client::config_delete;
const _: fn(&blocking::Client, JobFilter, usize) -> Result<Vec<JobSummary>, Error> =
    blocking::Client::job_history;

fn blocking_client_output<T: DeserializeOwned>(
    this: &blocking::Client,
    job: &str,
    params: Value,
    options: &StartOptions,
) -> Result<T, Error> {
    blocking::Client::output::<T>(this, job, params, options)
}

fn blocking_client_config_get<T: DeserializeOwned>(
    this: &blocking::Client,
    path: &str,
) -> Result<T, Error> {
    blocking::Client::config_get::<T>(this, path)
}

fn blocking_client_config_set(
    this: &blocking::Client,
    path: &str,
    new: impl Serialize,
    options: &StartOptions,
) -> Result<ResultObject, Error> {
    blocking::Client::config_set(this, path, new, options)
}

fn blocking_client_config_merge(
    this: &blocking::Client,
    path: &str,
    new: impl Serialize,
    options: &StartOptions,
) -> Result<ResultObject, Error> {
    blocking::Client::config_merge(this, path, new, options)
}

/// The iterator borrows neither the client nor the path.
fn blocking_client_watch<T: DeserializeOwned>(
    this: &blocking::Client,
    path: &str,
) -> impl Iterator<Item = Result<T, Error>> + use<T> {
    blocking::Client::watch::<T>(this, path)
}

// tiebeam::Error
fn error_variants() {
    Error::Settings { message: value::<String>(), hint: value::<Option<String>>() };
    Error::Type {
        of: value::<String>(),
        wanted: value::<&'static str>(),
        source: value::<Box<dyn std::error::Error + Send + Sync + 'static>>(),
    };
}

// tiebeam::JobFilter
fn job_filter_with(this: JobFilter, key: &str, wanted: impl Into<Value>) -> JobFilter {
    JobFilter::with(this, key, wanted)
}

const _: fn(JobFilter, &str) -> JobFilter = JobFilter::name;
const _: fn(JobFilter, &str) -> JobFilter = JobFilter::user;
const _: fn(JobFilter, &str) -> JobFilter = JobFilter::device;
const _: fn(JobFilter, &str) -> JobFilter = JobFilter::path;
const _: fn(JobFilter, &str) -> JobFilter = JobFilter::text;
const _: fn(JobFilter, &str) -> JobFilter = JobFilter::since;
const _: fn(JobFilter, &str) -> JobFilter = JobFilter::until;
const _: fn(JobFilter, Outcome) -> JobFilter = JobFilter::outcome;

fn job_filter_traits()
where
    JobFilter: Clone + Debug + Default + Send + Sync,
    Map<String, Value>: From<JobFilter>,
{
}

// tiebeam::JobSummary
fn job_summary_fields(this: JobSummary) {
    let _: String = this.job;
    let _: String = this.name;
    let _: String = this.user;
    let _: Option<Outcome> = this.outcome;
    let _: Option<String> = this.reason;
    let _: Option<u64> = this.revision;
    let _: String = this.submitted;
    let _: Option<String> = this.ended;
}

fn job_summary_traits()
where
    JobSummary: Clone + Debug + DeserializeOwned + Eq + PartialEq + Send + Sync,
{
}
