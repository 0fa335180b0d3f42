//! `tiebeam config get`: prints the tree or a subtree, now or at a revision.

use super::revision::Revision;
use super::{params_without_nulls, run_job};
use crate::StartOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use tiebeam_proto::phrases::NOTHING_AT;
use tiebeam_proto::record::is_hidden_secret;

/// Print the configuration or a part of it
///
/// Secrets are shown as hashes, unless you give --reveal. Prints YAML, or JSON with -j. In a pipe,
/// a path that is one secret needs --reveal or -j.
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct ConfigGetCommand {
    /// The path to print, e.g. users/alice (default: everything)
    #[arg(value_name = "PATH", value_parser = super::parse_read_path)]
    path: Option<String>,
    /// Print it as it was at this revision (see `config log`), or at a time such as 2h
    #[arg(long, value_name = "REVISION|TIME", value_parser = Revision::parse)]
    revision: Option<Revision>,
    /// Print the secrets below `app` in plain text; this access is recorded in the history
    #[arg(long, conflicts_with = "revision")]
    reveal: bool,
    /// Wait until the value changes, and print the new one
    #[arg(long, conflicts_with = "revision")]
    wait: bool,
    /// Also take the answer of a node without a master; the value may then be old
    #[arg(long, conflicts_with_all = ["revision", "reveal", "wait"])]
    stale: bool,
}

fn print_even_if_stale(session: &mut CliSession, path: &str) -> Result<(), CliError> {
    let mut values = session.client()?.values_or_stale(&[path])?;
    if values.stale {
        session.skip_node_address_refresh();
        session.print_warnings(vec![format!(
            "the node has no master, so this value may be old: it is from revision {}",
            values.revision
        )]);
    }
    let absent = || CliError::Failed { message: format!("{NOTHING_AT}{path}"), hint: None };
    print(session, &values.paths.remove(path).and_then(|it| it.value).ok_or_else(absent)?)
}

/// A script would take the hash for the secret.
fn print(session: &mut CliSession, value: &Value) -> Result<(), CliError> {
    if is_hidden_secret(value) && !session.screen.terminal && !session.screen.json {
        let hint = "--reveal prints the secret, and -j prints its hash".to_owned();
        return Err(CliError::Failed { message: "this is a secret".to_owned(), hint: Some(hint) });
    }
    session.print_value(value)
}

impl ConfigGetCommand {
    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        if self.stale {
            print_even_if_stale(session, self.path.as_deref().unwrap_or_default())?;
            return Ok(CliExitStatus::Ok);
        }
        if self.wait || self.reveal {
            let path = self.path.as_deref().unwrap_or_default();
            let client = session.client()?;
            let mut value = Value::Null;
            if self.wait {
                let now =
                    client.exec("config_get", json!({"path": path}), &StartOptions::default())?;
                value = client.config_watch(path, &now.0.result_output.unwrap_or_default())?;
            }
            match self.reveal {
                true => session.print_value(&client.config_reveal(path)?)?,
                false => print(session, &value)?,
            }
            return Ok(CliExitStatus::Ok);
        }
        let revision =
            self.revision.map(|it| it.resolve(session, self.path.as_deref())).transpose()?;
        let params =
            params_without_nulls([("path", json!(self.path)), ("revision", json!(revision))]);
        let result = run_job(session, "config_get", params, &StartOptions::default())?;
        print(session, &result.result_output.unwrap_or_default())?;
        Ok(CliExitStatus::Ok)
    }
}
