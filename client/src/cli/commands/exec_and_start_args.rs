//! The arguments that `exec` and `start` share: the job, its parameters and its options.

use crate::cli::args::file_placeholders::{self, CachingArgumentFileReader};
use crate::cli::args::job_params::{self, CliJobParamsByName};
use crate::cli::args::time_parsing::whole_seconds;
use crate::cli::args::{blank_params, job_flags, job_words, param_coercion, time_parsing};
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::list_formats::CliOutputFormat;
use crate::cli::session::CliSession;
use crate::{Error, ErrorCode, StartOptions, blocking};
use clap::Args;
use serde_json::Value;
use std::cell::RefCell;
use std::time::Duration;
use tiebeam_proto::{ResultObject, RpcError};

/// A job's name, parameters and start options, as given on the command line.
#[derive(Args, Clone, Debug, Default)]
pub struct JobInvocationArgs {
    /// The job's name, as an alternative to giving it as the first argument
    #[arg(short = 'c', long = "job", value_name = "JOB")]
    pub job: Option<String>,
    /// Parameters as one YAML mapping
    #[arg(short = 'a', long = "args", value_name = "YAML", allow_hyphen_values = true)]
    pub yaml: Option<String>,
    /// Parameters as one JSON object
    #[arg(short = 'A', long = "json-args", value_name = "JSON", conflicts_with = "yaml")]
    pub json_args: Option<String>,
    /// Why this is done; kept in the job's record
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Stop the job if it has not finished in this many seconds
    #[arg(long, value_name = "SECONDS")]
    #[arg(value_parser = whole_seconds)]
    pub deadline: Option<u64>,
    /// Only show what would be done
    #[arg(long)]
    pub dry_run: bool,
    /// Keep no record (only reads, and dry runs of values)
    #[arg(long)]
    pub volatile: bool,
    /// Idempotency key: the same key never runs twice. One is generated unless you give one
    #[arg(long, value_name = "KEY")]
    pub request_id: Option<String>,
    /// Begin at this time: 2026-11-22T01:00:00+01:00
    #[arg(long, value_name = "TIME")]
    pub not_before: Option<String>,
    /// Give up if the job cannot begin within this many seconds from now, or after
    /// --not-before, where it has a default [default: 3600]
    #[arg(long, value_name = "SECONDS")]
    #[arg(value_parser = whole_seconds)]
    pub start_within: Option<u64>,
    /// Revert the change unless `tiebeam confirm` comes in this time: 90s, 5m
    #[arg(long, value_name = "TIME", value_parser = time_parsing::parse_seconds)]
    pub confirm_within: Option<Duration>,
    /// Apply exactly the plan that the dry run with this id made
    #[arg(long, value_name = "ID")]
    pub plan: Option<String>,
    /// Ask for an approval, and wait for it; the exit status is 1 after a no, and 5 after TIME
    #[arg(long, value_name = "TIME", value_parser = time_parsing::parse_seconds)]
    #[arg(conflicts_with = "dry_run")]
    pub wait_for_approval: Option<Duration>,
    /// A parameter that was written as `--name value`
    #[arg(long = "param", value_name = "NAME=VALUE", hide = true)]
    pub flags: Vec<String>,
    /// The job and its parameters: `JOB name: value name: value …`
    #[arg(value_name = "JOB [NAME: VALUE …]")]
    pub words: Vec<String>,
}

impl JobInvocationArgs {
    /// Splits the arguments into the job's name and its inline parameters.
    ///
    /// # Errors
    /// No job is named.
    pub fn job_name_and_param_words(&self) -> Result<(&str, &[String]), CliError> {
        match (&self.job, self.words.split_first()) {
            (Some(job), _) => Ok((job, &self.words)),
            (None, Some((job, rest))) => Ok((job, rest)),
            (None, None) => Err(CliError::usage_with_hint(
                "no job is named",
                "`tiebeam jobs` lists them, `tiebeam help JOB` explains one",
            )),
        }
    }

    /// The options for starting the job.
    pub fn start_options(&self) -> StartOptions {
        StartOptions {
            reason: self.reason.clone(),
            deadline: self.deadline.map(Duration::from_secs),
            dry_run: self.dry_run,
            volatile: self.volatile,
            request_id: self.request_id.clone(),
            not_before: match (&self.not_before, self.start_within) {
                (Some(time), Some(seconds)) => Some(format!("{time}/PT{seconds}S")),
                (None, Some(seconds)) => Some(format!("PT{seconds}S")),
                (time, None) => time.clone(),
            },
            confirm_within: self.confirm_within,
            plan: self.plan.clone(),
            ..StartOptions::default()
        }
    }

