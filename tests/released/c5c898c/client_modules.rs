//! `tiebeam::blocking` and `tiebeam::verify`.

use super::value;
use serde_json::{Map, Value};
use std::fmt::{Debug, Display};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tiebeam::blocking::{Client, Events, Pages};
use tiebeam::verify::{FolderProblem, FolderReport};
use tiebeam::{
    Cancelled, Error, Event, EventFilter, Health, HistoryPage, JobDescription, Login, OutputPiece,
    Secret, StartOptions, verify,
};
use tiebeam_proto::result::ResultObject;

// tiebeam::blocking::Client
fn client_traits()
where
    Client: Clone + Debug + Send + Sync,
{
}

const _: fn(tiebeam::Client) -> std::io::Result<Client> = Client::new;
const _: fn(&Client) -> &tiebeam::Client = Client::inner;
const _: fn(&Client, &str, Value, bool) -> Result<Value, Error> = Client::call;
const _: fn(&Client, &[(&str, Value)]) -> Result<Vec<Result<Value, Error>>, Error> = Client::batch;
const _: fn(&Client) -> Result<Vec<String>, Error> = Client::job_list;
const _: fn(&Client, &str) -> Result<String, Error> = Client::job_help;
const _: fn(&Client, &str) -> Result<JobDescription, Error> = Client::job_desc;
const _: fn(&Client, &[String]) -> Result<Vec<JobDescription>, Error> = Client::job_descs;
const _: fn(&Client, &str, Value, &StartOptions) -> Result<String, Error> = Client::start;
const _: fn(&Client, &str, Value, &StartOptions) -> Result<ResultObject, Error> = Client::exec;
const _: fn(&Client, &str, Value, &StartOptions, Duration) -> Result<ResultObject, Error> =
    Client::exec_within;
const _: fn(&Client, &str, Value, &StartOptions) -> Result<ResultObject, Error> = Client::run;
const _: fn(&Client, &str, Option<Duration>) -> Result<bool, Error> = Client::wait;
const _: fn(&Client, &str) -> Result<bool, Error> = Client::finished;
const _: fn(&Client, &str) -> Result<ResultObject, Error> = Client::result;
const _: fn(&Client, &str) -> Result<Value, Error> = Client::info;
const _: fn(&Client, &str) -> Result<String, Error> = Client::file;
const _: fn(&Client, &str, &str) -> Result<String, Error> = Client::command_output;
const _: fn(&Client, &str, &str, u64) -> Result<OutputPiece, Error> = Client::output_piece;
const _: fn(&Client, &str) -> Result<Cancelled, Error> = Client::cancel;
const _: fn(&Client, &Map<String, Value>) -> Result<HistoryPage, Error> = Client::history;
const _: fn(&Client, Map<String, Value>) -> Pages = Client::history_pages;
const _: fn(&Client, EventFilter) -> Events = Client::events;
const _: fn(&Client, &str, &Secret, Option<Duration>) -> Result<Login, Error> = Client::login;
const _: fn(&Client, &Secret) -> Result<(), Error> = Client::logout;
const _: fn(&Client) -> Result<Value, Error> = Client::state;
const _: fn(&Client) -> Vec<(String, Result<Health, Error>)> = Client::health;

// tiebeam::blocking::Events
fn events_traits()
where
    Events: Debug + Iterator<Item = Result<Event, Error>> + Send + Sync,
{
}

const _: fn(Events) = Events::close;

// tiebeam::blocking::Pages
fn pages_traits()
where
    Pages: Debug + Iterator<Item = Result<HistoryPage, Error>> + Send + Sync,
{
}

// tiebeam::verify::FolderProblem
fn folder_problem_literal() -> FolderProblem {
    FolderProblem {
        index: value::<Option<u64>>(),
        path: value::<PathBuf>(),
        line: value::<u64>(),
        what: value::<String>(),
    }
}

fn folder_problem_traits()
where
    FolderProblem: Clone + Debug + Display + Eq + Ord + PartialEq + PartialOrd + Send + Sync,
{
}

// tiebeam::verify::FolderReport
fn folder_report_literal() -> FolderReport {
    FolderReport {
        lines: value::<u64>(),
        files: value::<u64>(),
        pruned: value::<u64>(),
        missing: value::<Vec<String>>(),
        from: value::<u64>(),
        to: value::<u64>(),
        head: value::<String>(),
        computed_from: value::<u64>(),
        computed_head: value::<String>(),
        erased: value::<u64>(),
        problem_count: value::<u64>(),
        problems: value::<Vec<FolderProblem>>(),
    }
}

fn folder_report_traits()
where
    FolderReport: Clone + Debug + Default + Eq + PartialEq + Send + Sync,
{
}

const _: fn(&Path) -> std::io::Result<FolderReport> = verify::verify_folder;
