//! `tiebeam exec`: runs a job, waits for it and prints its output. `confd_client` does the same.

use super::exec_and_start_args::JobInvocationArgs;
use super::next_step::{self, Intent};
use super::subcommand_trait::RunnableSubcommand;
use super::{help, machine_lines, result_printer};
use crate::cli::output::cli_error::CliError;
use crate::cli::output::ctrl_c_handler::CtrlCHandler;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::{OutputSettings, print_stderr, render_warning_line};
use crate::cli::output::progress_bar;
use crate::cli::session::CliSession;
use crate::{Error, StartOptions, blocking};
use serde_json::Value;
use std::time::Duration;
use tiebeam_proto::ResultObject;
use tiebeam_proto::outcome::UNFINISHED;
use tiebeam_proto::phrases::LINES_COMMAND;

/// The time that the initial `job_exec` call waits for the result. Most jobs finish within it. For
/// a longer job the call returns the job id, which the Ctrl-C handler and the progress bar need.
const INITIAL_WAIT: Duration = Duration::from_secs(1);
/// A rotation may revoke its caller's login, so only the first call can get its result.
const ROTATION_WAIT: Duration = Duration::from_secs(120);

/// Run a job, wait for its last stage, print its output
///
/// Parameters are inline YAML, and are typed by the job's declaration:
///
///   tiebeam exec user_create username: alice userid: 1001 group: exausers
///   tiebeam user create alice --userid 1001 --group exausers
///   tiebeam exec node_label nid: 11 set: '{rack: 7}'
///   tiebeam exec cert_update cert: '{< server.pem}' key: '{< server.key}'
///   tiebeam exec -c user_create -a '{username: alice, userid: 1001, group: exausers}'
///   tiebeam exec -c user_create -A '{"username": "alice", "userid": 1001}'
///
/// `{< FILE}` within a value is the file's content, `{< -}` standard input. A value that holds
/// `: ` must be one word of the shell. `exec help JOB` explains a job, `exec list` lists them.
///
/// Standard output gets the job's output only: a plain string, or YAML; JSON with -j. Warnings and
/// errors go to standard error.
///
/// Exit status: 0 ok, 1 job failed, 2 usage or invalid parameter, 3 forbidden or no login,
/// 4 unreachable, no master or too busy, 5 unfinished, 6 indeterminate, 130 interrupted: the job
/// goes on.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "exec", verbatim_doc_comment)]
pub struct ExecJobCommand {
    #[command(flatten)]
    invocation: JobInvocationArgs,
}

impl RunnableSubcommand for ExecJobCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let (name, words) = self.invocation.job_name_and_param_words()?;
        // `confd_client` accepts `list` and `help` in place of a job name.
        match name {
            "list" => return help::print_job_names(session),
            "help" => {
                let about = self.invocation.yaml.as_deref().or(words.first().map(String::as_str));
                return match about.map(str::trim).filter(|job| !job.is_empty()) {
                    Some(job) => help::print_job_help(job, session),
                    None => help::print_job_names(session),
                };
            }
            _ => {}
        }
        let result = run_and_wait(&self.invocation, session)?;
        let status = result_printer::print_job_result(&result, session)?;
        next_step::print(session, &result, Intent::Preview, false);
        Ok(status)
    }
}

/// Runs the job, and waits for its result.
pub(super) fn run_and_wait(
    invocation: &JobInvocationArgs,
    session: &mut CliSession,
) -> Result<ResultObject, CliError> {
    let options = invocation.start_options();
    // Ctrl-C must still end the program while a parameter is read from the terminal.
    let interrupt = std::cell::LazyCell::new(CtrlCHandler::install);
    let may_follow = !session.screen.json && !options.dry_run && options.not_before.is_none();
    let may_have_lines = std::cell::Cell::new(false);
    let result = invocation.submit_or_ask(session, |client, name, params, start| {
        std::cell::LazyCell::force(&interrupt);
        may_have_lines.set(may_follow && name == "device_run");
        let wait = match name {
            "cluster_key_rotate" | "cert_rotate" => ROTATION_WAIT,
            _ if may_have_lines.get() => machine_lines::POLL_INTERVAL,
            _ => INITIAL_WAIT,
        };
        client.exec_within(name, params, start, wait)
    })?;
    let may_have_lines = may_have_lines.get();
    let (client, job) = (session.client()?, result.result_jobid.clone());
    let has_lines =
        may_have_lines && machine_lines::reads_lines(&client, &job, &interrupt).unwrap_or(false);
    let followed = has_lines.then(|| machine_lines::follow(session, &job, &interrupt));
    let result = wait_if_unfinished(&client, result, &options, &interrupt);
    // The cluster may have been away when it was asked whether the job reads lines.
    let has_read =
        may_have_lines && result.result_output.as_ref().is_some_and(machine_lines::has_read_lines);
    match followed.or_else(|| has_read.then(|| machine_lines::follow(session, &job, &interrupt))) {
        Some(Ok(())) => Ok(ResultObject { result_output: None, ..result }),
        Some(Err(error)) if result.result_code == 0 => Err(CliError::Failed {
            message: format!("job {job} ended ok, but not all its lines are printed: {error}"),
            hint: Some(format!(
                "`tiebeam file {job} --command {LINES_COMMAND}` prints what is kept"
            )),
        }),
        _ => Ok(result),
    }
}

