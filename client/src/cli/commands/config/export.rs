//! `tiebeam config export`: prints a map in a form that `config import` reads.

use super::layers;
use crate::Error;
use crate::cli::import::export::{self, ExportFormat};
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use tiebeam_proto::path::escape;
use tiebeam_proto::record::is_hidden_secret;
use tiebeam_proto::{ErrorCode, FailureCause, pieces};

const RESTARTS_MAX: usize = 3;

const NAMED_SECRETS_MAX: usize = 100;

/// Print a map as a file that `config import --path PATH` reads
///
/// Secrets are left out and named on standard error, unless you give --reveal.
///
///   tiebeam config export app/shop --format env > shop.env
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct Command {
    /// The path of the map, e.g. app/shop; several are merged, and a later one wins
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<String>,
    /// The file's format (default: YAML, or JSON with -j)
    #[arg(long, value_name = "FORMAT")]
    format: Option<ExportFormat>,
    /// Also print the secrets, in clear
    #[arg(long)]
    reveal: bool,
    /// The Secret's name, for --format kubernetes
    #[arg(long, value_name = "NAME", required_if_eq("format", "kubernetes"))]
    name: Option<String>,
}

/// Takes the hashes of secrets out of a map, and returns their paths.
fn remove_secrets(path: &str, map: &mut Map<String, Value>) -> Vec<String> {
    let mut paths = Vec::new();
    map.retain(|key, value| {
        let below = format!("{path}/{}", escape(key));
        if is_hidden_secret(value) {
            paths.push(below);
            return false;
        }
        if let Value::Object(members) = value {
            paths.extend(remove_secrets(&below, members));
        }
        true
    });
    paths
}

impl Command {
    /// The path that messages name.
    fn path(&self) -> &str {
        self.paths.last().map_or("", String::as_str)
    }

    /// A map that is too large for one answer comes in pieces, which all have one revision.
    fn read_one_path(&self, session: &mut CliSession) -> Result<Value, CliError> {
        let client = session.client()?;
        let mut params = json!({"path": self.path()});
        if self.reveal {
            params["reveal"] = true.into();
        }
        let refusal = match client.read_config(params.clone()) {
            Err(Error::Job(result)) if result.result_cause == Some(FailureCause::TooLarge) => {
                result
            }
            whole => return Ok(whole?),
        };
        params["revision"] = refusal.result_output.unwrap_or_default()["revision"].take();
        let path = self.path().trim_matches('/');
        let (mut whole, mut after) = (json!({}), path.to_owned());
        loop {
            params["after"] = json!(after);
            let piece = client.read_config(params.clone())?;
            let last = pieces::last_path(path, &piece);
            if last == path {
                return Ok(whole);
            }
            if last == after {
                let message = format!("{after} is withheld, and too large to be passed over");
                return Err(CliError::Failed { message, hint: Some("export other paths".into()) });
            }
            pieces::join(&mut whole, piece);
            after = last;
        }
    }

    /// A secret that changes between two pieces can no longer be revealed at their revision.
    fn read_until_settled(&self, session: &mut CliSession) -> Result<Value, CliError> {
        for _ in 0..RESTARTS_MAX {
            match self.read_one_path(session) {
                Err(CliError::Call(Error::Rpc(error))) if error.code == ErrorCode::Conflict => {}
                read => return read,
            }
        }
        self.read_one_path(session)
    }

    fn read(&self, session: &mut CliSession) -> Result<Map<String, Value>, CliError> {
        let value = if self.paths.len() > 1 {
            layers::merge(&layers::read(session, &self.paths, self.reveal)?, &self.paths)
        } else {
            self.read_until_settled(session)?
        };
        let is_secret = is_hidden_secret(&value);
        match value {
            Value::Object(map) if !is_secret => Ok(map),
            _ => Err(CliError::Failed {
                message: format!("{} is a single value, and no map", self.path()),
                hint: Some("export the path above it, or use `tiebeam config get`".to_owned()),
            }),
        }
    }

    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let is_secret = self.format == Some(ExportFormat::Kubernetes);
        let mut values = match &self.name {
            None => self.read(session)?,
            Some(_) if !is_secret => {
                return Err(CliError::usage("--name needs --format kubernetes"));
            }
            // Applying a Secret without its secrets would delete them there.
            Some(_) if !self.reveal => {
                return Err(CliError::usage("--format kubernetes needs --reveal"));
            }
            Some(name) => super::kubernetes_secret::manifest(session, name, &self.paths)?,
        };
        let mut secrets = remove_secrets(self.path(), &mut values);
        let by_default = if session.screen.json { ExportFormat::Json } else { ExportFormat::Yaml };
        let text = export::write(self.format.unwrap_or(by_default), &values).map_err(|unfit| {
            let paths = Vec::from_iter(unfit.keys().map(|key| format!("{}/{key}", self.path())));
            let causes = Vec::from_iter(BTreeSet::from_iter(unfit.into_values())).join("; ");
            CliError::Failed {
                message: format!("this format cannot hold {}", paths.join(", ")),
                hint: Some(format!("{causes}. Or use --format json")),
            }
        })?;
        if !secrets.is_empty() {
            if secrets.len() > NAMED_SECRETS_MAX {
                let more = secrets.split_off(NAMED_SECRETS_MAX).len();
                secrets.push(format!("and {more} more"));
            }
            session.print_warnings(vec![format!(
                "these secrets are left out: {}",
                secrets.join(", ")
            )]);
        }
        session.print(&session.screen.escape_text(&text))?;
        Ok(CliExitStatus::Ok)
    }
}
