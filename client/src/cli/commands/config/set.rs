//! `tiebeam config set`: sets one value below `app`.

use super::preview_and_apply::confirm_diff;
use super::secret_flags::{self, SecretFlags};
use super::{params_without_nulls, print_new_revision};
use crate::cli::args::file_placeholders::{WithoutLineEnd, expand_file_placeholders};
use crate::cli::args::job_params::{self, CliJobParamValue};
use crate::cli::commands::next_step::{self, Intent};
use crate::cli::output::cli_error::CliError;
use crate::cli::output::config_diff;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::OutputSettings;
use crate::cli::session::CliSession;
use crate::{Error, StartOptions};
use serde_json::{Value, json};
use std::io::IsTerminal;
use tiebeam_proto::record::is_hidden_secret;
use tiebeam_proto::{FailureCause, ResultObject};

/// Set a value below `app`, and print the diff
///
/// VALUE is YAML: `5`, `true`, `text`, `[a, b]`, `{a: 1}`; '"5"' is a string. A word that YAML
/// would change, such as `1.10` or `no`, is refused. `{< FILE}` is the file's content. Without
/// paths, --secret encrypts the whole value as a string. For a map, name its secrets' paths.
///
///   tiebeam config set app/limits/connections 500 --reason 'ticket 4711'
///   tiebeam config set app/shop/password '{< FILE}' --secret
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct ConfigSetCommand {
    /// The path to set, e.g. app/limits/connections
    #[arg(value_name = "PATH")]
    path: String,
    /// The value
    #[arg(value_name = "VALUE", required = true, allow_negative_numbers = true)]
    value: Vec<String>,
    /// Set the value only if the path last changed in this revision; 0 means it must not exist
    #[arg(long, value_name = "NUMBER")]
    expect_revision: Option<u64>,
    #[command(flatten)]
    options: super::ConfigWriteCliArgs,
    #[command(flatten)]
    flags: SecretFlags,
    /// Keep none of the path's old secrets, so that no undo brings a leaked one back
    #[arg(long)]
    forget_old: bool,
    /// Store VALUE as a string, exactly as it is
    #[arg(long)]
    string: bool,
    /// Do not ask before keys or secrets of a map are removed
    #[arg(long, short)]
    yes: bool,
}

impl ConfigSetCommand {
    /// A value that begins with `-` needs `--` before it, and all later words then belong to it.
    fn refuse_swallowed_flag(&self) -> Result<(), CliError> {
        let own = <Self as clap::Args>::augment_args(clap::Command::new("set"));
        let is_own = |name: &&str| own.get_arguments().any(|it| it.get_long() == Some(name));
        let names = self.value.iter().skip(1).filter_map(|word| word.strip_prefix("--"));
        match names.filter_map(|name| name.split('=').next()).find(is_own) {
            None => Ok(()),
            Some(name) => Err(CliError::usage_with_hint(
                format!("--{name} would become a part of VALUE"),
                "put the flags before `--`, or put quotes around the whole value",
            )),
        }
    }

    /// The type that a secret at this path has. `None` if the path is no secret.
    fn secret_type(&self, session: &mut CliSession) -> Result<Option<String>, CliError> {
        let question = json!({"job": "config_set", "params": {"path": self.path}});
        let right = session.client()?.exec("right_check", question, &StartOptions::volatile())?;
        Ok(right.0.result_output.and_then(|it| it["secret_type"].as_str().map(str::to_owned)))
    }

    /// Whether an unquoted word is a secret's text, whatever YAML makes of it.
    fn is_text_of_secret(
        &self,
        session: &mut CliSession,
        parsed: Option<&CliJobParamValue>,
    ) -> Result<bool, CliError> {
        let is_given = secret_flags::is_bare(&self.flags.secret);
        let kind = match parsed.map(|it| &it.value) {
            Some(Value::Array(_)) => "array",
            Some(map @ Value::Object(_)) if is_given || !is_hidden_secret(map) => "object",
            _ if is_given => return Ok(true),
            Some(Value::Number(_)) => "number",
            Some(Value::Bool(_)) => "boolean",
            Some(Value::String(_) | Value::Object(_)) if parsed.is_some_and(is_certain) => {
                return Ok(false);
            }
            _ => "",
        };
        if !is_given && secret_flags::paths(&self.flags.secret).contains(&self.path) {
            return Ok(false);
        }
        match self.secret_type(session) {
            Ok(Some(wanted)) => Ok(is_given || wanted != kind),
            Ok(None) if is_given => Err(CliError::usage_with_hint(
                "--secret would store this map or list as one string",
                "leave the flag out to learn the paths of its secrets, and name them as in \
                 --secret=PATH. If you mean one string, add --string",
            )),
            Err(error) if parsed.is_some_and(is_certain) => Err(error),
            // The word's own fault is the better error.
            Ok(None) | Err(_) => Ok(false),
        }
    }

