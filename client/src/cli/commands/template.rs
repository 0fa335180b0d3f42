//! `tiebeam template set`: creates or replaces a template from a local YAML file.

use super::config::ConfigWriteCliArgs;
use super::config::set::render_change_diff;
use super::next_step::{self, Intent};
use super::subcommand_trait::RunnableSubcommand;
use super::template_file::read_template;
use super::template_servers::ServersCommand;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::config_diff::render_rollout_preview;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::progress_bar::is_stderr_interactive;
use crate::cli::session::CliSession;
use serde_json::Value;
use std::path::PathBuf;
use tiebeam_proto::ResultObject;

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

const DRY_RUN_HELP: &str =
    "Only show each node's diff or error; the exit status is 1 after an error";

#[derive(clap::Subcommand, Clone, Debug)]
enum ConfigFileTemplateSubcommand {
    /// Create or replace a template, and print the diff
    #[command(mut_arg("dry_run", |it| it.help(DRY_RUN_HELP)))]
    Set {
        /// YAML with the parameters of template_set; in `files`, `source: FILE` may replace `text`
        #[arg(value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        options: ConfigWriteCliArgs,
    },
    Servers(ServersCommand),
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
        let (file, options) = match self.below {
            ConfigFileTemplateSubcommand::Set { file, options } => (file, options),
            ConfigFileTemplateSubcommand::Servers(command) => return command.run(session),
        };
        let params = read_template(&file)?;
        let result = options.run(session, "template_set", &params)?;
        if options.dry_run {
            return print_preview(session, &result);
        }
        session.print_result(&render_change_diff(&result, &session.screen))?;
        options.wait_for_rollouts(session, &result)
    }
}