    /// Parses and merges the parameters from inline words, `-a` and `-A`.
    fn parameters(&self, inline: &[String]) -> Result<CliJobParamsByName, CliError> {
        let mut parameters = job_params::parse_inline_params(inline)?;
        if let Some(yaml) = &self.yaml {
            job_params::merge_params(&mut parameters, job_params::parse_yaml(yaml)?)?;
        }
        if let Some(json) = &self.json_args {
            job_params::merge_params(&mut parameters, job_params::parse_json_params(json)?)?;
        }
        Ok(parameters)
    }

    /// As [`Self::submit`], and asks for an approval if the job needs one. `send` need not wait for
    /// the job's end.
    ///
    /// # Errors
    /// As there, or the approval is missing.
    pub fn submit_or_ask(
        &self,
        session: &mut CliSession,
        send: impl Fn(&blocking::Client, &str, Value, &StartOptions) -> Result<ResultObject, Error>,
    ) -> Result<ResultObject, CliError> {
        let options = self.start_options();
        // Standard input can be read only once.
        let sent = RefCell::new(None::<(String, Value)>);
        let run = |session: &mut CliSession, start: &StartOptions| {
            let known = sent.borrow().clone();
            let Some((name, params)) = known else {
                return self.submit(session, |client, name, params| {
                    sent.replace(Some((name.to_owned(), params.clone())));
                    send(client, name, params, start)
                });
            };
            Ok(match start.dry_run {
                true => session.client()?.exec(&name, params, start)?.0,
                false => send(&session.client()?, &name, params, start)?,
            })
        };
        match options.plan.is_some() {
            true => run(session, &options),
            false => super::next_step::run_or_ask(session, (&options, self.wait_for_approval), run),
        }
    }

    /// Calls `send` with the job's name and parameters. The cluster's list of jobs is fetched only
    /// if the first word may not be the whole name.
    ///
    /// # Errors
    /// The parameters or a file cannot be read, the job does not exist, or `send` fails.
    pub fn submit<T>(
        &self,
        session: &mut CliSession,
        send: impl Fn(&blocking::Client, &str, Value) -> Result<T, Error>,
    ) -> Result<T, CliError> {
        self.submit_as_typed(session, &send).or_else(|error| {
            if error.exit_status() != CliExitStatus::Usage {
                return Err(error);
            }
            self.with_job_as_param(session).ok_or(error)?.submit_as_typed(session, &send)
        })
    }

    /// In `schedule add tidy --job node_list`, `--job` is a parameter of the job before it.
    fn with_job_as_param(&self, session: &mut CliSession) -> Option<JobInvocationArgs> {
        let mut other = self.clone();
        other.flags.push(format!("job={}", other.job.take()?));
        let count = self.words.iter().take_while(|word| job_params::is_bare_word(word)).count();
        if count == 0 {
            return None;
        }
        let client = session.client().ok()?;
        let (name, _) = job_words::find_job(&self.words[..count], &client.job_list().ok()?)?;
        client.job_desc(&name).ok()?.parameters.contains_key("job").then_some(other)
    }

    fn submit_as_typed<T>(
        &self,
        session: &mut CliSession,
        send: impl Fn(&blocking::Client, &str, Value) -> Result<T, Error>,
    ) -> Result<T, CliError> {
        let (name, words) = self.job_name_and_param_words()?;
        let mut contents: Box<dyn file_placeholders::ArgumentFileReader> = match name {
            "config_set" | "config_merge" | "config_change" => {
                Box::new(file_placeholders::WithoutLineEnd::default())
            }
            _ => Box::new(CachingArgumentFileReader::default()),
        };
        let mut attempt = |session: &mut CliSession, name: &str, words: &[String]| {
            let params = self.params(session, name, words, &mut *contents)?;
            Ok(send(&session.client()?, name, params)?)
        };
        let bare = words.iter().take_while(|word| job_params::is_bare_word(word));
        let typed = Vec::from_iter([name.to_owned()].into_iter().chain(bare.cloned()));
        let unknown = match (typed.len() == 1).then(|| attempt(session, name, words)) {
            Some(Err(CliError::Call(error))) if error.code() == Some(ErrorCode::UnknownJob) => {
                Some(error)
            }
            Some(ended) => return ended,
            None => None,
        };
        let jobs = match session.client()?.job_list() {
            Ok(jobs) => jobs,
            Err(error) => return Err(unknown.unwrap_or(error).into()),
        };
        if let Some((name, count)) = job_words::find_job(&typed, &jobs) {
            return attempt(session, &name, &words[count - 1..]);
        }
        if let Some(path) = job_words::shown_entry(&typed).filter(|_| typed.len() > words.len()) {
            return attempt(session, "config_get", &["path:".to_owned(), path]);
        }
        let is_noun = |count: &usize| !job_words::jobs_of_noun(&typed[..*count], &jobs).is_empty();
        let count = 1 + (1..typed.len()).take_while(is_noun).count();
        let name = job_words::join(&typed[..count]);
        let ended = match unknown {
            Some(error) => Err(error.into()),
            None => attempt(session, &name, &words[count - 1..]),
        };
        ended.map_err(|error| match error {
            CliError::Call(Error::Rpc(error)) if error.code == ErrorCode::UnknownJob => {
                Error::Rpc(with_jobs_of_noun(error, &name, &jobs)).into()
            }
            other => other,
        })
    }

