//! The probe for one act: the order comes on standard input, the output is the job's evidence.

use crate::bmc::{self, Purpose};
use crate::child::Ended;
use crate::cycle::Supply;
use crate::evidence::{Done, tell};
use crate::{expiry, program, slurm, ssh, vcenter};
use std::collections::BTreeMap;
use std::process::ExitCode;
use tiebeam_devices::act::{ANSWER_S, Act, INCOMPLETE, NOT_SENT, Step};
use tiebeam_devices::cell::{self, Fault};
use tiebeam_devices::program::Program;

/// Does the step of the order once.
pub async fn main() -> ExitCode {
    match carry_out().await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(INCOMPLETE),
        Err(miss) => {
            tell(miss);
            ExitCode::from(NOT_SENT)
        }
    }
}

async fn carry_out() -> Done {
    let order = std::io::read_to_string(std::io::stdin()).unwrap_or_default();
    // The error might quote a secret.
    let unreadable = |_| Fault::Failed.because("this version cannot read the act");
    let act: Act = serde_json::from_str(&order).map_err(unreadable)?;
    match &act.to {
        Step::Power(to) => {
            let purpose = Purpose::Switch { to: *to, needed_s: ANSWER_S };
            tell(format!("sent {}", bmc::talk(&act.target, &act.logins, purpose).await?.sent));
            Ok(true)
        }
        Step::Cycle { down_s, feeds } => Supply { act: &act, feeds }.cycle(*down_s).await,
        Step::Feed(feeds) => Ok(Supply { act: &act, feeds }.restore().await),
        Step::Update(update) => {
            let receipt =
                bmc::talk(&act.target, &act.logins, Purpose::Update(update)).await?.receipt;
            tell(serde_json::json!(receipt));
            Ok(receipt.is_yes() == Some(true))
        }
        Step::Maintenance { host, enters } => {
            vcenter::change(&act.target, &act.logins, host, *enters).await
        }
        Step::Ssh => reboot(&act).await,
        Step::Program { program, words } => run(&act, program, words).await,
        Step::Slurm { change, node, reason } => slurm::change(*change, node, reason).await,
    }
}

async fn reboot(Act { target, logins, .. }: &Act) -> Done {
    let own = target.ssh.as_ref().filter(|way| !way.reboot.is_empty());
    let line = own.map_or("systemctl reboot".to_owned(), |way| ssh::line(&way.reboot));
    expiry::check(ssh::LIMIT.as_secs())?;
    match ssh::run(target, logins, &format!("exec {line}"), ssh::LIMIT).await {
        Ok(Ended { errors, .. }) => tell(cell::line(&format!("sent {line} {errors}"))),
        // A machine that goes down quickly takes the proof of the login along.
        Err(miss) => tell(format!("perhaps sent {line}: {miss}")),
    }
    Ok(true)
}

async fn run(act: &Act, program: &Program, words: &BTreeMap<String, String>) -> Done {
    let grant = act.grant.clone().unwrap_or(Err("the member allows no program".to_owned()));
    let grant = grant.map_err(|why| Fault::Refused.because(why))?;
    expiry::check(program.seconds())?;
    let ended = program::run((program, &grant), &act.target, &act.logins, words).await?;
    ended.output.lines().chain(ended.errors.lines()).for_each(tell);
    match ended.status {
        Some(0) => return Ok(true),
        Some(status) => tell(format!("exit status {status}")),
        None if ended.is_late => tell(program::late(program).why),
        None => tell("a signal ended the program"),
    }
    Ok(false)
}
