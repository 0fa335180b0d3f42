//! `tiebeam config set`: sets one value below `app`.

use super::preview_and_apply::confirm_diff;
use super::secret_flags::SecretFlags;
use super::{params_without_nulls, print_new_revision, run_job};
use crate::StartOptions;
use crate::cli::args::file_placeholders::{WithoutLineEnd, expand_file_placeholders};
use crate::cli::args::job_params::{self, CliJobParamValue};
use crate::cli::commands::next_step::{self, Intent};
use crate::cli::output::cli_error::CliError;
use crate::cli::output::config_diff;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::OutputSettings;
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use std::io::IsTerminal;
use tiebeam_proto::ResultObject;
use tiebeam_proto::record::is_hidden_secret;

/// Set a value below `app`, and print the diff
///
/// VALUE is YAML: `5`, `true`, `text`, `[a, b]`, `{a: 1}`; '"5"' is a string. A word that YAML
/// would change, such as `1.10` or `no`, is refused. `{< FILE}` is the file's content. Without
/// paths, --secret encrypts the whole value as a string, whatever it looks like.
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
    /// Do not ask before keys of a map are removed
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

    fn read_value(&self, session: &mut CliSession) -> Result<Value, CliError> {
        self.refuse_swallowed_flag()?;
        let word = self.value.join(" ");
        let is_secret = self.flags.secret.as_ref().is_some_and(Vec::is_empty);
        let parsed = job_params::parse_value("VALUE", &self.value);
        let is_quoted = word.starts_with(['"', '\'']) && parsed.is_ok() && !self.string;
        let mut given = match self.string || is_secret && !is_quoted {
            true => CliJobParamValue::from_json(word.into()),
            false => parsed?,
        };
        let secrets = self.flags.secret.iter().flatten();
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
        let mut holds_secret = || {
            let stored = session.client().ok().and_then(|it| it.config_get(&self.path).ok());
            stored.as_ref().is_some_and(is_hidden_secret)
        };
        if !is_quoted && value.as_ref().is_some_and(|it| it == "") && (is_secret || holds_secret())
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
        // A question that goes into a log would hold a script up unseen.
        let can_ask = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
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
        let plain = self.flags.plain.as_mut().filter(|_| !value.is_object());
        for paths in self.flags.secret.iter_mut().chain(plain).filter(|it| it.is_empty()) {
            paths.push(self.path.clone());
        }
        let options = self.options.start_options(self.options.dry_run);
        let result = self.flags.answer(session, |session, answers| {
            let params = answers.add_to(params.clone());
            self.confirm_removals(session, &params)?;
            let set = |session: &mut CliSession, start: &StartOptions| {
                run_job(session, "config_set", params.clone(), start)
            };
            // A request is a record, which must not get a value that nobody has said is safe there.
            match self.flags.secret {
                Some(_) => next_step::run_or_ask(session, &options, set),
                None => set(session, &options),
            }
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
