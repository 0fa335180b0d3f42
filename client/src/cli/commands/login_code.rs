//! The second half of `tiebeam login`: asks for a code, and shows the secret of an enrolment.

use crate::cli::output::cli_error::CliError;
use crate::cli::output::output_settings::{OutputSettings, print_stderr};
use crate::cli::output::prompt;
use crate::{Error, Login, Secret, blocking};
use serde_json::{Value, json};
use std::time::Duration;
use tiebeam_proto::ErrorCode;

/// The light modules that a scanner needs around a QR code.
const QUIET_ZONE: usize = 2;

/// Draws two rows in each line, black on white whatever the terminal's colours are.
fn draw_qr(rows: &[Value]) -> String {
    let is_dark = |x: usize, y: usize| {
        let row = rows.get(y.checked_sub(QUIET_ZONE)?)?.as_str()?;
        Some(*row.as_bytes().get(x.checked_sub(QUIET_ZONE)?)? == b'1')
    };
    let side = rows.len() + 2 * QUIET_ZONE;
    let line = |y: usize| {
        let block = |x: usize| match [y, y + 1].map(|y| is_dark(x, y) == Some(true)) {
            [true, true] => '█',
            [true, false] => '▀',
            [false, true] => '▄',
            [false, false] => ' ',
        };
        format!("\x1b[30;107m{}\x1b[0m\n", String::from_iter((0..side).map(block)))
    };
    (0..side).step_by(2).map(line).collect()
}

fn begin_enrolment(client: &blocking::Client, user: &str, lead: &str) -> Result<String, CliError> {
    let begun = client.call("totp_begin", json!([user]), true)?;
    let screen = OutputSettings::for_stderr(false);
    let secret = screen.escape_to_single_line(begun["secret"].as_str().unwrap_or_default());
    match begun["qr"].as_array().filter(|_| screen.terminal) {
        Some(rows) => {
            print_stderr(&format!("{lead}Scan this, or type the key {secret}\n{}", draw_qr(rows)))
        }
        None => print_stderr(&format!("{lead}Type this key into your app: {secret}\n")),
    }
    Ok(secret.into_owned())
}

/// Goes on after `first`, the answer to the password alone. Codes come from standard input.
pub(super) fn finish(
    client: &blocking::Client,
    login: (&str, &Secret),
    (lifetime, enrols): (Option<Duration>, bool),
    first: Result<Login, Error>,
) -> Result<Login, CliError> {
    let (secret, mut refusal) = match first {
        Err(Error::Rpc(error)) if error.code == ErrorCode::CodeRequired => {
            let must_enrol = error.field.as_deref() == Some("secret");
            if enrols && !must_enrol {
                let hint = "an administrator removes it by `tiebeam user totp remove`";
                return Err(CliError::usage_with_hint("you have a second factor already", hint));
            }
            let lead = "Your group needs a second factor. ";
            let secret = must_enrol.then(|| begin_enrolment(client, login.0, lead)).transpose()?;
            (secret, CliError::from(Error::Rpc(error)))
        }
        Ok(_) if enrols => {
            (Some(begin_enrolment(client, login.0, "")?), CliError::usage("no code was given"))
        }
        other => return Ok(other?),
    };
    loop {
        let code = prompt::read_line("Code: ")?;
        if code.trim().is_empty() {
            return Err(refusal);
        }
        match client.login_with_code(login, lifetime, code.trim(), secret.as_deref()) {
            Err(Error::Rpc(error)) if error.code == ErrorCode::CodeRequired => {
                print_stderr("That code is wrong, or was used already.\n");
                refusal = Error::Rpc(error).into();
            }
            ended => return Ok(ended?),
        }
    }
}
