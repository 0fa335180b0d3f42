//! `tiebeam bucket`: uploads, downloads, lists and deletes the files of buckets.

use super::subcommand_trait::RunnableSubcommand;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::list_formats::CliOutputFormat;
use crate::cli::output::output_settings::{OutputSettings, TextColour};
use crate::cli::output::sizes_and_transfer_bar::{TransferProgressBar, format_bytes};
use crate::cli::session::CliSession;
use crate::{Destination, StartOptions};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

/// Upload, download, list and delete the files that every node keeps
///
/// Name a file in the cluster as BUCKET/PATH. `tiebeam exec bucket_add` creates a bucket.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "bucket", verbatim_doc_comment)]
pub struct BucketCommand {
    #[command(subcommand)]
    below: FileBucketSubcommand,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum FileBucketSubcommand {
    /// Upload a file, and wait until every reachable node with enough disk space has a copy
    Put {
        /// The local file, or - for standard input
        #[arg(value_name = "FILE")]
        from: PathBuf,
        /// The destination; the local file's name is appended to a bare bucket or a path ending in
        /// /
        #[arg(value_name = "BUCKET/PATH")]
        to: String,
        /// The reason, which is kept in the record
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// Download a file, and verify its SHA-256
    Get {
        /// The file in the cluster
        #[arg(value_name = "BUCKET/PATH")]
        from: String,
        /// The local file or directory, or - for standard output
        #[arg(value_name = "FILE", default_value = ".")]
        to: PathBuf,
    },
    /// List the buckets, or the files whose paths begin with a prefix
    Ls {
        /// The bucket whose files to list
        #[arg(value_name = "BUCKET[/PREFIX]")]
        prefix: Option<String>,
    },
    /// Delete files on every node
    Rm {
        /// The files in the cluster
        #[arg(value_name = "BUCKET/PATH", required = true)]
        paths: Vec<String>,
        /// The reason, which is kept in the record
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
}

impl RunnableSubcommand for BucketCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        match self.below {
            FileBucketSubcommand::Put { from, to, reason } => {
                put(session, &from, &to, reason.as_deref())?
            }
            FileBucketSubcommand::Get { from, to } => get(session, &from, &to)?,
            FileBucketSubcommand::Ls { prefix: None } => list_buckets(session)?,
            FileBucketSubcommand::Ls { prefix: Some(prefix) } => list_files(session, &prefix)?,
            FileBucketSubcommand::Rm { paths, reason } => return delete(session, &paths, reason),
        }
        Ok(CliExitStatus::Ok)
    }
}

fn print_transferred_size(session: &CliSession, path: &str, bytes: u64) -> Result<(), CliError> {
    match session.screen.json {
        true => session.print_value(&json!({"path": path, "bytes": bytes})),
        false => session.print_value(&json!(format!("{path}: {}", format_bytes(bytes)))),
    }
}

fn put(
    session: &mut CliSession,
    from: &Path,
    to: &str,
    reason: Option<&str>,
) -> Result<(), CliError> {
    let is_stdin = from == Path::new("-");
    let path = match from.file_name().and_then(|name| name.to_str()).filter(|_| !is_stdin) {
        _ if to.contains('/') && !to.ends_with('/') => to.to_owned(),
        Some(name) => format!("{}/{name}", to.trim_end_matches('/')),
        None => return Err(CliError::usage_with_hint("the file has no name", "give BUCKET/PATH")),
    };
    let to = Destination { path: &path, reason };
    let bar = TransferProgressBar::new("copying to the other nodes");
    let progress = |done, total| bar.update(done, total);
    let bytes = if is_stdin {
        let unreadable = |source| CliError::File { what: "read", path: from.to_owned(), source };
        let stdin = std::io::stdin().as_fd().try_clone_to_owned().map_err(unreadable)?;
        session.client()?.upload_stream(stdin.into(), to, progress)?
    } else {
        session.client()?.upload(from, to, progress)?
    };
    drop(bar);
    print_transferred_size(session, &path, bytes)
}

fn get(session: &mut CliSession, from: &str, to: &Path) -> Result<(), CliError> {
    let client = session.client()?;
    let download = |mut out: &mut dyn std::io::Write| {
        let bar = TransferProgressBar::new("");
        client.download(from, &mut out, |done, total| bar.update(done, total))
    };
    if to == Path::new("-") {
        return Ok(client.download(from, &mut std::io::stdout().lock(), |_, _| {}).map(drop)?);
    }
    let name = from.rsplit('/').next().unwrap_or_default();
    let target = if to.is_dir() { to.join(name) } else { to.to_owned() };
    let failed = |source| CliError::File { what: "write", path: target.clone(), source };
    // If the target is a device or a pipe, write to it directly. Downloading to a temporary file
    // and renaming that file would replace the device or pipe with a regular file.
    if target.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir()) {
        return Ok(download(&mut File::create(&target).map_err(failed)?).map(drop)?);
    }
    // Download to a temporary file and rename it, so that only a complete and verified file
    // replaces the target.
    let real = target.canonicalize().unwrap_or_else(|_| target.clone());
    let partial = real.with_file_name(format!(".tiebeam-{}.part", std::process::id()));
    let mut file = File::create_new(&partial).map_err(failed)?;
    let mode = real.metadata().map_or(Ok(()), |old| file.set_permissions(old.permissions()));
    let written = mode.map_err(failed).and_then(|()| Ok(download(&mut file)?));
    let renamed =
        written.and_then(|bytes| fs::rename(&partial, &real).map_err(failed).and(Ok(bytes)));
    let bytes = renamed.inspect_err(|_| drop(fs::remove_file(&partial)))?;
    print_transferred_size(session, &target.to_string_lossy(), bytes)
}

