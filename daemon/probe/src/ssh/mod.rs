//! Logs in to devices with the OpenSSH client, so that the site's keys, jump hosts and known hosts
//! apply.

pub mod facts;
mod key_exchange;

use crate::live_output::LiveOutput;
use crate::result_cache::{ProbeCacheAgeLimit, ProbeResultCache};
use crate::subprocess::{self, OUTPUT_BYTES_MAX, SubprocessOutput};
use std::io::{Seek, SeekFrom};
use std::time::Duration;
use tiebeam_devices::check::{Failure, FailureKind, SSH_CONNECTION_CLOSED, SSH_PORT_CLOSED};
use tiebeam_devices::config::Target;
use tiebeam_devices::probe_protocol::DeviceCredentials;
use tokio::process::Command;

/// The timeout of a login.
pub const LOGIN_TIMEOUT: Duration = Duration::from_secs(8);
/// The exit status of ssh for a failure of its own.
const SSH_FAILED: i32 = 255;
/// Every script prints this line first, on both streams. It proves that the login succeeded, and it
/// parts the script's output from the banner and from what the login shell prints.
const GREETING: &str = "tiebeam-logged-in\n";
/// The host alias in a temporary known-hosts file that contains one pinned host key.
const ALIAS: &str = "device";

/// The site's ssh configuration of a host is cached for this long.
const CONFIG_CACHE_TTL: Duration = Duration::from_secs(600);

static EXCHANGES: ProbeResultCache<Option<String>> = ProbeResultCache::new();

/// ssh options that a site cannot override. A shared connection would bypass the pinned host key,
/// and forwarding would give a device access to this node.
const OPTIONS: [&str; 10] = [
    "BatchMode=yes",
    "ClearAllForwardings=yes",
    "ConnectTimeout=6",
    "ControlPath=none",
    "ForwardAgent=no",
    "ForwardX11=no",
    "HashKnownHosts=no",
    "LogLevel=INFO",
    "RemoteCommand=none",
    "UpdateHostKeys=no",
];

/// Maps ssh's messages to failure kinds. The first match counts.
const MESSAGES: [(&str, FailureKind, &str); 12] = [
    (
        "IDENTIFICATION HAS CHANGED",
        FailureKind::Changed,
        "the host key has changed; see device_trust",
    ),
    (
        "Host key verification failed",
        FailureKind::Refused,
        "the host key is not pinned; run device_trust",
    ),
    ("Load key \"/dev/stdin\"", FailureKind::Failed, "the credential is no private key for ssh"),
    ("Permission denied (", FailureKind::Refused, "the ssh login is denied"),
    ("Too many authentication", FailureKind::Refused, "the ssh login is denied"),
    ("Connection refused", FailureKind::Refused, SSH_PORT_CLOSED),
    ("Connection timed out", FailureKind::Silent, "no answer to ssh"),
    ("Operation timed out", FailureKind::Silent, "no answer to ssh"),
    ("Timeout, server ", FailureKind::Silent, "no answer to ssh"),
    ("No route to host", FailureKind::Silent, "no answer to ssh"),
    ("Connection closed", FailureKind::Refused, SSH_CONNECTION_CLOSED),
    ("Connection reset", FailureKind::Refused, SSH_CONNECTION_CLOSED),
];

/// A temporary file in the probe's directory, deleted on drop. It never holds a secret.
struct TempKnownHostsFile(String);

impl TempKnownHostsFile {
    fn new(content: &str) -> Result<TempKnownHostsFile, Failure> {
        let file = TempKnownHostsFile(format!("ssh-{}", uuid::Uuid::now_v7().simple()));
        match std::fs::write(&file.0, content) {
            Ok(()) => Ok(file),
            Err(error) => {
                Err(FailureKind::Failed.into_failure(format!("cannot write for ssh: {error}")))
            }
        }
    }

    /// Makes this file the only known-hosts file of `command`.
    fn use_as_known_hosts(&self, command: &mut Command) {
        command
            .arg(format!("-oUserKnownHostsFile={}", self.0))
            .arg(format!("-oHostKeyAlias={ALIAS}"));
        command.args([
            "-oGlobalKnownHostsFile=/dev/null",
            "-oCheckHostIP=no",
            "-oVerifyHostKeyDNS=no",
        ]);
    }
}

impl Drop for TempKnownHostsFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Quotes one argument for the device's shell. Backslashes and `!` are escaped outside the quotes,
/// because fish and csh interpret them even inside.
pub fn shell_quote(word: &str) -> String {
    let escape = |c: char| if "'\\!".contains(c) { format!("'\\{c}'") } else { c.to_string() };
    format!("'{}'", word.chars().map(escape).collect::<String>())
}

/// Quotes and joins `argv` into a command line for the device's shell.
pub fn quote_command_line(argv: &[String]) -> String {
    Vec::from_iter(argv.iter().map(|word| shell_quote(word))).join(" ")
}

async fn invoke_ssh(
    mut ssh: Command,
    target: &Target,
    line: &str,
    limit: Duration,
    live: &[LiveOutput],
) -> Result<SubprocessOutput, Failure> {
    let fresh =
        ProbeCacheAgeLimit { began: tokio::time::Instant::now(), max_age: CONFIG_CACHE_TTL };
    ssh.args(
        EXCHANGES
            .get_or_compute(
                &target.address.host,
                fresh,
                key_exchange::option_for(&target.address.host),
            )
            .await,
    );
    ssh.args(["-n", "-T"]).args(OPTIONS.map(|option| format!("-o{option}")));
    ssh.args(target.address.port.map(|port| format!("-p{port}")));
    ssh.args(["--", &target.address.host, line]);
    subprocess::run_and_pass_on(ssh, limit, OUTPUT_BYTES_MAX, live).await
}

