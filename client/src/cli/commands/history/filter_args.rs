//! The options that select records, for `tiebeam history` and its export.

use crate::Error;
use crate::cli::output::cli_error::CliError;
use crate::cli::session::CliSession;
use serde_json::{Map, Value, json};
use tiebeam_proto::nearest::nearest;
use tiebeam_proto::timeline::Names;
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
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Only actions on this device, and changes to its entry
    #[arg(long, value_name = "NAME")]
    device: Option<String>,
    /// Only ok, failed, declined, cancelled, timeout, conflict or indeterminate
    #[arg(long, value_name = "OUTCOME")]
    outcome: Option<String>,
    /// Only submitted (or waiting), scheduled, executed (or running), finished or committed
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

fn read(session: &mut CliSession, job: &str, params: Value) -> Result<Value, CliError> {
    let result = session.client()?.run(job, params, &crate::StartOptions::volatile())?;
    Ok(result.result_output.unwrap_or_default())
}

pub(super) fn node_names(session: &mut CliSession) -> Result<Names, CliError> {
    let nodes = read(session, "node_list", json!({}))?;
    let pair =
        |(id, node): (&String, &Value)| Some((id.parse().ok()?, node["name"].as_str()?.into()));
    Ok(nodes.as_object().into_iter().flatten().filter_map(pair).collect())
}

impl HistoryFilterArgs {
    /// Explains an empty result. A deleted thing may still have records, so this is no error.
    pub fn warn_of_unknown_names(&self, session: &mut CliSession) {
        let filters = [
            ("job", &self.name),
            ("user", &self.by),
            ("device", &self.device),
            ("node", &self.node),
        ];
        for (noun, name) in filters.iter().filter_map(|(noun, it)| Some((*noun, it.as_ref()?))) {
            let Some(known) = known_names(session, noun).filter(|all| !all.contains(name)) else {
                continue;
            };
            let letters = |word: &str| std::collections::BTreeSet::from_iter(word.chars());
            let mut all = known.iter().map(String::as_str);
            let guess =
                nearest(name, all.clone()).or_else(|| all.find(|it| letters(it) == letters(name)));
            let guess = guess.map(|other| format!("; did you mean {other}?")).unwrap_or_default();
            session.print_warnings(vec![format!("there is no {noun} {name} now{guess}")]);
        }
    }

    fn node_id(
        &self,
        names: impl FnOnce() -> Result<Names, CliError>,
    ) -> Result<Option<u32>, CliError> {
        let Some(node) = &self.node else { return Ok(None) };
        if let Ok(id) = node.parse() {
            return Ok(Some(id));
        }
        let names = names()?;
        names.iter().find(|(_, name)| *name == node).map(|(id, _)| Some(*id)).ok_or_else(|| {
            let all = Vec::from_iter(names.values().cloned()).join(", ");
            let hint = format!("there are {all}; name a removed node by its id");
            CliError::usage_with_hint(format!("there is no node {node}"), hint)
        })
    }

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

    pub fn to_rpc_params(
        &self,
        names: impl FnOnce() -> Result<Names, CliError>,
    ) -> Result<Map<String, Value>, CliError> {
        let time = |text: &Option<String>| {
            text.as_deref().map(crate::cli::args::time_parsing::parse_time).transpose()
        };
        let pairs = self.parameters.iter().map(|(name, value)| (name.clone(), json!(value)));
        let parameters = Map::from_iter(pairs);
        if parameters.len() < self.parameters.len() {
            return Err(CliError::usage("--where names a parameter twice"));
        }
        let stage = self.stage.as_deref().map(|stage| match stage {
            "waiting" | "queued" => "submitted",
            "running" => "executed",
            other => other,
        });
        let members = [
            ("name", json!(self.name)),
            ("user", json!(self.by)),
            ("node", json!(self.node_id(names)?)),
            ("device", json!(self.device)),
            ("outcome", json!(self.outcome)),
            ("stage", json!(stage)),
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

/// `None` if the caller may not list them. Asking all the same would leave a denial in the history.
fn known_names(session: &mut CliSession, noun: &str) -> Option<Vec<String>> {
    let client = session.client().ok()?;
    match noun {
        "job" => client.job_list().ok(),
        "node" => {
            let names = node_names(session).ok()?.into_iter();
            Some(names.flat_map(|(id, name)| [id.to_string(), name]).collect())
        }
        _ => {
            let login = client.state().ok()?;
            let is_admin = login["groups"].as_array()?.iter().any(|group| group == "exaadm");
            (is_admin || login["user"] == "root").then_some(())?;
            let section = match read(session, "config_get", json!({"path": format!("{noun}s")})) {
                // A section does not exist before its first entry.
                Err(CliError::Call(Error::Job(_))) => Value::Null,
                section => section.ok()?,
            };
            Some(section.as_object().into_iter().flat_map(Map::keys).cloned().collect())
        }
    }
}
