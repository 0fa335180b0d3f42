//! Runs one step of a rollout on one node.

use super::{name_param, template_apply};
use crate::framework::environment::{OfflineWait, RolloutRequest};
use crate::shared::node_batches::{NodeResult, failed_command_last_line};
use crate::{CommandRequest, JobError, Run};
use serde::Deserialize;
use serde_json::Value;
use std::time::Duration;
use tiebeam_core::device_action_state::DeviceCommandExecutionFlags;
use tiebeam_core::templates::{Template, find_template};
use tiebeam_proto::Outcome;
use tiebeam_proto::record::CommandRecord;
use tiebeam_proto::rollout::{COMMAND_TIMEOUT_S, TemplateRolloutStep, TemplateRolloutStepResult};

const PREPARE_TIMEOUT_S: u64 = 30;
/// The time for an installation beside its four commands: 30 s to reach the other nodes, and a
/// margin. The timeout must not interrupt a node that restores its old files.
const INSTALL_MARGIN_S: u64 = 90;
const RESTORE_MARGIN_S: u64 = 30;
/// The wait for an offline node whose files are untouched. A new master needs a moment to hear it.
const SHORT_WAIT: Duration = Duration::from_secs(2);
/// The wait for an offline node with new files. It covers a restart of the daemon or the network,
/// and lets the rollout end within 30 s.
const LONG_WAIT: Duration = Duration::from_secs(20);
const PREPARE_WAIT: OfflineWait = OfflineWait { before_start: SHORT_WAIT, after_start: SHORT_WAIT };
const INSTALL_WAIT: OfflineWait = OfflineWait { before_start: SHORT_WAIT, after_start: LONG_WAIT };
const RESTORE_WAIT: OfflineWait = OfflineWait { before_start: LONG_WAIT, after_start: LONG_WAIT };

pub(super) struct Failure {
    pub outcome: Outcome,
    pub error: String,
    /// Whether the node reported that the step was interrupted, for example by a killed process. A
    /// node restores its old files by itself after an ordinary failure. An interrupted step cannot
    /// do that, so the job must request the restore.
    pub is_interrupted: bool,
    /// `offline` or `suspended`, if the step has touched no file, so that the rollout can go on.
    pub left_out_as: Option<&'static str>,
    pub keeps_new_files: bool,
}

pub(super) type StepResult = Result<TemplateRolloutStepResult, Failure>;

/// A step's timeout in seconds, and the wait for its offline node.
pub(super) fn limits(
    template: &Template,
    step: TemplateRolloutStep,
) -> (u64, &'static OfflineWait) {
    let command_s = template.timeout_s.unwrap_or(COMMAND_TIMEOUT_S);
    match step {
        TemplateRolloutStep::Install => (4 * command_s + INSTALL_MARGIN_S, &INSTALL_WAIT),
        TemplateRolloutStep::Restore => (command_s + RESTORE_MARGIN_S, &RESTORE_WAIT),
        _ => (PREPARE_TIMEOUT_S, &PREPARE_WAIT),
    }
}

fn request(run: &Run, node: u32, step: TemplateRolloutStep, key: &str) -> CommandRequest {
    let template = find_template(&run.state().config, name_param(run.params()));
    let (timeout_s, wait) = limits(&template.unwrap_or_default(), step);
    let name = name_param(run.params()).to_owned();
    let force = template_apply::Args::read(run.params()).force;
    CommandRequest {
        key: key.to_owned(),
        node,
        timeout_s,
        offline_wait: Some(wait),
        template: Some(Box::new(RolloutRequest { name, step, force })),
        terms: DeviceCommandExecutionFlags {
            restores: step == TemplateRolloutStep::Restore,
            ..Default::default()
        },
        ..CommandRequest::default()
    }
}

/// Runs a command, and records if its node went silent. A new master must take the same way through
/// the job, even if the node has reported meanwhile.
async fn run_command(run: &Run, request: CommandRequest) -> Result<CommandRecord, JobError> {
    let marker = format!("silent/{}", request.key);
    let command = run.run_command(request);
    if let Some(Value::String(why)) = run.environment().recorded_value(&marker) {
        return Err(JobError::Silent(why));
    }
    let ended = command.await;
    if let Err(JobError::Silent(why)) = &ended {
        run.environment().record_value(&marker, why.as_str().into()).await?;
    }
    ended
}

async fn run_once(
    run: &Run,
    node: u32,
    step: TemplateRolloutStep,
    label: &str,
    skips_suspended: bool,
) -> StepResult {
    let key = format!("{label}-n{node}");
    let request = CommandRequest { skips_suspended, ..request(run, node, step, &key) };
    let may_skip = request.offline_wait.is_some();
    let ended = run_command(run, request).await;
    let NodeResult { outcome, error, .. } = NodeResult::from_result(&ended);
    let only_renders = matches!(step, TemplateRolloutStep::Prepare | TemplateRolloutStep::Diff);
    let left_out_as = match ended {
        Err(JobError::Suspended) => Some("suspended"),
        Err(JobError::NotRun(_)) if may_skip && step != TemplateRolloutStep::Restore => {
            Some("offline")
        }
        Err(JobError::Silent(_)) if may_skip && only_renders => Some("offline"),
        _ => None,
    };
    let Ok(record) = ended else {
        return Err(Failure {
            outcome,
            error,
            is_interrupted: false,
            left_out_as,
            keeps_new_files: false,
        });
    };
    let written = run.environment().commands().command_program_result(&key).await;
    let written = written.ok().and_then(|result| result.output);
    let report = written.and_then(|output| TemplateRolloutStepResult::deserialize(output).ok());
    if outcome == Outcome::Ok {
        return Ok(report.unwrap_or_default());
    }
    let has_started = record.started.is_some() || !record.is_definite();
    let is_interrupted = report.is_none() && has_started && !only_renders;
    // Rust aborts a process that gets no memory, so that process cannot write a report.
    if report.is_none() && only_renders && record.output.contains("memory allocation of") {
        let error = "rendering needs more than 256 MiB of memory".to_owned();
        return Err(Failure {
            outcome,
            error,
            is_interrupted,
            left_out_as,
            keeps_new_files: false,
        });
    }
    let words = match &report {
        Some(report) => report.output_of_failed_command(&record.output),
        None => failed_command_last_line(&record),
    };
    let keeps_new_files = report.as_ref().is_some_and(|report| report.keeps_new_files);
    let error = report.and_then(|report| report.error).unwrap_or(error);
    let error = words.map_or(error.clone(), |words| format!("{error}: {words}"));
    Err(Failure { outcome, error, is_interrupted, left_out_as, keeps_new_files })
}

/// Runs a step, and retries once if it was interrupted, for example by a power loss.
pub(super) async fn run_step(
    run: &Run,
    node: u32,
    step: TemplateRolloutStep,
    label: &str,
) -> StepResult {
    match run_once(run, node, step, label, step != TemplateRolloutStep::Restore).await {
        Err(failure) if failure.is_interrupted && failure.outcome != Outcome::Cancelled => {
            let again = run_once(run, node, step, &format!("{label}-again"), false).await;
            again.map_err(|again| Failure { is_interrupted: true, left_out_as: None, ..again })
        }
        ended => ended,
    }
}
