//! The additions to `tiebeam`.

use super::{send, value};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs::File;
use std::io::{BufRead, Seek, Write};
use std::path::{Path, PathBuf};
use tiebeam::verify::{FolderReport, SignedFolderReport};
use tiebeam::{Error, ExportPage, HistoryCounts, verify};
use tiebeam_history::bundle::{BundleHeader, BundleProblem, BundleReport};
use tiebeam_history::checkpoint_verification::SignedTo;
use tiebeam_proto::checkpoint::{Checkpoint, SignedCheckpoint};
use tiebeam_proto::error::RpcError;
use tiebeam_proto::result::ResultObject;

// tiebeam::blocking::Client
fn blocking_client_upload(
    this: &tiebeam::blocking::Client,
    from: &Path,
    to: &str,
    progress: impl Fn(u64, Option<u64>),
) -> Result<u64, Error> {
    tiebeam::blocking::Client::upload(this, from, to, progress)
}

fn blocking_client_upload_stream(
    this: &tiebeam::blocking::Client,
    from: File,
    to: &str,
    progress: impl Fn(u64, Option<u64>),
) -> Result<u64, Error> {
    tiebeam::blocking::Client::upload_stream(this, from, to, progress)
}

fn blocking_client_download(
    this: &tiebeam::blocking::Client,
    from: &str,
    to: &mut impl Write,
    progress: impl Fn(u64, Option<u64>),
) -> Result<u64, Error> {
    tiebeam::blocking::Client::download(this, from, to, progress)
}

const _: fn(&tiebeam::blocking::Client, &str) -> Result<Value, Error> =
    tiebeam::blocking::Client::config_reveal;
const _: fn(&tiebeam::blocking::Client, &str, &Value) -> Result<Value, Error> =
    tiebeam::blocking::Client::config_watch;
const _: fn(&tiebeam::blocking::Client, &Map<String, Value>) -> Result<ExportPage, Error> =
    tiebeam::blocking::Client::history_export;
const _: fn(
    &tiebeam::blocking::Client,
    &[&str],
    &Map<String, Value>,
) -> Result<HistoryCounts, Error> = tiebeam::blocking::Client::history_counts;

// tiebeam::verify::SignedFolderReport
fn signed_folder_report_fields(this: SignedFolderReport) {
    let _: FolderReport = this.folder;
    let _: Option<SignedTo> = this.signed_to;
}

fn signed_folder_report_traits()
where
    SignedFolderReport: Clone + Debug + Eq + PartialEq + Send + Sync,
{
}

const _: fn(&Path) -> std::io::Result<Vec<SignedCheckpoint>> = verify::read_checkpoints;

// tiebeam::verify::BundleHeader
const _: fn(verify::BundleHeader) -> BundleHeader = |same| same;

// tiebeam::verify::BundleProblem
const _: fn(verify::BundleProblem) -> BundleProblem = |same| same;

// tiebeam::verify::BundleReport
const _: fn(verify::BundleReport) -> BundleReport = |same| same;

fn bundle_verify_bundle(
    input: &mut (impl BufRead + Seek),
    known: &[SignedCheckpoint],
) -> std::io::Result<BundleReport> {
    verify::verify_bundle(input, known)
}

// tiebeam::verify::SignedTo
const _: fn(verify::SignedTo) -> SignedTo = |same| same;

// tiebeam::verify::Checkpoint
const _: fn(verify::Checkpoint) -> Checkpoint = |same| same;

// tiebeam::verify::SignedCheckpoint
const _: fn(verify::SignedCheckpoint) -> SignedCheckpoint = |same| same;

const _: fn(&Path, &[SignedCheckpoint]) -> std::io::Result<SignedFolderReport> =
    verify::verify_signed_folder;

// tiebeam::Client
async fn client_config_reveal(this: &tiebeam::Client, path: &str) -> Result<Value, Error> {
    send(tiebeam::Client::config_reveal(this, path)).await
}

