//! The probe process for one device action. The process reads the request from standard input, and
//! the job records the process's output.

use crate::action_progress_output::{DeviceActionCompletedResult, print_progress, print_text};
use crate::bmc::{self, BmcOperation};
use crate::live_output::LiveOutput;
use crate::power_cycle::MachinePowerController;
use crate::subprocess::{OUTPUT_BYTES_MAX, SubprocessOutput, TAIL_BYTES};
use crate::{action_deadline, site_program, slurm, ssh, vcenter};
use std::collections::BTreeMap;
use std::process::ExitCode;
use tiebeam_devices::check::{self, FailureKind};
use tiebeam_devices::probe_action_request::{
    BMC_RESPONSE_S, DeviceActionRequest, INCOMPLETE, NOT_SENT, PreparedDeviceRequest,
};
use tiebeam_devices::site_program::{SiteDefinedDeviceProgram, SiteProgramRunLocation};
use tokio::signal::unix::{SignalKind, signal};

const LOG_BYTES_MAX: usize = 1 << 20;
/// So little output leaves room for the cause in a job's error.
const SHORT_OUTPUT_BYTES: usize = 64;

/// Executes the request from standard input once.
pub async fn main() -> ExitCode {
    match execute_request().await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(INCOMPLETE),
        Err(failure) => {
            print_progress(failure);
            ExitCode::from(NOT_SENT)
        }
    }
}

async fn execute_request() -> DeviceActionCompletedResult {
    let input = std::io::read_to_string(std::io::stdin()).unwrap_or_default();
    // Discard the parse error, because it might quote a secret.
    let unreadable = |_| FailureKind::Failed.into_failure("this version cannot read the action");
    let act: PreparedDeviceRequest = serde_json::from_str(&input).map_err(unreadable)?;
    match &act.to {
        DeviceActionRequest::Power(to) => {
            let purpose = BmcOperation::Switch { to: *to, needed_s: BMC_RESPONSE_S };
            print_progress(format!(
                "sent {}",
                bmc::run_operation(&act.target, &act.logins, purpose).await?.sent
            ));
            Ok(true)
        }
        DeviceActionRequest::Cycle { down_s, feeds, gentle } => {
            MachinePowerController { act: &act, feeds }.power_cycle(*down_s, *gentle).await
        }
        DeviceActionRequest::Feed(feeds) => {
            Ok(MachinePowerController { act: &act, feeds }.power_on().await)
        }
        DeviceActionRequest::Update(update) => {
            let receipt =
                bmc::run_operation(&act.target, &act.logins, BmcOperation::Update(update))
                    .await?
                    .receipt;
            print_progress(serde_json::json!(receipt));
            Ok(receipt.is_accepted() == Some(true))
        }
        DeviceActionRequest::Boot(change) => {
            let operation = BmcOperation::Boot(change);
            let report = bmc::run_operation(&act.target, &act.logins, operation).await?.boot;
            print_progress(serde_json::json!(report));
            Ok(report.failure.is_none())
        }
        DeviceActionRequest::Maintenance { host, enters } => {
            vcenter::set_maintenance_mode(&act.target, &act.logins, host, *enters).await
        }
        DeviceActionRequest::Ssh => reboot_via_ssh(&act).await,
        DeviceActionRequest::Program { program, words } => {
            run_site_program(&act, program, words).await
        }
        DeviceActionRequest::Slurm { change, node, reason } => {
            slurm::drain_or_resume(*change, node, reason).await
        }
    }
}

async fn reboot_via_ssh(
    PreparedDeviceRequest { target, logins, .. }: &PreparedDeviceRequest,
) -> DeviceActionCompletedResult {
    let custom = target.ssh.as_ref().filter(|config| !config.reboot.is_empty());
    let line = custom
        .map_or("systemctl reboot".to_owned(), |config| ssh::quote_command_line(&config.reboot));
    action_deadline::ensure_time_left(ssh::LOGIN_TIMEOUT.as_secs())?;
    match ssh::run_script(target, logins, &format!("exec {line}"), ssh::LOGIN_TIMEOUT).await {
        Ok(SubprocessOutput { errors, .. }) => {
            print_progress(check::sanitize_line(&format!("sent {line} {errors}")))
        }
        // The reboot command may have run although the ssh login appears to have failed.
        // `run_script` recognizes a successful login by a marker line that the script prints first.
        // A machine that shuts down quickly can close the connection before that line arrives.
        Err(failure) => print_progress(format!("perhaps sent {line}: {failure}")),
    }
    Ok(true)
}

async fn run_site_program(
    act: &PreparedDeviceRequest,
    program: &SiteDefinedDeviceProgram,
    words: &BTreeMap<String, String>,
) -> DeviceActionCompletedResult {
    let grant =
        act.grant.clone().unwrap_or(Err("the node does not allow any program to run".to_owned()));
    let grant = grant.map_err(|why| FailureKind::Refused.into_failure(why))?;
    action_deadline::ensure_time_left(program.effective_timeout_s())?;
    let is_log = program.reads_lines();
    let head_bytes = if is_log { LOG_BYTES_MAX } else { OUTPUT_BYTES_MAX as usize - TAIL_BYTES };
    let live = [(); 2].map(|()| LiveOutput::new(head_bytes, print_text));
    let full = async {
        tokio::select! { () = live[0].full.notified() => {}, () = live[1].full.notified() => {} }
    };
    let flush = |is_complete| live.iter().for_each(|stream| stream.flush(is_complete));
    let mut stop = signal(SignalKind::terminate())
        .map_err(|error| FailureKind::Failed.into_failure(format!("no signal handler: {error}")))?;
    let run =
        site_program::run_site_program((program, &grant), &act.target, &act.logins, words, &live);
    let mut run = std::pin::pin!(run);
    let (ended, was_stopped) = tokio::select! {
        biased;
        _ = stop.recv() => {
            // The program has the signal too. If it ignores that, this process is killed with it.
            flush(false);
            (run.await, true)
        }
        () = full, if is_log => {
            print_progress("\n[the lines end here, at their limit of 1 MiB]");
            return Ok(true);
        }
        ended = &mut run => (ended, false),
    };
    flush(!was_stopped && ended.as_ref().is_ok_and(|ended| ended.status.is_some()));
    let ended = ended?;
    let why = match ended.status {
        _ if is_log && (was_stopped || ended.timed_out) => return Ok(!was_stopped),
        _ if was_stopped => "the program was stopped".to_owned(),
        Some(0) => return Ok(true),
        Some(status) => format!("exit status {status}"),
        None if ended.timed_out => site_program::timeout_failure(program).why,
        None => "a signal ended the program".to_owned(),
    };
    // The job's error quotes the last lines, and the other stream may have pushed the cause out.
    if !is_log
        && ended.output.len() > SHORT_OUTPUT_BYTES
        && !ended.errors.trim().is_empty()
        && ended.status.is_some()
    {
        print_progress(check::sanitize_line(ended.last_error_line()));
    }
    // ssh exits with 255 when it loses its connection.
    let is_unsure = !is_log
        && program.on == SiteProgramRunLocation::Device
        && matches!(ended.status, None | Some(255));
    print_progress(why + if is_unsure { tiebeam_proto::phrases::MAY_STILL_RUN } else { "" });
    Ok(false)
}
