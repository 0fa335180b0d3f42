//! The command line of `check`, `export`, `recover`, `backup` and `restore`, which need no daemon.
//!
//! This module defines only their arguments and output. `main` calls it.

use crate::local::hardening;
use crate::local::settings::NodeSettings;
use crate::program::backup::{self, ClusterBackupOptions};
use crate::program::data_dir_check;
use crate::program::new_node_args::NodeSetupCliArgs;
use crate::program::recover::skip_entry::{self, SkipRaftEntryOptions, SkipRaftEntryOutcome};
use crate::program::recover::{self, RecoverOnlyVoterOptions};
use crate::program::restore::{self, ClusterRestoreOptions};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tiebeam_proto::report;
use tiebeam_proto::time::Time;

/// Verify log, snapshots, history and chain of a stopped node
#[derive(clap::Args)]
pub struct DataDirCheckArguments {
    /// The data directory
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Print the state hash, root hash and chain head instead; these are equal on all nodes at the
    /// same log index
    #[arg(long)]
    digest: bool,
    /// The log index (default: the newest that this node can prove to be committed)
    #[arg(long, value_name = "INDEX", requires = "digest")]
    at: Option<u64>,
}

/// Print the history of a stopped node as a support bundle
#[derive(clap::Args)]
pub struct HistoryExportArguments {
    /// The data directory
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Leave out what commands printed; parameters and values stay
    #[arg(long)]
    no_output: bool,
}

/// Recover a cluster that cannot recover by itself; the node must be stopped
#[derive(clap::Args)]
pub struct RecoverArguments {
    /// The data directory
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The quorum is permanently lost: make this node the only node
    #[arg(long, required_unless_present = "skip_entry", conflicts_with = "skip_entry")]
    only_voter: bool,
    /// Skip this log entry, which no node can apply; run this on every node
    #[arg(long, value_name = "INDEX")]
    skip_entry: Option<u64>,
    /// Confirm the recovery by giving the cluster's name (default: ask on the terminal)
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// Create a new CA, because this node does not have the old CA's key
    #[arg(long, requires = "only_voter")]
    new_ca: bool,
}

/// Back up the state and history of a running or stopped node to one file
#[derive(clap::Args)]
pub struct NodeBackupArgs {
    /// The data directory
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The backup file to create
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// File whose first line is a passphrase; includes the keys, encrypted with it
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// Accept a backup without the keys, from which no secret can be restored
    #[arg(long, conflicts_with = "passphrase_file")]
    without_secrets: bool,
    /// Include the files of all buckets; with false, only their list and the plug-ins
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, default_value_t = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    files: bool,
}

/// Create a new one-node cluster from a backup; other nodes join it afterwards
#[derive(clap::Args)]
pub struct ClusterRestoreArgs {
    /// The backup
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    #[command(flatten)]
    node: NodeSetupCliArgs,
    /// File whose first line is the backup's passphrase
    #[arg(long, value_name = "FILE", conflicts_with = "without_secrets")]
    passphrase_file: Option<PathBuf>,
    /// Restore without the cluster's keys: removes encrypted secrets and creates a new CA
    #[arg(long)]
    without_secrets: bool,
}

type Error = Box<dyn std::error::Error>;

/// Converts a result to exit status 0 or 1, and prints an error to standard error.
fn report_error_as_exit_code(result: Result<(), Error>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("tiebeamd: {}", report::chain(&*error));
            ExitCode::FAILURE
        }
    }
}

/// Makes a path independent of the working directory.
fn absolute_path(path: &Path) -> Result<PathBuf, Error> {
    Ok(std::path::absolute(path)?)
}

/// Runs `tiebeamd export` and returns its exit status.
pub fn export_main(args: &HistoryExportArguments) -> ExitCode {
    let out = std::io::BufWriter::new(std::io::stdout().lock());
    let exported = super::support_bundle_export::export_bundle(&args.data, !args.no_output, out);
    report_error_as_exit_code(exported.map_err(Error::from))
}

