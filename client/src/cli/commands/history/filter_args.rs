//! The options that select records, for `tiebeam history` and its export.

use crate::Error;
use crate::cli::output::cli_error::CliError;
use crate::cli::session::CliSession;
use serde_json::{Map, Value, json};
use tiebeam_proto::{ErrorCode, RpcError};

#[derive(clap::Args, Clone, Debug)]
pub(super) struct HistoryFilterArgs {
    /// Only this job, e.g. user_create
    #[arg(long, value_name = "JOB")]
    name: Option<String>,
    /// Only jobs that this user started
    #[arg(long, value_name = "USER")]
    by: Option<String>,
    /// Only jobs that this node ran as master, or for which it ran a command
    #[arg(long, value_name = "ID")]
    node: Option<u32>,
    /// Only actions on this device, and changes to its entry
    #[arg(long, value_name = "NAME")]
    device: Option<String>,
    /// Only ok, failed, declined, cancelled, timeout, conflict or indeterminate
    #[arg(long, value_name = "OUTCOME")]
    outcome: Option<String>,
    /// Only jobs in this stage
    #[arg(long, value_name = "STAGE")]
    stage: Option<String>,
    /// Only what ended at this time or later: 2h, yesterday, "2026-12-22 14:30", or RFC 3339
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only what ended at this time or before
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Only the job that made this revision
    #[arg(long, value_name = "NUMBER")]
    revision: Option<u64>,
    /// Only records with this text in a reason, parameter, change, output or error; ignores case
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    text: Option<String>,
    /// Only jobs with this value of a parameter, or with a list that has it; can be repeated
    #[arg(long = "where", value_name = "NAME=VALUE", value_parser = parse_parameter)]
    parameters: Vec<(String, String)>,
    /// Only jobs after which the value at or below this path differs
    #[arg(long, value_name = "PATH")]
    path: Option<String>,
}

fn parse_parameter(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    let (name, value) = pair.ok_or("write NAME=VALUE, such as username=eve")?;
    Ok((name.to_owned(), value.to_owned()))
}

impl HistoryFilterArgs {
    /// Adds a hint to a login error if `--user` was probably meant as a filter. `--user` selects
    /// the user to log in as, while `--by` filters.
    pub fn add_login_hint(&self, error: Error, session: &CliSession) -> CliError {
        let user = session.options.user.as_deref();
        match (user, &error) {
            (Some(user), Error::Login { address }) if self.by.is_none() => {
                let text = format!("{address} does not accept the login as {user}");
                let hint = format!("`--by {user}` lists the jobs of {user}; --user logs in");
                let error = RpcError::new(ErrorCode::LoginRequired, text).hint(hint);
                CliError::Call(Error::Rpc(error))
            }
            _ => error.into(),
        }
    }

    /// Whether the filter selects by job name, text or parameter value. If so, `tiebeam history`
    /// also lists read-only jobs, which it otherwise hides on a terminal.
    pub fn is_specific(&self) -> bool {
        self.name.is_some() || self.text.is_some() || !self.parameters.is_empty()
    }

    pub fn to_rpc_params(&self) -> Result<Map<String, Value>, CliError> {
        let time = |text: &Option<String>| {
            text.as_deref().map(crate::cli::args::time_parsing::parse_time).transpose()
        };
        let pairs = self.parameters.iter().map(|(name, value)| (name.clone(), json!(value)));
        let parameters = Map::from_iter(pairs);
        if parameters.len() < self.parameters.len() {
            return Err(CliError::usage("--where names a parameter twice"));
        }
        let members = [
            ("name", json!(self.name)),
            ("user", json!(self.by)),
            ("node", json!(self.node)),
            ("device", json!(self.device)),
            ("outcome", json!(self.outcome)),
            ("stage", json!(self.stage)),
            ("since", json!(time(&self.since)?)),
            ("until", json!(time(&self.until)?)),
            ("revision", json!(self.revision)),
            ("text", json!(self.text)),
            ("where", json!((!parameters.is_empty()).then_some(parameters))),
            ("path", json!(self.path)),
        ];
        let given = members.into_iter().filter(|(_, value)| !value.is_null());
        Ok(given.map(|(key, value)| (key.to_owned(), value)).collect())
    }
}