/// Classifies a failed login. ssh's messages include the server's banner, which may contain
/// anything, so they are only matched if ssh itself has failed.
fn classify_login_failure(ended: &SubprocessOutput) -> Failure {
    let printed = ended.output.trim();
    if !printed.is_empty() || ended.status.is_some_and(|status| status != SSH_FAILED) {
        let message = if printed.is_empty() { ended.last_error_line() } else { printed };
        return FailureKind::Refused
            .into_failure(format!("the ssh account cannot run `sh`: {message}"));
    }
    match MESSAGES.iter().find(|(message, ..)| ended.errors.contains(message)) {
        Some((_, fault, why)) => fault.into_failure(why),
        None if ended.timed_out => FailureKind::Silent.into_failure("no answer to ssh"),
        None => FailureKind::Failed.into_failure(ended.last_error_line()),
    }
}

/// Runs an `sh` script on the device. An error means that the login failed.
pub async fn run_script(
    target: &Target,
    logins: &DeviceCredentials,
    script: &str,
    limit: Duration,
) -> Result<SubprocessOutput, Failure> {
    run_script_live(target, logins, script, limit, &[]).await
}

/// Like [`run_script`], and passes the script's own output on to `live`.
pub async fn run_script_live(
    target: &Target,
    logins: &DeviceCredentials,
    script: &str,
    limit: Duration,
    live: &[LiveOutput],
) -> Result<SubprocessOutput, Failure> {
    let config = target
        .ssh
        .as_ref()
        .ok_or_else(|| FailureKind::Skipped.into_failure("the device has no ssh"))?;
    let mut ssh = subprocess::new_command("ssh");
    ssh.arg("-oStrictHostKeyChecking=yes");
    let pin =
        target.pins.ssh.as_ref().map(|key| TempKnownHostsFile::new(&format!("{ALIAS} {key}\n")));
    let pin = pin.transpose()?;
    pin.iter().for_each(|file| file.use_as_known_hosts(&mut ssh));
    let mut user = config.user.as_ref();
    if config.credential.is_some() {
        let login = crate::credential_lookup::find_credential(logins, config.credential.as_ref())?;
        user = user.or(Some(&login.user));
        // Pass the private key as an in-memory file on standard input, because ssh closes every
        // other inherited file descriptor. ssh also forwards its standard input to the device, so
        // seek to the end of the file to leave nothing to forward. ssh can still read the key,
        // because opening `/dev/stdin` for `-i` starts at offset 0.
        let mut key = subprocess::create_memory_file(&format!(
            "{}\n",
            login.secret.trim().replace('\r', "")
        ))?;
        let _ = key.seek(SeekFrom::End(0));
        ssh.stdin(key).args(["-oIdentitiesOnly=yes", "-i/dev/stdin"]);
    }
    ssh.args(user.map(|user| format!("-l{user}")));
    // Run the script with `sh` explicitly, because the login shell may be csh or fish.
    let greet = format!("echo {}", GREETING.trim());
    let line = format!("exec sh -c {}", shell_quote(&format!("{greet} >&2; {greet}; {script}")));
    live.iter().for_each(|stream| stream.skip_until(GREETING));
    let ended = invoke_ssh(ssh, target, &line, limit, live).await?;
    let Some((_, output)) = ended.output.split_once(GREETING) else {
        return Err(classify_login_failure(&ended));
    };
    live.iter().for_each(LiveOutput::stop_skipping);
    // A site that merges the streams on the device gets both greetings on standard output.
    let output = output.strip_prefix(GREETING).unwrap_or(output).to_owned();
    let errors = ended.errors.split_once(GREETING).map_or(&*ended.errors, |it| it.1).to_owned();
    Ok(SubprocessOutput { output, errors, ..ended })
}

/// Fetches the host key without logging in. A key that differs from the pinned key is an error.
pub async fn fetch_host_key(target: &Target) -> Result<String, Failure> {
    let pinned = target.pins.ssh.as_ref().map(|key| format!("{ALIAS} {key}\n"));
    let known = TempKnownHostsFile::new(&pinned.unwrap_or_default())?;
    let mut ssh = subprocess::new_command("ssh");
    ssh.args(["-oStrictHostKeyChecking=accept-new", "-oPreferredAuthentications=none"]);
    known.use_as_known_hosts(&mut ssh);
    let ended = invoke_ssh(ssh, target, "true", LOGIN_TIMEOUT, &[]).await?;
    let has_passed = ended.status == Some(0) || ended.errors.contains("Permission denied (");
    let keys = std::fs::read_to_string(&known.0).unwrap_or_default();
    let key = keys.lines().find_map(|line| line.strip_prefix(ALIAS)).filter(|_| has_passed);
    key.map(|key| key.trim().to_owned()).ok_or_else(|| classify_login_failure(&ended))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reboot escalates after these failures, but not after a denied login.
    #[test]
    fn only_a_closed_port_or_connection_counts_as_closed() {
        let closed = MESSAGES.iter().filter(|(_, kind, why)| kind.into_failure(*why).is_closed());
        let messages = Vec::from_iter(closed.map(|(message, ..)| *message));
        assert_eq!(messages, ["Connection refused", "Connection closed", "Connection reset"]);
    }
}