/// Runs `tiebeamd check` and returns its exit status.
pub fn check_main(args: &DataDirCheckArguments) -> ExitCode {
    if args.digest {
        return report_error_as_exit_code(
            data_dir_check::print_state_hashes(&args.data, args.at).map_err(Error::from),
        );
    }
    match data_dir_check::check_data_dir(&args.data) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => report_error_as_exit_code(Err(error.into())),
    }
}

pub fn check_settings_main(file: &Path) -> ExitCode {
    let checked = NodeSettings::check_file(file);
    if let Ok(Some(doubt)) = &checked {
        eprintln!("warning: with the default data directory, {doubt}");
    }
    report_error_as_exit_code(checked.map(drop).map_err(Error::from))
}

/// Runs `tiebeamd recover` and returns its exit status.
pub fn recover_main(args: RecoverArguments) -> ExitCode {
    report_error_as_exit_code(match args.skip_entry {
        Some(index) => recover_by_skipping_entry(&args, index),
        None => recover_as_only_voter(&args),
    })
}

fn recover_as_only_voter(args: &RecoverArguments) -> Result<(), Error> {
    hardening::harden_process()?;
    let data = absolute_path(&args.data)?;
    let options =
        RecoverOnlyVoterOptions { data, cluster: args.cluster.clone(), new_ca: args.new_ca };
    let outcome = recover::become_only_voter(&options)?;
    let identity = &outcome.identity;
    let state = &outcome.state;
    println!(
        "node {} is the only member of cluster {}, incarnation {}",
        identity.node_id, state.cluster.name, state.cluster.incarnation
    );
    println!(
        "applied {}; ids and revisions go on at {}; job {}.{} says what was done",
        state.applied, state.revision, identity.node_id, state.last_job
    );
    super::recovery_report::print(&outcome.before, state);
    println!("next: tiebeamd run --data {}", options.data.display());
    Ok(())
}

fn recover_by_skipping_entry(args: &RecoverArguments, index: u64) -> Result<(), Error> {
    hardening::harden_process()?;
    let data = absolute_path(&args.data)?;
    let options = SkipRaftEntryOptions { data, index, cluster: args.cluster.clone() };
    match skip_entry::skip_entry(&options)? {
        SkipRaftEntryOutcome::Replaced { digest, old_log: kept } => {
            println!("entry {index} is passed over; it was sha256:{digest}");
            println!("the log as it was: {}", options.data.join(kept).display());
            println!("do the same on every other node, with the same digest, then start them");
        }
        SkipRaftEntryOutcome::AlreadyReplaced { digest } => {
            println!("entry {index} was passed over before; it was sha256:{digest}");
        }
    }
    Ok(())
}

/// Runs `tiebeamd backup` and returns its exit status.
pub fn backup_main(args: NodeBackupArgs) -> ExitCode {
    report_error_as_exit_code(run_backup(args))
}

