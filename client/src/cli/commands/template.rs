//! `tiebeam template set`: creates or replaces a template from a local YAML file.

use super::config::set::render_change_diff;
use super::config::{ConfigWriteCliArgs, run_job};
use super::next_step::{self, Intent};
use super::subcommand_trait::RunnableSubcommand;
use super::template_includes::Includes;
use super::template_servers::ServersCommand;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::config_diff::render_rollout_preview;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::progress_bar::is_stderr_interactive;
use crate::cli::session::CliSession;
use serde_json::Value;
use std::path::{Path, PathBuf};
use tiebeam_proto::{ResultObject, yaml};

/// JSON pointers to the template fields whose scalars stay strings, so that `0644` or `8.10` is not
/// parsed as a number.
pub(super) const STRING_POINTERS: [&str; 4] = ["/files", "/check", "/reload", "/verify"];

/// Render the configuration into files on the nodes
///
/// `tiebeam template list`, `apply`, `release` and `remove` run the jobs template_list,
/// template_apply, template_release and template_remove.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "template", verbatim_doc_comment)]
pub struct ConfigFileTemplateCommand {
    #[command(subcommand)]
    below: ConfigFileTemplateSubcommand,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum ConfigFileTemplateSubcommand {
    /// Create or replace a template, and print the diff
    Set {
        /// YAML with the parameters of template_set; in `files`, `source: FILE` may replace `text`
        #[arg(value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        options: ConfigWriteCliArgs,
        /// Only show each node's diff or error; the exit status is 1 after an error
        #[arg(long, conflicts_with = "wait")]
        dry_run: bool,
    },
    Servers(ServersCommand),
}

pub(super) fn read_bytes(path: &Path) -> Result<Vec<u8>, CliError> {
    std::fs::read(path).map_err(|source| CliError::File {
        what: "read",
        path: path.to_owned(),
        source,
    })
}

/// Reads a template file as parameters for `template_set`. Each `source` path is resolved relative
/// to the template file, and replaced by that file's content as `text`.
pub(super) fn read_template(path: &Path) -> Result<Value, CliError> {
    let unusable =
        |why: &dyn std::fmt::Display| CliError::usage(format!("{}: {why}", path.display()));
    let text = yaml::decode(&read_bytes(path)?).map_err(|error| unusable(&error))?;
    let document = yaml::read(&text).map_err(|error| unusable(&error))?;
    let mut document = document.ok_or_else(|| unusable(&"it is empty"))?;
    document.stringify_scalars_at(&STRING_POINTERS);
    let mut params = document.to_value().map_err(|error| unusable(&error))?;
    if !params.is_object() {
        return Err(unusable(&"it must be a map with `name` and `files`"));
    }
    let locate = |source: &str| Ok(path.with_file_name(source));
    read_sources(&mut params, path.parent().unwrap_or(path), &|why| unusable(&why), locate)?;
    Ok(params)
}

/// Replaces each `source` in a template's `files` by `text`. `locate` gives the source's path.
pub(super) fn read_sources(
    params: &mut Value,
    directory: &Path,
    unusable: &dyn Fn(String) -> CliError,
    locate: impl Fn(&str) -> Result<PathBuf, CliError>,
) -> Result<(), CliError> {
    let files = params.get_mut("files").and_then(Value::as_object_mut).into_iter().flatten();
    for file in files.filter_map(|(_, file)| file.as_object_mut()) {
        let Some(source) = file.remove("source") else { continue };
        let source = source.as_str().filter(|_| !file.contains_key("text"));
        let source = source
            .ok_or_else(|| unusable("`source` is a file's name, in place of `text`".to_owned()))?;
        let read = |path: PathBuf, name: &str| {
            String::from_utf8(read_bytes(&path)?)
                .map_err(|_| unusable(format!("{name} is not UTF-8")))
        };
        let read_included = |name: &str| {
            let beside = Path::new(source).with_file_name(name);
            let is_beside = directory.join(&beside).symlink_metadata().is_ok();
            read(locate(beside.to_str().filter(|_| is_beside).unwrap_or(name))?, name)
        };
        let text =
            Includes { read: &read_included, unusable }.paste(&read(locate(source)?, source)?)?;
        file.insert("text".to_owned(), text.into());
    }
    Ok(())
}

/// Prints what the dry run's template would do on each node. The warnings have named the errors.
fn print_preview(
    session: &mut CliSession,
    result: &ResultObject,
) -> Result<CliExitStatus, CliError> {
    let plan = result.result_plan.as_ref().unwrap_or(&Value::Null);
    let Some(nodes) = plan["rollout"].as_object() else {
        return Err(CliError::usage("`--dry-run` needs this version on all nodes"));
    };
    let screen = &session.screen;
    let mut text = render_change_diff(result, screen);
    if screen.terminal {
        text.push_str(&render_rollout_preview(&plan["rollout"], screen));
    }
    for (id, node) in nodes.iter().filter(|_| !screen.terminal) {
        let word = |key| node[key].as_str().unwrap_or_default();
        text.push_str(&screen.escape_text(&format!(
            "node {id}: {}\n{}",
            word("result"),
            word("diff")
        )));
    }
    session.print_result(&if screen.json { screen.render_value(plan) } else { text })?;
    let has_failed = nodes.values().any(|node| node["result"] == "failed");
    if !has_failed {
        next_step::print(
            session,
            result,
            Intent::Preview,
            is_stderr_interactive() && !session.screen.json,
        );
    }
    Ok(if has_failed { CliExitStatus::JobFailed } else { CliExitStatus::Ok })
}

impl RunnableSubcommand for ConfigFileTemplateCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let (file, options, dry_run) = match self.below {
            ConfigFileTemplateSubcommand::Set { file, options, dry_run } => {
                (file, options, dry_run)
            }
            ConfigFileTemplateSubcommand::Servers(command) => return command.run(session),
        };
        let params = read_template(&file)?;
        let result = run_job(session, "template_set", params, &options.start_options(dry_run))?;
        if dry_run {
            return print_preview(session, &result);
        }
        session.print_result(&render_change_diff(&result, &session.screen))?;
        options.wait_for_rollouts(session, &result)
    }
}