/// As [`blocking::Client::run`], but the wait for a deferred job says what it waits for.
pub(super) fn run_checked(
    client: &blocking::Client,
    job: &str,
    params: Value,
    options: &StartOptions,
) -> Result<ResultObject, Error> {
    if options.not_before.is_none() {
        return client.run(job, params, options);
    }
    let interrupt = CtrlCHandler::install();
    let started = client.exec_within(job, params, options, INITIAL_WAIT)?;
    let result = wait_if_unfinished(client, started, options, &interrupt);
    if result.result_code == 0 { Ok(result) } else { Err(Error::Job(Box::new(result))) }
}

/// As [`blocking::Client::run`], for a job that only waits. Prints each reason that it gives for
/// that, also into a pipeline's log.
pub(super) fn run_waiting_job(
    session: &mut CliSession,
    job: &str,
    params: Value,
) -> Result<ResultObject, CliError> {
    let client = session.client()?;
    let mut result = client.exec_within(job, params, &StartOptions::default(), INITIAL_WAIT)?;
    let mut told = String::new();
    while result.result_code == UNFINISHED {
        let id = &result.result_jobid;
        let info = client.info(id).unwrap_or_default();
        if let Some(text) = info["progress"]["text"].as_str().filter(|it| *it != told) {
            session.print_note_to_stderr(text);
            told = text.to_owned();
        }
        let ended = client.wait(id, Some(progress_bar::POLL_INTERVAL));
        match ended.and_then(|has_ended| has_ended.then(|| client.result(id)).transpose()) {
            Ok(ended) => result = ended.unwrap_or(result),
            Err(error) => {
                warn_of_failed_wait(&mut result, &error);
                break;
            }
        }
    }
    if result.result_code == 0 { Ok(result) } else { Err(Error::Job(Box::new(result)).into()) }
}

/// Says at once that a job is deferred into a freeze, while its caller can still choose another
/// time. The job has started, so a failed question is no error.
pub(super) fn warn_of_freeze(client: &blocking::Client, job: &str, options: &StartOptions) {
    if options.not_before.is_some()
        && let Ok(info) = client.info(job)
        && let Some(freeze) = info["waiting"]["freeze"].as_str()
    {
        let warning = format!(
            "job {job} begins during the freeze {freeze}, which may decline it: see `tiebeam \
             cluster freeze list`"
        );
        print_stderr(&render_warning_line(&warning, &OutputSettings::for_stderr(false)));
    }
}

/// An error would suggest that no job was started.
fn warn_of_failed_wait(result: &mut ResultObject, error: &Error) {
    result.result_warnings.push(format!("cannot wait for it: {error}"));
}

fn wait_if_unfinished(
    client: &blocking::Client,
    mut result: ResultObject,
    options: &StartOptions,
    interrupt: &CtrlCHandler,
) -> ResultObject {
    if result.result_code == UNFINISHED {
        interrupt.set_job_id(&result.result_jobid);
        warn_of_freeze(client, &result.result_jobid, options);
        match wait_for_result(client, &result.result_jobid, interrupt) {
            Ok(ended) => result = ended,
            Err(error) => warn_of_failed_wait(&mut result, &error),
        }
    }
    interrupt.mark_finished();
    result
}

/// Waits for a job's result. Shows a progress bar on a terminal.
fn wait_for_result(
    client: &blocking::Client,
    job: &str,
    interrupt: &CtrlCHandler,
) -> Result<ResultObject, Error> {
    if progress_bar::is_stderr_interactive() {
        return progress_bar::wait_with_progress(client, job, interrupt);
    }
    client.wait(job, None)?;
    client.result(job)
}
