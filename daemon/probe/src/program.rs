//! Running a site's own program, on the member or on the device.

use crate::child::{self, Ended, OUTPUT_BYTES_MAX};
use crate::{credential, ssh};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tiebeam_devices::cell::{Fault, Miss};
use tiebeam_devices::entry::Target;
use tiebeam_devices::order::{Grant, Logins};
use tiebeam_devices::program::{Place, Program};

/// The cell of a program that overran its time.
pub fn late(program: &Program) -> Miss {
    Fault::Silent.because(format!("the program did not end within {} s", program.seconds()))
}

/// Runs a program for one device. An error means that the program did not begin.
pub async fn run(
    (program, grant): (&Program, &Grant),
    target: &Target,
    logins: &Logins,
    words: &BTreeMap<String, String>,
) -> Result<Ended, Miss> {
    let argv: Result<Vec<_>, _> =
        program.argv.iter().map(|word| target.fill(word, words)).collect();
    let argv = argv.map_err(|why| Fault::Failed.because(why))?;
    // Callers write the reason, and must not pass options by it.
    if argv
        .iter()
        .zip(&program.argv)
        .any(|(word, own)| word.starts_with('-') && own.starts_with('{'))
    {
        return Err(Fault::Refused.because("a placeholder would begin an argument with `-`"));
    }
    let limit = Duration::from_secs(program.seconds());
    match program.on {
        Place::Device => {
            let ended =
                ssh::run(target, logins, &format!("exec {}", ssh::line(&argv)), limit).await;
            ended.map_err(|miss| Miss { fault: Fault::Skipped, ..miss })
        }
        Place::Member => on_member((program, grant), &argv, target, logins, limit).await,
    }
}

async fn on_member(
    (program, grant): (&Program, &Grant),
    argv: &[String],
    target: &Target,
    logins: &Logins,
    limit: Duration,
) -> Result<Ended, Miss> {
    let mut command = child::command(&grant.program);
    command.args(argv.iter().skip(1)).current_dir("/").env_remove("SSH_AUTH_SOCK").env("HOME", "/");
    if let Some((uid, gid)) = grant.account {
        command.uid(uid).gid(gid);
    }
    if program.credential.is_none() {
        return child::run(command, limit, OUTPUT_BYTES_MAX).await;
    }
    let login = credential::login(logins, program.credential.as_ref())?;
    let input = json!({
        "device": target.name, "address": target.address.host, "labels": target.labels,
        "user": login.user, "secret": login.secret,
    });
    command.stdin(child::memory_file(&format!("{input}\n"))?);
    let ended = child::run(command, limit, OUTPUT_BYTES_MAX).await?;
    Ok(Ended { output: login.mask(&ended.output), errors: login.mask(&ended.errors), ..ended })
}