fn run_backup(args: NodeBackupArgs) -> Result<(), Error> {
    hardening::harden_process()?;
    let NodeBackupArgs { data, to, passphrase_file, without_secrets, files } = args;
    let options = ClusterBackupOptions {
        data: absolute_path(&data)?,
        to,
        passphrase_file,
        with_files: files,
    };
    let created = backup::create_backup(&options)?;
    let manifest = &created.manifest;
    let mut gaps = Vec::new();
    if !manifest.keys && !without_secrets {
        gaps.push("the secrets: give --passphrase-file, or --without-secrets".to_owned());
    }
    if files && !created.missing_files.is_empty() {
        gaps.push(format!(
            "{:.1000}, of which this node has no intact copy: back up another node, upload or \
             delete each, or give --files=false",
            created.missing_files.join(", ")
        ));
    }
    if gaps.is_empty()
        && let Err(error) = crate::local::last_backup::write(&options.data, manifest.made)
    {
        let why = tiebeam_proto::report::chain(&error);
        eprintln!(
            "warning: the backup is complete, but status and metrics will not show it: {why}"
        );
    }
    println!("cluster {} as of index {}, {}", manifest.cluster, manifest.index, manifest.made);
    println!(
        "revision {} {}, {} records {}",
        manifest.revision, manifest.root, manifest.chain_index, manifest.chain_head
    );
    println!("{}: {} bytes, {}", options.to.display(), created.bytes, created.digest);
    match manifest.keys {
        true => println!("the keys are in it, under the passphrase: keep that elsewhere"),
        false => println!("no key is in it: restore it with --without-secrets only"),
    }
    if created.files_left_out > 0 {
        println!("files of buckets that are left out: {}", created.files_left_out);
    }
    if created.left_out > 0 {
        println!(
            "left out: the last {} of this node's log, not known to be committed",
            if created.left_out == 1 {
                "entry".to_owned()
            } else {
                format!("{} entries", created.left_out)
            }
        );
    }
    println!("{}", describe_age(created.newest, manifest.made));
    if manifest.keys && crate::local::keys::ca_files::keys(&options.data)?.is_empty() {
        eprintln!("warning: only voters have the CA's key, so a restore of this makes a new CA");
    }
    if let Some(doubt) = created.doubt {
        eprintln!(
            "warning: {doubt}, so the backup lacks any change after {}. Make the next one on a \
             node that `tiebeam status` shows as online",
            created.newest
        );
    }
    if !gaps.is_empty() {
        let gaps = gaps.join(". It also lacks ");
        return Err(format!("{} is written, but it lacks {gaps}", options.to.display()).into());
    }
    Ok(())
}

fn describe_age(newest: Time, made: Time) -> String {
    let age = jiff::SignedDuration::from_secs(made.0.saturating_sub(newest.0).max(0) / 1_000_000);
    format!("the newest record is of {newest}, {age:#} before the backup")
}

/// Runs `tiebeamd restore` and returns its exit status.
pub fn restore_main(args: ClusterRestoreArgs) -> ExitCode {
    report_error_as_exit_code(run_restore(args))
}

fn run_restore(args: ClusterRestoreArgs) -> Result<(), Error> {
    hardening::harden_process()?;
    let NodeSetupCliArgs { data, node_id, name, listen, advertise } = args.node;
    let options = ClusterRestoreOptions {
        from: args.from,
        data: absolute_path(&data)?,
        node_id,
        name,
        listen,
        advertise,
        passphrase_file: args.passphrase_file,
        without_secrets: args.without_secrets,
    };
    let restored = restore::restore_from_backup(&options)?;
    let manifest = &restored.manifest;
    let state = &restored.state;
    println!(
        "cluster {}, incarnation {}, restored from the backup of {} ({})",
        state.cluster.name, state.cluster.incarnation, manifest.made, restored.digest
    );
    println!(
        "{} records, the chain is unbroken; ids and revisions go on at {}; job {}.{} says it",
        state.chain.index, state.revision, options.node_id, state.last_job
    );
    if let count @ 1.. = state.api_tokens.len() {
        println!("API tokens: {count}. One that was revoked since the backup works again");
    }
    if let count @ 1.. = state.credentials.values().filter(|it| it.factor.is_some()).count() {
        println!(
            "second factors: {count}. They are the backup's, and unreadable without its secrets"
        );
    }
    let store = tiebeamd_store::file_store::ContentAddressedFileStore::new(&options.data);
    let lacking =
        state.files.values().filter(|it| store.file_size(&it.sha256.to_string()).is_none());
    if let count @ 1.. = lacking.count() {
        println!("files of buckets that the backup only lists: {count}; upload or delete them");
        println!("  unless a node still has their copies: `problems` counts those that are lost");
    }
    super::recovery_report::print(&restored.before, state);
    println!("{}", describe_age(restored.before.wall, manifest.made));
    let signer = crate::local::keys::ca_files::signer(&options.data, &state.ca)?;
    let advice = if restored.new_ca { "" } else { "; repeat any rotation since the backup" };
    println!("the CA's fingerprint is {}{advice}", signer.fingerprint);
    let which =
        if restored.new_ca { "new CA certificate, for all clients" } else { "CA certificate" };
    println!("{which}: {}", restored.ca_file.display());
    println!("next: tiebeamd run --data {}", options.data.display());
    Ok(())
}