    /// The `params` to send, with files expanded and values converted to their declared types.
    fn params(
        &self,
        session: &mut CliSession,
        name: &str,
        words: &[String],
        contents: &mut dyn file_placeholders::ArgumentFileReader,
    ) -> Result<Value, CliError> {
        let needs_declaration = words.first().is_some_and(|word| job_params::is_bare_word(word))
            || !self.flags.is_empty()
            || job_words::split_output_option(words).is_some();
        if !needs_declaration {
            let mut parameters = self.parameters(words)?;
            if parameters.is_empty() {
                return Ok(Value::Null);
            }
            // An unreadable file is reported before the cluster is contacted.
            file_placeholders::expand_file_placeholders(&mut parameters, contents)?;
        }
        let job = session.client()?.job_desc(name)?;
        let (flags, spare) = job_flags::parse(&self.flags, &job, super::root_command)?;
        // The line no longer shows whether such a word stood before or after the other bare ones.
        if let Some(word) =
            spare.first().filter(|_| words.first().is_some_and(|it| job_params::is_bare_word(it)))
        {
            let message = format!("{word:?} follows a flag that takes no value");
            return Err(CliError::usage_with_hint(message, "put the flags after the bare words"));
        }
        let words = [&spare, words].concat();
        let (bare, mut words) = job_words::name_bare_words(&words, &job, &flags);
        if let Some((before, format)) = job_words::split_output_option(words) {
            if let Some(name) = job_words::last_free_text(words, before, &job) {
                return Err(CliError::usage_with_hint(
                    format!("the final `-o` can be a part of `{name}`, or the output's form"),
                    "put quotes around the whole value, or write --output",
                ));
            }
            words = before;
            session.options.output = Some(format);
            session.screen.json |= format == CliOutputFormat::Json;
        }
        let mut parameters = self.parameters(words)?;
        for (name, word) in bare {
            let value = job_params::parse_word(name, word, &job.parameters[name])?;
            job_params::merge_params(&mut parameters, [(name.to_owned(), value)].into())?;
        }
        job_params::merge_params(&mut parameters, flags)?;
        blank_params::refuse(&parameters, &job)?;
        session.print_warnings(param_coercion::preserve_declared_strings(&mut parameters, &job));
        file_placeholders::expand_file_placeholders(&mut parameters, contents)?;
        if name.starts_with("token_") {
            split_token_name(&mut parameters)?;
        }
        param_coercion::coerce_params(parameters, &job)
    }
}

/// Reads `USER/NAME`, as `what-happened` writes a token.
fn split_token_name(parameters: &mut CliJobParamsByName) -> Result<(), CliError> {
    let given = parameters.get("name").and_then(|it| it.value.as_str()?.split_once('/'));
    let Some((user, name)) = given else { return Ok(()) };
    let [user, name] = [user, name].map(|it| job_params::CliJobParamValue::from_json(it.into()));
    parameters.insert("name".to_owned(), name);
    job_params::merge_params(parameters, [("username".to_owned(), user)].into())
}

/// Lists the jobs of the longest noun that the name of an unknown job begins with.
fn with_jobs_of_noun(error: RpcError, name: &str, jobs: &[String]) -> RpcError {
    let words = Vec::from_iter(name.split('_').map(str::to_owned));
    let mut families =
        (1..=words.len()).rev().map(|n| (n, job_words::jobs_of_noun(&words[..n], jobs)));
    let Some((count, family)) = families.find(|(_, family)| !family.is_empty()) else {
        return error;
    };
    // The node's hint may name what replaces a job of ConfD.
    let own = error.hint.as_deref().filter(|_| count < words.len());
    let own = own.map(|it| format!("{it}{} ", if it.ends_with('?') { "" } else { ";" }));
    error.hint(format!("{}there are {}", own.unwrap_or_default(), family.join(", ")))
}
