//! Running a site's own program, on the member or on the device.

use crate::subprocess::{self, Ended, OUTPUT_BYTES_MAX};
use crate::{credential, ssh};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tiebeam_devices::cell::{CheckFailure, CheckFailureKind};
use tiebeam_devices::entry::ProbeTarget;
use tiebeam_devices::probe_protocol::{DeviceCredentials, Grant};
use tiebeam_devices::program::{Program, RunOn};

/// The cell of a program that overran its time.
pub fn late(program: &Program) -> CheckFailure {
    CheckFailureKind::Silent
        .because(format!("the program did not end within {} s", program.seconds()))
}

/// Runs a program for one device. An error means that the program did not begin.
pub async fn run(
    (program, grant): (&Program, &Grant),
    target: &ProbeTarget,
    logins: &DeviceCredentials,
    words: &BTreeMap<String, String>,
) -> Result<Ended, CheckFailure> {
    let argv: Result<Vec<_>, _> =
        program.argv.iter().map(|word| target.fill(word, words)).collect();
    let argv = argv.map_err(|why| CheckFailureKind::Failed.because(why))?;
    // Callers write the reason, and must not pass options by it.
    if argv
        .iter()
        .zip(&program.argv)
        .any(|(word, own)| word.starts_with('-') && own.starts_with('{'))
    {
        return Err(
            CheckFailureKind::Refused.because("a placeholder would begin an argument with `-`")
        );
    }
    let limit = Duration::from_secs(program.seconds());
    match program.on {
        RunOn::Device => {
            let ended =
                ssh::run(target, logins, &format!("exec {}", ssh::line(&argv)), limit).await;
            ended.map_err(|failure| CheckFailure { fault: CheckFailureKind::Skipped, ..failure })
        }
        RunOn::Member => on_member((program, grant), &argv, target, logins, limit).await,
    }
}

async fn on_member(
    (program, grant): (&Program, &Grant),
    argv: &[String],
    target: &ProbeTarget,
    logins: &DeviceCredentials,
    limit: Duration,
) -> Result<Ended, CheckFailure> {
    let mut command = subprocess::command(&grant.program);
    command.args(argv.iter().skip(1)).current_dir("/").env_remove("SSH_AUTH_SOCK").env("HOME", "/");
    if let Some((uid, gid)) = grant.account {
        command.uid(uid).gid(gid);
    }
    if program.credential.is_none() {
        return subprocess::run(command, limit, OUTPUT_BYTES_MAX).await;
    }
    let login = credential::login(logins, program.credential.as_ref())?;
    let input = json!({
        "device": target.name, "address": target.address.host, "labels": target.labels,
        "user": login.user, "secret": login.secret,
    });
    command.stdin(subprocess::memory_file(&format!("{input}\n"))?);
    let ended = subprocess::run(command, limit, OUTPUT_BYTES_MAX).await?;
    Ok(Ended { output: login.mask(&ended.output), errors: login.mask(&ended.errors), ..ended })
}