fn run_read_only_job(
    session: &mut CliSession,
    job: &str,
    params: Value,
) -> Result<Value, CliError> {
    let result = session.client()?.run(job, params, &StartOptions::volatile())?;
    Ok(result.result_output.unwrap_or_default())
}

fn render_list(
    screen: &OutputSettings,
    rows: Vec<Value>,
    header: &[&str],
    cells: impl Fn(&Value) -> Vec<String>,
) -> String {
    if screen.json || screen.format.is_some_and(|format| format != CliOutputFormat::Table) {
        return screen.render_value(&Value::Array(rows));
    }
    let plain = |row| Vec::from_iter(cells(row).into_iter().map(|cell| (cell, TextColour::Plain)));
    screen.render_table(header, &Vec::from_iter(rows.iter().map(plain)))
}

fn string_or_empty(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn list_buckets(session: &mut CliSession) -> Result<(), CliError> {
    let info = run_read_only_job(session, "bucketfs_info", json!({}))?;
    let buckets = info["buckets"].as_object().into_iter().flat_map(|all| all.values().cloned());
    let cells = |bucket: &Value| {
        let access = if bucket["public"] == true { "public" } else { "private" };
        vec![string_or_empty(&bucket["name"]), access.to_owned()]
    };
    session.print(&render_list(&session.screen, buckets.collect(), &["bucket", "access"], cells))
}

fn list_files(session: &mut CliSession, prefix: &str) -> Result<(), CliError> {
    let mut files: Vec<Value> = Vec::new();
    loop {
        let after = files.last().map(|file| &file["path"]);
        match run_read_only_job(session, "file_list", json!({"path": prefix, "after": after}))? {
            Value::Array(page) if !page.is_empty() => files.extend(page),
            _ => break,
        }
    }
    session.print(&render_file_table(files, &session.screen))
}

/// Renders the rows of `file_list`.
pub fn render_file_table(files: Vec<Value>, screen: &OutputSettings) -> String {
    let is_terminal = screen.terminal;
    let cells = |file: &Value| {
        let bytes = file["bytes"].as_u64().unwrap_or(0);
        let size = if is_terminal { format_bytes(bytes) } else { bytes.to_string() };
        vec![string_or_empty(&file["path"]), size, string_or_empty(&file["job"])]
    };
    render_list(screen, files, &["path", "size", "job"], cells)
}

/// Deletes the files. Like `rm`, it continues after a path that does not exist, and then returns
/// exit status 1.
fn delete(
    session: &mut CliSession,
    paths: &[String],
    reason: Option<String>,
) -> Result<CliExitStatus, CliError> {
    let options = StartOptions { reason, ..StartOptions::default() };
    let mut status = CliExitStatus::Ok;
    for path in paths {
        let result = session.client()?.run("file_delete", json!({"path": path}), &options)?;
        if result.result_output.is_some_and(|output| output["deleted"] == false) {
            status = CliExitStatus::JobFailed;
        }
        session.print_warnings(result.result_warnings);
    }
    Ok(status)
}
