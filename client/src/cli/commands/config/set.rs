//! `tiebeam config set`: sets one value below `app`.

use super::secret_flags::SecretFlags;
use super::{params_without_nulls, print_new_revision, run_job};
use crate::StartOptions;
use crate::cli::args::file_placeholders::{self, CachingArgumentFileReader};
use crate::cli::args::job_params;
use crate::cli::commands::next_step::{self, Intent};
use crate::cli::output::cli_error::CliError;
use crate::cli::output::config_diff;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::OutputSettings;
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use tiebeam_proto::ResultObject;

/// Set a value below `app`, and print the diff
///
/// VALUE is YAML: `5`, `true`, `text`, `[a, b]`, `{a: 1}`; '"5"' is a string. `{< FILE}` is the
/// file's content. Without paths, --secret encrypts the whole value, whatever it looks like.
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
}

impl ConfigSetCommand {
    pub(super) fn run(mut self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let given = job_params::parse_value("VALUE", &self.value)?;
        let warnings = given.ambiguous_number_warnings(&[]);
        let mut parameters = job_params::CliJobParamsByName::from([("value".to_owned(), given)]);
        file_placeholders::expand_file_placeholders(
            &mut parameters,
            &mut CachingArgumentFileReader::default(),
        )?;
        let value = parameters.remove("value").map(|given| given.into_value("VALUE"));
        let mut params = params_without_nulls([
            ("path", json!(self.path)),
            ("expect_revision", json!(self.expect_revision)),
            ("forget_old", json!(self.forget_old.then_some(true))),
        ]);
        // Set `value` directly, because null is a valid value and `params_without_nulls` drops
        // nulls.
        params["value"] = value.transpose()?.unwrap_or_default();
        let value = params["value"].clone();
        // A whole map that is plain would hide its later secrets from the guess.
        let plain = self.flags.plain.as_mut().filter(|_| !value.is_object());
        for paths in self.flags.secret.iter_mut().chain(plain).filter(|it| it.is_empty()) {
            paths.push(self.path.clone());
        }
        let options = self.options.start_options(self.options.dry_run);
        let result = self.flags.answer(session, |session, answers| {
            let set = |session: &mut CliSession, start: &StartOptions| {
                run_job(session, "config_set", answers.add_to(params.clone()), start)
            };
            // A request is a record, which must not get a value that nobody has said is safe there.
            match self.flags.secret {
                Some(_) => next_step::run_or_ask(session, &options, set),
                None => set(session, &options),
            }
        });
        // Only the diff shows that the word is no secret.
        let word = self.value.join(" ");
        if !warnings.is_empty() && value.is_number() && result.as_ref().is_ok_and(is_in_clear) {
            session.print_warnings(vec![format!(
                "{word} is read as the number {value}: write '\"{word}\"' to keep it as a string"
            )]);
        } else {
            session.print_warnings(warnings);
        }
        let result = result?;
        session.print_result(&render_change_diff(&result, &session.screen))?;
        if self.options.dry_run {
            next_step::print(session, &result, Intent::Preview, false);
        } else {
            print_new_revision(session, &result);
        }
        self.options.wait_for_rollouts(session, &result)
    }
}

/// Whether the diff of a single number shows that number.
fn is_in_clear(result: &ResultObject) -> bool {
    let diff = result.result_output.as_ref().unwrap_or(super::preview::diff_of(result));
    std::iter::successors(Some(&diff[0]["value"]), |it| it.as_object()?.values().next())
        .any(Value::is_number)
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
