//! `tiebeam cluster`: exports a cluster's definition, compares it with files, and applies those.

mod files;
mod unread;

use super::config::{ConfigWriteCliArgs, print_new_revision};
use super::next_step::{self, Intent};
use super::subcommand_trait::RunnableSubcommand;
use crate::StartOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::config_diff::render_config_diff;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::{OutputSettings, print_stderr};
use crate::cli::output::prompt;
use crate::cli::session::CliSession;
use files::Definition;
use serde_json::{Value, json};
use std::path::PathBuf;
use tiebeam_proto::ResultObject;
use tiebeam_proto::limits::{CALL_BYTES_MAX, REASON_BYTES_MAX};

/// Keep the cluster's definition in files
///
///   tiebeam cluster export --name prod > prod/cluster.yaml
///   tiebeam cluster diff prod/
///   tiebeam cluster apply prod/ --secrets secrets.yaml --reason 'git 4f2a'
///
/// `tiebeam cluster info` runs the job cluster_info.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "cluster", verbatim_doc_comment)]
pub struct ClusterCommand {
    #[command(subcommand)]
    below: Below,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum Below {
    /// Print the definition, without secrets
    Export {
        /// Give the definition a name, so that --prune removes exactly what has left it
        #[arg(long)]
        name: Option<String>,
        /// Export only the values at these paths; without a path, no values
        #[arg(long, value_name = "PATH", num_args = 0..)]
        paths: Option<Vec<String>>,
    },
    /// Print what an apply would change; the exit status is 7 if there is a difference
    Diff {
        #[command(flatten)]
        sources: Sources,
        /// Exit with 1 if the rollout of a template would fail
        #[arg(long)]
        check_templates: bool,
    },
    /// Show the changes, ask, and make them in one revision
    Apply {
        #[command(flatten)]
        sources: Sources,
        #[command(flatten)]
        options: ConfigWriteCliArgs,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        /// Apply the plan that --dry-run has made of the same files, without a question
        #[arg(long, value_name = "ID", conflicts_with = "dry_run")]
        plan: Option<String>,
    },
}

#[derive(clap::Args, Clone, Debug)]
struct Sources {
    /// YAML or JSON files, or directories with *.yaml and *.yml; `-` is standard input
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    /// A YAML map with the secret for each `{$secret: NAME}`; `-` is standard input
    #[arg(long, value_name = "FILE")]
    secrets: Option<PathBuf>,
    /// Also remove what has left the definition. Without a `name`, that is each unlisted entry of
    /// the listed sections, except values
    #[arg(long)]
    prune: bool,
}

/// A definition's files, and the parameters of a job for them.
struct Call {
    definition: Definition,
    params: Value,
}

impl Call {
    fn read(sources: &Sources, session: &mut CliSession) -> Result<Call, CliError> {
        let mut definition = Definition::read(sources, session)?;
        let mut params = json!({"definition": definition.content.take(), "prune": sources.prune});
        if let Some(file) = &sources.secrets {
            params["secrets"] = files::read_secrets(file)?;
        }
        let bytes = params.to_string().len();
        if bytes > CALL_BYTES_MAX - REASON_BYTES_MAX {
            return Err(CliError::usage_with_hint(
                format!(
                    "the definition has {bytes} bytes, and a call may have {} MiB",
                    CALL_BYTES_MAX >> 20
                ),
                "a definition is one revision, so split it into several, each with a `name`",
            ));
        }
        Ok(Call { definition, params })
    }

