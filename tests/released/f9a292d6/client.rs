//! The additions to `tiebeam`.

use super::{send, value};
use futures_util::Stream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Debug;
use tiebeam::{
    Client, Error, Event, EventStream, ResultObject, StartOptions, ValueEntry, Values, blocking,
};
use tiebeam_proto::time::Time;

// tiebeam::Client
async fn client_values(this: &Client, paths: &[&str]) -> Result<Values, Error> {
    send(Client::values(this, paths)).await
}

async fn client_values_or_stale(this: &Client, paths: &[&str]) -> Result<Values, Error> {
    send(Client::values_or_stale(this, paths)).await
}

async fn client_next_values(this: &Client, known: &Values) -> Result<Values, Error> {
    send(Client::next_values(this, known)).await
}

async fn client_config_update<T: DeserializeOwned, U: Serialize>(
    this: &Client,
    path: &str,
    function: impl FnMut(T) -> U,
    options: &StartOptions,
) -> Result<ResultObject, Error> {
    Client::config_update::<T, U>(this, path, function, options).await
}

/// Whether a generic future is `Send` depends on its types, so this takes plain ones.
fn generic_futures_move_between_threads(this: &Client, path: &str, options: &StartOptions) {
    send(Client::config_update::<u32, u32>(this, path, value::<fn(u32) -> u32>(), options));
}

// tiebeam::blocking::Client
const _: fn(&blocking::Client, &[&str]) -> Result<Values, Error> = blocking::Client::values;
const _: fn(&blocking::Client, &[&str]) -> Result<Values, Error> =
    blocking::Client::values_or_stale;
const _: fn(&blocking::Client, &Values) -> Result<Values, Error> = blocking::Client::next_values;

fn blocking_client_config_update<T: DeserializeOwned, U: Serialize>(
    this: &blocking::Client,
    path: &str,
    function: impl FnMut(T) -> U,
    options: &StartOptions,
) -> Result<ResultObject, Error> {
    blocking::Client::config_update::<T, U>(this, path, function, options)
}

// tiebeam::EventStream
fn event_stream_into_stream(
    this: EventStream,
) -> impl Stream<Item = Result<Event, Error>> + Send + Unpin + 'static {
    EventStream::into_stream(this)
}

// tiebeam::Values
fn values_fields(this: Values) {
    let _: u64 = this.revision;
    let _: bool = this.stale;
    let _: BTreeMap<String, ValueEntry> = this.paths;
    let _: u32 = this.incarnation;
    let _: Option<Time> = this.restored;
    let _: Option<u64> = this.released;
}

fn values_get<T: DeserializeOwned>(this: &Values, path: &str) -> Result<T, Error> {
    Values::get::<T>(this, path)
}

fn values_traits()
where
    Values: Clone + Debug + DeserializeOwned + Send + Sync,
{
}

// tiebeam::ValueEntry
fn value_entry_fields(this: ValueEntry) {
    let _: u64 = this.revision;
    let _: Option<Value> = this.value;
}

fn value_entry_traits()
where
    ValueEntry: Clone + Debug + DeserializeOwned + Send + Sync,
{
}
