//! `tiebeam config get`: prints the tree or a subtree, now or at a revision.

use super::revision::Revision;
use super::{layers, params_without_nulls, run_job};
use crate::StartOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::TextColour;
use crate::cli::session::CliSession;
use crate::values::{ByPath, Reading};
use serde_json::{Value, json};
use tiebeam_proto::layers::ValueOrigin;
use tiebeam_proto::record::is_hidden_secret;
use tiebeam_proto::timeline::rows;

/// Print the configuration or a part of it
///
/// Secrets are shown as hashes, unless you give --reveal. Prints YAML, or JSON with -j. In a pipe,
/// a path that is one secret needs --reveal or -j. Several paths are read at one revision and
/// merged: a later one wins, maps merge, and null removes a key.
///
///   tiebeam config get app/chat/base app/chat/prod --origin
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct ConfigGetCommand {
    /// The path to print, e.g. users/alice (default: everything)
    #[arg(value_name = "PATH", value_parser = super::parse_read_path)]
    paths: Vec<String>,
    /// List each value with the path that it comes from
    #[arg(long, requires = "paths")]
    origin: bool,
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

fn read_even_if_stale(session: &mut CliSession, paths: &[String]) -> Result<Reading, CliError> {
    let values = session.client()?.values_or_stale(&layers::as_strs(paths))?;
    if values.stale {
        session.skip_node_address_refresh();
        session.print_warnings(vec![format!(
            "the node has no master, so this value may be old: it is from revision {}",
            values.revision
        )]);
    }
    Ok(values.to_reading())
}

fn read_at(
    session: &mut CliSession,
    paths: &[String],
    when: Revision,
) -> Result<Reading, CliError> {
    let mut revision = 0;
    for path in paths {
        revision = revision.max(when.resolve(session, Some(path))?);
    }
    let mut masked = ByPath::new();
    for path in paths {
        let params = json!({"path": path, "revision": revision});
        let found = run_job(session, "config_get", params, &StartOptions::volatile())?;
        masked.insert(path.clone(), Some(found.result_output.unwrap_or_default()));
    }
    Ok(Reading { plain: masked.clone(), masked, origin: None, is_cached: false })
}

fn print_origins(
    session: &CliSession,
    reading: &Reading,
    paths: &[String],
) -> Result<(), CliError> {
    let rows = reading.merged(paths).map(|it| it.origins(paths)).unwrap_or_default();
    let screen = &session.screen;
    if screen.json || screen.format.is_some() {
        return session.print_value(&json!(rows));
    }
    let cells = |ValueOrigin { key, value, from }| {
        Vec::from([key, rows::shown(&value), from.to_owned()].map(|text| (text, TextColour::Plain)))
    };
    let cells = Vec::from_iter(rows.into_iter().map(cells));
    session.print_result(&screen.render_table(&["KEY", "VALUE", "FROM"], &cells))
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
    fn print_merged(&self, session: &mut CliSession, paths: &[String]) -> Result<(), CliError> {
        if self.wait {
            let client = session.client()?;
            client.next_values(&client.values(&layers::as_strs(paths))?)?;
        }
        let reading = match self.revision {
            Some(when) => read_at(session, paths, when)?,
            None if self.stale => read_even_if_stale(session, paths)?,
            None => layers::read(session, paths, self.reveal)?,
        };
        layers::check_present(&reading)?;
        match self.origin {
            true => print_origins(session, &reading, paths),
            false => print(session, &layers::merge(&reading, paths)),
        }
    }

    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let path = self.paths.first().map(String::as_str);
        if self.stale || self.origin || self.paths.len() > 1 {
            let everything = [String::new()];
            self.print_merged(session, if path.is_some() { &self.paths } else { &everything })?;
            return Ok(CliExitStatus::Ok);
        }
        if self.wait || self.reveal {
            let path = path.unwrap_or_default();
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
        let revision = self.revision.map(|it| it.resolve(session, path)).transpose()?;
        let params = params_without_nulls([("path", json!(path)), ("revision", json!(revision))]);
        let result = run_job(session, "config_get", params, &StartOptions::default())?;
        print(session, &result.result_output.unwrap_or_default())?;
        Ok(CliExitStatus::Ok)
    }
}