    fn read_value(&self, session: &mut CliSession) -> Result<Value, CliError> {
        self.refuse_swallowed_flag()?;
        let word = self.value.join(" ");
        let parsed = job_params::parse_value("VALUE", &self.value);
        let is_quoted = word.starts_with(['"', '\'']) && parsed.is_ok() && !self.string;
        let is_text =
            self.string || !is_quoted && self.is_text_of_secret(session, parsed.as_ref().ok())?;
        let mut given = if is_text { CliJobParamValue::from_json(word.into()) } else { parsed? };
        let secrets = secret_flags::paths(&self.flags.secret).into_iter();
        let below = secrets.filter_map(|path| Some(path.strip_prefix(&self.path)?.to_owned()));
        given.keep_scalars_as_strings(&Vec::from_iter(below));
        let mut parameters = job_params::CliJobParamsByName::from([(String::new(), given)]);
        if !self.string {
            expand_file_placeholders(&mut parameters, &mut WithoutLineEnd::default())?;
        }
        let value = parameters.into_values().next().map(|given| given.into_value("VALUE"));
        let value = value.transpose().map_err(|error| {
            CliError::usage_with_hint(error.to_string(), "--string stores VALUE as it is")
        })?;
        if !is_quoted
            && value.as_ref().is_some_and(|it| it == "")
            && (secret_flags::is_bare(&self.flags.secret) || self.secret_type(session)?.is_some())
        {
            return Err(CliError::usage_with_hint(
                "the secret is empty",
                "if you mean that, write '\"\"'",
            ));
        }
        Ok(value.unwrap_or_default())
    }

    /// A forgotten key, as in `config set app/db 5`, would remove all others. A script may replace
    /// one map by another.
    fn confirm_removals(&self, session: &mut CliSession, params: &Value) -> Result<(), CliError> {
        let can_ask = can_ask();
        if self.yes || self.options.dry_run || !can_ask && params["value"].is_object() {
            return Ok(());
        }
        let options = StartOptions { dry_run: true, ..StartOptions::volatile() };
        let preview = session.client()?.exec("config_set", params.clone(), &options)?;
        let diff = super::preview::diff_of(&preview);
        let has_keys = |it: &Value| it.as_object().is_some_and(|keys| !keys.is_empty());
        let mut changes = diff.as_array().into_iter().flatten();
        if !changes
            .any(|it| it["op"] == "remove" || has_keys(&it["old"]) && !is_hidden_secret(&it["old"]))
        {
            return Ok(());
        }
        if !can_ask {
            return Err(CliError::usage_with_hint(
                format!("{} is a map, and this would remove its keys", self.path),
                "add the key to the path, or give --yes to replace the whole map",
            ));
        }
        match confirm_diff(diff, "Remove these keys?")? {
            true => Ok(()),
            false => {
                Err(CliError::Failed { message: "nothing was changed".to_owned(), hint: None })
            }
        }
    }

    pub(super) fn run(mut self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let value = self.read_value(session)?;
        let mut params = params_without_nulls([
            ("path", json!(self.path)),
            ("expect_revision", json!(self.expect_revision)),
            ("forget_old", json!(self.forget_old.then_some(true))),
        ]);
        // Set `value` directly, because null is a valid value and `params_without_nulls` drops
        // nulls.
        params["value"] = value.clone();
        // A whole map that is plain would hide its later secrets from the guess.
        if !value.is_object() {
            secret_flags::narrow(&mut self.flags.plain, &self.path);
        }
        secret_flags::narrow(&mut self.flags.secret, &self.path);
        self.flags.needs_paths = value.is_object() || value.is_array();
        self.flags.may_remove = self.yes || can_ask();
        let result = self.flags.answer(session, |session, answers| {
            let params = answers.add_to(params.clone());
            self.confirm_removals(session, &params)?;
            self.options.run(session, "config_set", &params)
        });
        let result = result.map_err(|error| match error {
            CliError::Call(Error::Rpc(error))
                if error.cause == Some(FailureCause::RemovesSecret) =>
            {
                let hint = "add --yes to remove it. `tiebeam config merge` keeps the keys that you \
                            leave out";
                Error::Rpc(error.hint(hint)).into()
            }
            other => other,
        })?;
        session.print_result(&render_change_diff(&result, &session.screen))?;
        if self.options.dry_run {
            next_step::print(session, &result, Intent::Preview, false);
        } else {
            print_new_revision(session, &result);
        }
        self.options.wait_for_rollouts(session, &result)
    }
}

/// A question that goes into a log would hold a script up unseen.
fn can_ask() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

fn is_certain(parsed: &CliJobParamValue) -> bool {
    parsed.doubt.is_none() && parsed.error.is_none()
}

/// The diff of a change, or of its dry run.
pub fn render_change_diff(result: &ResultObject, screen: &OutputSettings) -> String {
    let planned = result.result_plan.as_ref().map(|plan| &plan["diff"]);
    let diff = result.result_output.as_ref().or(planned).unwrap_or(&Value::Null);
    match diff {
        Value::Null if !screen.json => String::new(),
        // With `-j`, print the output unchanged. Otherwise render the diff, which some jobs return
        // in the field `diff` of their output.
        diff if screen.json => screen.render_value(diff),
        diff if diff["diff"].is_array() => config_diff::render_config_diff(&diff["diff"], screen),
        diff => config_diff::render_config_diff(diff, screen),
    }
}