async fn client_config_watch(
    this: &tiebeam::Client,
    path: &str,
    known: &Value,
) -> Result<Value, Error> {
    send(tiebeam::Client::config_watch(this, path, known)).await
}

async fn client_upload(
    this: &tiebeam::Client,
    from: &Path,
    to: &str,
    progress: impl Fn(u64, Option<u64>),
) -> Result<u64, Error> {
    tiebeam::Client::upload(this, from, to, progress).await
}

async fn client_upload_is_send(
    this: &tiebeam::Client,
    from: &Path,
    to: &str,
    progress: impl Fn(u64, Option<u64>) + Send + Sync,
) -> Result<u64, Error> {
    send(tiebeam::Client::upload(this, from, to, progress)).await
}

async fn client_upload_stream(
    this: &tiebeam::Client,
    from: impl Into<tokio::fs::File>,
    to: &str,
    progress: impl Fn(u64, Option<u64>),
) -> Result<u64, Error> {
    tiebeam::Client::upload_stream(this, from, to, progress).await
}

async fn client_upload_stream_is_send(
    this: &tiebeam::Client,
    from: impl Into<tokio::fs::File> + Send,
    to: &str,
    progress: impl Fn(u64, Option<u64>) + Send + Sync,
) -> Result<u64, Error> {
    send(tiebeam::Client::upload_stream(this, from, to, progress)).await
}

async fn client_download(
    this: &tiebeam::Client,
    from: &str,
    to: &mut impl Write,
    progress: impl Fn(u64, Option<u64>),
) -> Result<u64, Error> {
    tiebeam::Client::download(this, from, to, progress).await
}

async fn client_download_is_send(
    this: &tiebeam::Client,
    from: &str,
    to: &mut (impl Write + Send),
    progress: impl Fn(u64, Option<u64>) + Send,
) -> Result<u64, Error> {
    send(tiebeam::Client::download(this, from, to, progress)).await
}

async fn client_history_export(
    this: &tiebeam::Client,
    filter: &Map<String, Value>,
) -> Result<ExportPage, Error> {
    send(tiebeam::Client::history_export(this, filter)).await
}

async fn client_history_counts(
    this: &tiebeam::Client,
    keys: &[&str],
    filter: &Map<String, Value>,
) -> Result<HistoryCounts, Error> {
    send(tiebeam::Client::history_counts(this, keys, filter)).await
}

// tiebeam::Error
fn error_match(this: Error) {
    match this {
        Error::NoAddress => {}
        Error::NoUser => {}
        Error::Address { .. } => {}
        Error::File { .. } => {}
        Error::Tls { .. } => {}
        Error::Unreachable { .. } => {}
        Error::NoMaster { .. } => {}
        Error::AnswerLost { .. } => {}
        Error::Login { .. } => {}
        Error::Refused { .. } => {}
        Error::Redirect { .. } => {}
        Error::Status { .. } => {}
        Error::Answer { .. } => {}
        Error::Rpc(..) => {}
        Error::RpcUnknown { .. } => {}
        Error::Job(..) => {}
        Error::Transfer { .. } => {}
        Error::Write(..) => {}
        Error::EventGap { .. } => {}
        _ => {}
    }
}

fn error_variants() {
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
    Error::Transfer { status: value::<u16>(), text: value::<String>() };
    Error::Write(value::<std::io::Error>());
    Error::EventGap { from: value::<String>() };
}

// tiebeam::ExportPage
fn export_page_fields(this: ExportPage) {
    let _: String = this.lines;
    let _: Option<String> = this.cursor;
    let _: Vec<(u64, u64)> = this.missing;
    let _: Vec<String> = this.warnings;
    let _: BTreeMap<u32, String> = this.nodes;
}

fn export_page_traits()
where
    ExportPage: Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Sync,
{
}

// tiebeam::HistoryCounts
fn history_counts_fields(this: HistoryCounts) {
    let _: Vec<Value> = this.counts;
    let _: Vec<(u64, u64)> = this.missing;
}

fn history_counts_traits()
where
    HistoryCounts: Clone + Debug + Default + Eq + PartialEq + Send + Sync,
{
}