    fn run(
        &self,
        session: &mut CliSession,
        job: &str,
        options: &StartOptions,
    ) -> Result<ResultObject, CliError> {
        let result =
            super::exec::run_checked(&session.client()?, job, self.params.clone(), options);
        // A warning may explain the failure, such as of an entry that stays and needs a pruned one.
        if let Err(crate::Error::Job(failed)) = &result {
            session.print_warnings(failed.result_warnings.clone());
        }
        let mut result = result.map_err(|error| self.definition.locate_error(error))?;
        result.result_warnings.iter_mut().for_each(|it| self.definition.locate(it));
        Ok(result)
    }
}

/// A new or removed section gets one line for each entry, so that a reviewer can read it.
fn render_changes(changes: &Value, screen: &OutputSettings) -> String {
    if screen.json {
        return screen.render_value(changes);
    }
    let split = |change: &Value| {
        let key = if change["op"] == "add" { "value" } else { "old" };
        let section = change["path"].as_str().filter(|path| !path.contains('/'));
        let Some((section, entries)) = section.zip(change[key].as_object()) else {
            return vec![change.clone()];
        };
        let line = |(name, fields): (&String, _)| {
            let path = format!("{section}/{name}");
            json!({"op": change["op"], "path": path, key: fields})
        };
        entries.iter().map(line).collect()
    };
    render_config_diff(&changes.as_array().into_iter().flatten().flat_map(split).collect(), screen)
}

fn is_empty(changes: &Value) -> bool {
    changes.as_array().is_none_or(Vec::is_empty)
}

/// Leaves out the cluster's notes on what a named definition has applied.
fn without_ownership(changes: &Value) -> Value {
    let is_note = |change: &&Value| {
        change["path"].as_str().and_then(|it| it.split('/').next()) == Some("definitions")
    };
    changes.as_array().into_iter().flatten().filter(|it| !is_note(it)).cloned().collect()
}

fn export(session: &mut CliSession, params: Value) -> Result<CliExitStatus, CliError> {
    let result = session.client()?.run("cluster_export", params, &StartOptions::default())?;
    session.print_warnings(result.result_warnings);
    let definition = result.result_output.unwrap_or_default();
    match session.screen.json {
        true => session.print_value(&definition)?,
        false => session.print(&tiebeam_proto::jobfile::yaml(&definition))?,
    }
    Ok(CliExitStatus::Ok)
}

fn diff(
    session: &mut CliSession,
    call: &Call,
    checks_templates: bool,
) -> Result<CliExitStatus, CliError> {
    let result = call.run(session, "cluster_diff", &StartOptions::default())?;
    let output = result.result_output.unwrap_or_default();
    let changes = &output["changes"];
    session.print_warnings(result.result_warnings);
    session.print_result(&render_changes(changes, &session.screen))?;
    if checks_templates && !is_empty(&output["failing_templates"]) {
        return Ok(CliExitStatus::JobFailed);
    }
    Ok(if is_empty(changes) { CliExitStatus::Ok } else { CliExitStatus::Differs })
}

fn apply(
    session: &mut CliSession,
    call: &Call,
    options: &ConfigWriteCliArgs,
    yes: bool,
) -> Result<CliExitStatus, CliError> {
    let planned = call.run(session, "cluster_apply", &options.start_options(true))?;
    let all = &planned.result_plan.as_ref().unwrap_or(&Value::Null)["diff"];
    let changes = &without_ownership(all);
    session.print_warnings(planned.result_warnings.clone());
    if is_empty(changes) && !is_empty(all) {
        session.print_note_to_stderr(
            "no entry changes; the cluster only notes which ones the definition has",
        );
    }
    if options.dry_run || is_empty(all) {
        session.print_result(&render_changes(changes, &session.screen))?;
        if is_empty(all) {
            session.print_note_to_stderr("nothing to change");
        } else if next_step::note_approval(session, &planned.result_jobid, Intent::Preview)
            || !session.screen.json
        {
            let id = &planned.result_jobid;
            session
                .print_note_to_stderr(&format!("to apply this, replace --dry-run by --plan {id}"));
        }
        return options.wait_for_rollouts(session, &planned);
    }
    if !yes {
        print_stderr(&render_changes(changes, &OutputSettings::for_stderr(false)));
        if !prompt::ask_confirmation("Apply this?")? {
            return Ok(CliExitStatus::JobFailed);
        }
    }
    match next_step::reuse_and_wait(session, &planned.result_jobid, options.wait_for_approval)? {
        Some(result_jobid) => {
            apply_plan(session, call, options, &ResultObject { result_jobid, ..planned }, yes)
        }
        None => Ok(CliExitStatus::Unfinished),
    }
}

fn apply_plan(
    session: &mut CliSession,
    call: &Call,
    options: &ConfigWriteCliArgs,
    planned: &ResultObject,
    prints_changes: bool,
) -> Result<CliExitStatus, CliError> {
    let plan = Some(planned.result_jobid.clone());
    let start = StartOptions { plan, ..options.start_options(false) };
    let mut result = next_step::run_or_ask(session, (&start, None), |session, start| {
        call.run(session, "cluster_apply", start)
    })?;
    result.result_warnings.retain(|warning| !planned.result_warnings.contains(warning));
    let notes = super::result_printer::render_warnings_and_error;
    print_stderr(&notes(&result, &OutputSettings::for_stderr(false)));
    if prints_changes {
        let changes = &result.result_output.as_ref().unwrap_or(&Value::Null)["changes"];
        session.print_result(&render_changes(changes, &session.screen))?;
    }
    match result.result_revision {
        Some(_) => print_new_revision(session, &result),
        None => session.print_note_to_stderr("only permits have changed"),
    }
    options.wait_for_rollouts(session, &result)
}

impl RunnableSubcommand for ClusterCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        match self.below {
            Below::Export { name, paths } => {
                let given = [("name", json!(name)), ("paths", json!(paths))];
                export(session, given.into_iter().filter(|(_, it)| !it.is_null()).collect())
            }
            Below::Diff { sources, check_templates } => {
                let call = Call::read(&sources, session)?;
                diff(session, &call, check_templates)
            }
            Below::Apply { sources, mut options, plan: Some(id), .. } => {
                let call = Call::read(&sources, session)?;
                let client = session.client()?;
                let reason = client.info(&id)?["reason"].as_str().map(str::to_owned);
                options.reason = options.reason.or(reason);
                let planned = client.result(&id)?;
                match next_step::wait_for_approval(session, &id, options.wait_for_approval)? {
                    Some(_) => apply_plan(session, &call, &options, &planned, true),
                    None => Ok(CliExitStatus::Unfinished),
                }
            }
            Below::Apply { sources, options, yes, plan: None } => {
                let call = Call::read(&sources, session)?;
                apply(session, &call, &options, yes)
            }
        }
    }
}
