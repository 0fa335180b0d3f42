//! The probe process for one action. It reads the request from standard input, and its output is
//! the job's evidence.

use crate::bmc::{self, BmcOperation};
use crate::power_cycle::PowerSwitch;
use crate::report::{Done, print_line};
use crate::subprocess::Ended;
use crate::{deadline, program, slurm, ssh, vcenter};
use std::collections::BTreeMap;
use std::process::ExitCode;
use tiebeam_devices::act::{ANSWER_S, Act, DeviceRequest, INCOMPLETE, NOT_SENT};
use tiebeam_devices::cell::{self, CheckFailureKind};
use tiebeam_devices::program::Program;

/// Does the step of the order once.
pub async fn main() -> ExitCode {
    match carry_out().await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(INCOMPLETE),
        Err(failure) => {
            print_line(failure);
            ExitCode::from(NOT_SENT)
        }
    }
}

async fn carry_out() -> Done {
    let order = std::io::read_to_string(std::io::stdin()).unwrap_or_default();
    // The error might quote a secret.
    let unreadable = |_| CheckFailureKind::Failed.because("this version cannot read the act");
    let act: Act = serde_json::from_str(&order).map_err(unreadable)?;
    match &act.to {
        DeviceRequest::Power(to) => {
            let purpose = BmcOperation::Switch { to: *to, needed_s: ANSWER_S };
            print_line(format!(
                "sent {}",
                bmc::talk(&act.target, &act.logins, purpose).await?.sent
            ));
            Ok(true)
        }
        DeviceRequest::Cycle { down_s, feeds } => {
            PowerSwitch { act: &act, feeds }.cycle(*down_s).await
        }
        DeviceRequest::Feed(feeds) => Ok(PowerSwitch { act: &act, feeds }.restore().await),
        DeviceRequest::Update(update) => {
            let receipt =
                bmc::talk(&act.target, &act.logins, BmcOperation::Update(update)).await?.receipt;
            print_line(serde_json::json!(receipt));
            Ok(receipt.is_yes() == Some(true))
        }
        DeviceRequest::Maintenance { host, enters } => {
            vcenter::change(&act.target, &act.logins, host, *enters).await
        }
        DeviceRequest::Ssh => reboot(&act).await,
        DeviceRequest::Program { program, words } => run(&act, program, words).await,
        DeviceRequest::Slurm { change, node, reason } => slurm::change(*change, node, reason).await,
    }
}

async fn reboot(Act { target, logins, .. }: &Act) -> Done {
    let own = target.ssh.as_ref().filter(|way| !way.reboot.is_empty());
    let line = own.map_or("systemctl reboot".to_owned(), |way| ssh::line(&way.reboot));
    deadline::check(ssh::LIMIT.as_secs())?;
    match ssh::run(target, logins, &format!("exec {line}"), ssh::LIMIT).await {
        Ok(Ended { errors, .. }) => print_line(cell::line(&format!("sent {line} {errors}"))),
        // A machine that goes down quickly takes the proof of the login along.
        Err(failure) => print_line(format!("perhaps sent {line}: {failure}")),
    }
    Ok(true)
}

async fn run(act: &Act, program: &Program, words: &BTreeMap<String, String>) -> Done {
    let grant = act.grant.clone().unwrap_or(Err("the member allows no program".to_owned()));
    let grant = grant.map_err(|why| CheckFailureKind::Refused.because(why))?;
    deadline::check(program.seconds())?;
    let ended = program::run((program, &grant), &act.target, &act.logins, words).await?;
    ended.output.lines().chain(ended.errors.lines()).for_each(print_line);
    match ended.status {
        Some(0) => return Ok(true),
        Some(status) => print_line(format!("exit status {status}")),
        None if ended.is_late => print_line(program::late(program).why),
        None => print_line("a signal ended the program"),
    }
    Ok(false)
}
