//! `tiebeam plugin`: creates, checks, tries and installs plug-ins.

mod read_and_pack;
mod scaffold;
mod trial_run;

use super::next_step::{self, Intent};
use super::result_printer;
use super::subcommand_trait::RunnableSubcommand;
use crate::StartOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::progress_bar::is_stderr_interactive;
use crate::cli::output::sizes_and_transfer_bar::TransferProgressBar;
use crate::cli::session::CliSession;
use read_and_pack::{PackedPlugin, PluginFolder};
use serde_json::json;
use std::path::{Path, PathBuf};

/// Turn your own scripts into jobs
///
/// A plug-in is a directory with plugin.yaml. `tiebeam plugin list`, `info` and `remove` run the
/// jobs plugin_list, plugin_info and plugin_remove.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "plugin", verbatim_doc_comment)]
pub struct PluginCommand {
    #[command(subcommand)]
    below: PluginSubcommand,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum PluginSubcommand {
    /// Create the directory NAME with the job NAME_hello
    New {
        /// Lower-case letters and digits
        name: String,
        /// The language of the job's program
        #[arg(long, value_enum, default_value = "sh")]
        language: scaffold::PluginScaffoldLanguage,
    },
    /// Check a plug-in's directory, without a cluster
    Check {
        /// The plug-in's directory
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
    /// Run a job of a plug-in in a temporary cluster on this machine
    Run {
        /// The plug-in's directory
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        /// The job
        job: String,
        /// Parameters and options, as for `tiebeam exec`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        params: Vec<String>,
    },
    /// Check a plug-in, upload it, and install it in place of any other version
    Add {
        /// The plug-in's directory
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        /// The reason, which is kept in the record
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// Upload it, but only show what would change
        #[arg(long)]
        dry_run: bool,
        /// Ask for an approval, and wait for it; the exit status is 1 after a no, and 5 after TIME
        #[arg(long, value_name = "TIME", conflicts_with = "dry_run")]
        #[arg(value_parser = crate::cli::args::time_parsing::parse_seconds)]
        wait_for_approval: Option<std::time::Duration>,
    },
}

impl RunnableSubcommand for PluginCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        match self.below {
            PluginSubcommand::New { name, language } => {
                scaffold::create(&name, language)?;
                let next = format!("created {name}; try: tiebeam plugin run {name} {name}_hello");
                session.print_value(&json!(next))?;
            }
            PluginSubcommand::Check { folder } => {
                let manifest = PluginFolder::read(&folder)?.manifest;
                session.print_warnings(manifest.warnings());
                let jobs = Vec::from_iter(manifest.jobs.keys());
                let found =
                    json!({"name": manifest.name, "version": manifest.version, "jobs": jobs});
                session.print_value(&found)?;
            }
            PluginSubcommand::Run { folder, job, params } => {
                return trial_run::run(&folder, &job, &params, session.screen.json);
            }
            PluginSubcommand::Add { folder, reason, dry_run, wait_for_approval } => {
                return add(
                    session,
                    &folder,
                    &StartOptions { reason, dry_run, ..StartOptions::default() },
                    wait_for_approval,
                );
            }
        }
        Ok(CliExitStatus::Ok)
    }
}

/// Copies an archive with other content to a name with its hash, and returns that name.
fn keep_replaced_archive(
    client: &crate::blocking::Client,
    file: &str,
    new: &PackedPlugin,
) -> Result<Option<String>, CliError> {
    let path = format!("plugins/{file}");
    let listed = client.run("file_list", json!({"path": path}), &StartOptions::volatile())?;
    let first = &listed.result_output.unwrap_or_default()[0];
    let Some(hash) =
        first["sha256"].as_str().filter(|it| first["path"] == path && *it != new.sha256)
    else {
        return Ok(None);
    };
    let mut content = Vec::new();
    client.download(&path, &mut content, |_, _| {})?;
    let kept = format!("{}-{hash:.12}.tar", file.trim_end_matches(".tar"));
    client.upload(&PackedPlugin::new(&content)?.path(), &format!("plugins/{kept}"), |_, _| {})?;
    Ok(Some(kept))
}

fn add(
    session: &mut CliSession,
    folder: &Path,
    options: &StartOptions,
    wait: Option<std::time::Duration>,
) -> Result<CliExitStatus, CliError> {
    let plugin = PluginFolder::read(folder)?;
    let client = session.client()?;
    let archive = plugin.pack()?;
    // A dry run uploads the archive too, and must not replace the one of this version.
    let suffix = if options.dry_run { "-planned" } else { "" };
    let file = format!("{}-{}{suffix}.tar", plugin.manifest.name, plugin.manifest.version);
    if !options.dry_run
        && let Some(kept) = keep_replaced_archive(&client, &file, &archive)?
    {
        let way_back = format!("tiebeam plugin_add --file {kept}");
        session.print_note_to_stderr(&format!("this replaces {file}; to go back: {way_back}"));
    }
    let bar = TransferProgressBar::new("copying to the other nodes");
    client.upload(&archive.path(), &format!("plugins/{file}"), |done, total| {
        bar.update(done, total)
    })?;
    drop(bar);
    let result = next_step::run_or_ask(session, (options, wait), |_, start| {
        Ok(client.exec("plugin_add", json!({"file": file}), start)?.0)
    })?;
    let status = result_printer::print_job_result(&result, session)?;
    next_step::print(
        session,
        &result,
        Intent::Preview,
        is_stderr_interactive() && !session.screen.json,
    );
    Ok(status)
}
