//! The probe process for one action. It reads the request from standard input, and its output is
//! the job's evidence.

use crate::bmc::{self, BmcOperation};
use crate::power_cycle::PowerSwitch;
use crate::report::{ActCompletion, print_line};
use crate::subprocess::SubprocessOutput;
use crate::{deadline, program, slurm, ssh, vcenter};
use std::collections::BTreeMap;
use std::process::ExitCode;
use tiebeam_devices::act::{BMC_RESPONSE_S, DeviceAction, DeviceRequest, INCOMPLETE, NOT_SENT};
use tiebeam_devices::check_result::{self, CheckFailureKind};
use tiebeam_devices::program::SiteProgram;

/// Executes the request from standard input once.
pub async fn main() -> ExitCode {
    match execute_request().await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(INCOMPLETE),
        Err(failure) => {
            print_line(failure);
            ExitCode::from(NOT_SENT)
        }
    }
}

async fn execute_request() -> ActCompletion {
    let input = std::io::read_to_string(std::io::stdin()).unwrap_or_default();
    // Discard the parse error, because it might quote a secret.
    let unreadable =
        |_| CheckFailureKind::Failed.with_reason("this version cannot read the action");
    let act: DeviceAction = serde_json::from_str(&input).map_err(unreadable)?;
    match &act.to {
        DeviceRequest::Power(to) => {
            let purpose = BmcOperation::Switch { to: *to, needed_s: BMC_RESPONSE_S };
            print_line(format!(
                "sent {}",
                bmc::run_operation(&act.target, &act.logins, purpose).await?.sent
            ));
            Ok(true)
        }
        DeviceRequest::Cycle { down_s, feeds } => {
            PowerSwitch { act: &act, feeds }.cycle(*down_s).await
        }
        DeviceRequest::Feed(feeds) => Ok(PowerSwitch { act: &act, feeds }.power_on().await),
        DeviceRequest::Update(update) => {
            let receipt =
                bmc::run_operation(&act.target, &act.logins, BmcOperation::Update(update))
                    .await?
                    .receipt;
            print_line(serde_json::json!(receipt));
            Ok(receipt.is_accepted() == Some(true))
        }
        DeviceRequest::Maintenance { host, enters } => {
            vcenter::set_maintenance_mode(&act.target, &act.logins, host, *enters).await
        }
        DeviceRequest::Ssh => reboot(&act).await,
        DeviceRequest::Program { program, words } => run_program(&act, program, words).await,
        DeviceRequest::Slurm { change, node, reason } => {
            slurm::change_drain(*change, node, reason).await
        }
    }
}

async fn reboot(DeviceAction { target, logins, .. }: &DeviceAction) -> ActCompletion {
    let custom = target.ssh.as_ref().filter(|config| !config.reboot.is_empty());
    let line =
        custom.map_or("systemctl reboot".to_owned(), |config| ssh::command_line(&config.reboot));
    deadline::ensure_time_left(ssh::LOGIN_TIMEOUT.as_secs())?;
    match ssh::run_script(target, logins, &format!("exec {line}"), ssh::LOGIN_TIMEOUT).await {
        Ok(SubprocessOutput { errors, .. }) => {
            print_line(check_result::sanitize_line(&format!("sent {line} {errors}")))
        }
        // A machine that shuts down quickly can close the connection before the login is confirmed.
        Err(failure) => print_line(format!("perhaps sent {line}: {failure}")),
    }
    Ok(true)
}

async fn run_program(
    act: &DeviceAction,
    program: &SiteProgram,
    words: &BTreeMap<String, String>,
) -> ActCompletion {
    let grant =
        act.grant.clone().unwrap_or(Err("the node does not allow any program to run".to_owned()));
    let grant = grant.map_err(|why| CheckFailureKind::Refused.with_reason(why))?;
    deadline::ensure_time_left(program.effective_timeout_s())?;
    let ended = program::run((program, &grant), &act.target, &act.logins, words).await?;
    ended.output.lines().chain(ended.errors.lines()).for_each(print_line);
    match ended.status {
        Some(0) => return Ok(true),
        Some(status) => print_line(format!("exit status {status}")),
        None if ended.timed_out => print_line(program::timeout_failure(program).why),
        None => print_line("a signal ended the program"),
    }
    Ok(false)
}
