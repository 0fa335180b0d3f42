//! The arguments that `exec` and `start` share: the job, its parameters and its options.

use crate::StartOptions;
use crate::cli::args::file_placeholders::{self, CachingArgumentFileReader};
use crate::cli::args::job_params::{self, CliJobParamsByName};
use crate::cli::args::{param_coercion, time_parsing};
use crate::cli::output::cli_error::CliError;
use crate::cli::session::CliSession;
use clap::Args;
use serde_json::Value;
use std::time::Duration;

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
    pub deadline: Option<u64>,
    /// Only show what would be done
    #[arg(long)]
    pub dry_run: bool,
    /// Keep no record (reading jobs only)
    #[arg(long)]
    pub volatile: bool,
    /// Idempotency key: the same key never runs twice. One is generated unless you give one
    #[arg(long, value_name = "KEY")]
    pub request_id: Option<String>,
    /// Begin at this time: 2026-11-22T01:00:00+01:00
    #[arg(long, value_name = "TIME")]
    pub not_before: Option<String>,
    /// Give up if the job cannot begin within this many seconds after --not-before [default: 3600]
    #[arg(long, value_name = "SECONDS", requires = "not_before")]
    pub start_within: Option<u64>,
    /// Revert the change unless `tiebeam confirm` comes in this time: 90s, 5m
    #[arg(long, value_name = "TIME", value_parser = time_parsing::parse_seconds)]
    pub confirm_within: Option<Duration>,
    /// Apply exactly the plan that the dry run with this id made
    #[arg(long, value_name = "ID")]
    pub plan: Option<String>,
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
            not_before: self.not_before.clone().map(|time| match self.start_within {
                Some(seconds) => format!("{time}/PT{seconds}S"),
                None => time,
            }),
            confirm_within: self.confirm_within,
            plan: self.plan.clone(),
        }
    }

    /// Parses and merges the parameters from inline words, `-a` and `-A`.
    ///
    /// # Errors
    /// The parameters cannot be parsed, or one is given twice.
    pub fn parameters(&self) -> Result<CliJobParamsByName, CliError> {
        let (_, inline) = self.job_name_and_param_words()?;
        let mut parameters = job_params::parse_inline_params(inline)?;
        if let Some(yaml) = &self.yaml {
            job_params::merge_params(&mut parameters, job_params::parse_yaml(yaml)?)?;
        }
        if let Some(json) = &self.json_args {
            job_params::merge_params(&mut parameters, job_params::parse_json_params(json)?)?;
        }
        Ok(parameters)
    }

    /// Returns the job's name and the `params` to send, with files expanded and values converted to
    /// their declared types.
    ///
    /// # Errors
    /// As [`parameters`](Self::parameters); a file cannot be read; the job does not exist.
    pub fn resolve_name_and_params(
        &self,
        session: &mut CliSession,
    ) -> Result<(String, Value), CliError> {
        let (name, _) = self.job_name_and_param_words()?;
        let mut parameters = self.parameters()?;
        if parameters.is_empty() {
            return Ok((name.to_owned(), Value::Null));
        }
        let mut contents = CachingArgumentFileReader::default();
        // Read the files first, so that an unreadable one is reported before the cluster is
        // contacted.
        file_placeholders::expand_file_placeholders(&mut parameters.clone(), &mut contents)?;
        let job = session.client()?.job_desc(name)?;
        session.print_warnings(param_coercion::preserve_declared_strings(&mut parameters, &job));
        file_placeholders::expand_file_placeholders(&mut parameters, &mut contents)?;
        Ok((name.to_owned(), param_coercion::coerce_params(parameters, &job)?))
    }
}
