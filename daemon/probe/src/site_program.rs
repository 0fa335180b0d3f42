//! Runs a site-defined program, on the node or on the device.

use crate::live_output::LiveOutput;
use crate::subprocess::{self, GAP, OUTPUT_BYTES_MAX, SubprocessOutput};
use crate::{credential_lookup, ssh};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tiebeam_devices::check::{Failure, FailureKind};
use tiebeam_devices::config::Target;
use tiebeam_devices::probe_protocol::{DeviceCredentials, SiteProgramExecPermission};
use tiebeam_devices::site_program::{SiteDefinedDeviceProgram, SiteProgramRunLocation};

/// The failure for a program that timed out.
pub fn timeout_failure(program: &SiteDefinedDeviceProgram) -> Failure {
    FailureKind::Silent
        .into_failure(format!("the program did not end within {} s", program.effective_timeout_s()))
}

/// Runs a program for one device. An error means that the program did not start.
pub async fn run_site_program(
    (program, grant): (&SiteDefinedDeviceProgram, &SiteProgramExecPermission),
    target: &Target,
    logins: &DeviceCredentials,
    placeholders: &BTreeMap<String, String>,
    live: &[LiveOutput],
) -> Result<SubprocessOutput, Failure> {
    let argv: Result<Vec<_>, _> =
        program.argv.iter().map(|word| target.expand_placeholders(word, placeholders)).collect();
    let argv = argv.map_err(|why| FailureKind::Failed.into_failure(why))?;
    // Placeholder values come from the caller. Reject a value that would turn an argument into a
    // command-line option.
    if argv
        .iter()
        .zip(&program.argv)
        .any(|(word, own)| tiebeam_proto::placeholders::causes_option_injection(own, word))
    {
        return Err(
            FailureKind::Refused.into_failure("a placeholder would begin an argument with `-`")
        );
    }
    let limit = Duration::from_secs(program.effective_timeout_s());
    match program.on {
        SiteProgramRunLocation::Device => {
            let ended = ssh::run_script_live(
                target,
                logins,
                &format!("exec {}", ssh::quote_command_line(&argv)),
                limit,
                live,
            )
            .await;
            ended.map_err(|failure| Failure { fault: FailureKind::Skipped, ..failure })
        }
        SiteProgramRunLocation::Member => {
            run_locally((program, grant), &argv, target, logins, limit, live).await
        }
    }
}

async fn run_locally(
    (program, grant): (&SiteDefinedDeviceProgram, &SiteProgramExecPermission),
    argv: &[String],
    target: &Target,
    logins: &DeviceCredentials,
    limit: Duration,
    live: &[LiveOutput],
) -> Result<SubprocessOutput, Failure> {
    let mut command = subprocess::new_command(&grant.program);
    command.args(argv.iter().skip(1)).current_dir("/").env_remove("SSH_AUTH_SOCK").env("HOME", "/");
    if let Some((uid, gid)) = grant.account {
        command.uid(uid).gid(gid);
    }
    if program.credential.is_none() {
        return subprocess::run_and_pass_on(command, limit, OUTPUT_BYTES_MAX, live).await;
    }
    let login = credential_lookup::find_credential(logins, program.credential.as_ref())?;
    live.iter().for_each(|stream| stream.mask(login));
    let input = json!({
        "device": target.name, "address": target.address.host, "labels": target.labels,
        "user": login.user, "secret": login.secret,
    });
    command.stdin(subprocess::create_memory_file(&format!("{input}\n"))?);
    let ended = subprocess::run_and_pass_on(command, limit, OUTPUT_BYTES_MAX, live).await?;
    // A gap may cut through the secret, and no mask finds a part of it.
    let margin = json!(login.secret).to_string().len();
    let mask = |text: &str| {
        let text = login.mask_secret(text);
        let Some((before, after)) = text.find(GAP).zip(text.rfind(GAP)) else { return text };
        let head = &text[..text.floor_char_boundary(before.saturating_sub(margin))];
        [head, &text[text.ceil_char_boundary(after + GAP.len() + margin)..]].join(GAP)
    };
    Ok(SubprocessOutput { output: mask(&ended.output), errors: mask(&ended.errors), ..ended })
}
