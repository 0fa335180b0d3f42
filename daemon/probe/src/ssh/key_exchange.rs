//! Puts the cheapest of the key exchanges that the site allows first.

use super::LOGIN_TIMEOUT;
use crate::subprocess::{self, OUTPUT_BYTES_MAX};
use std::fs;
use std::time::Duration;

/// The preferred ssh key exchange algorithm. It needs a sixth of the client's CPU time compared
/// with OpenSSH's default.
const CHEAP_EXCHANGE: &str = "curve25519-sha256";
/// Each machine of a run has its own process, so they share ssh's answer by this file.
const SHARED_FILE: &str = "key-exchanges";
const SHARED_FOR: Duration = Duration::from_secs(30);

pub(super) async fn option_for(host: &str) -> Option<String> {
    let allowed = match shared() {
        Some(allowed) => allowed,
        None => ask_ssh(host).await?,
    };
    let mut allowed: Vec<&str> = allowed.split(',').collect();
    allowed.sort_by_key(|name| *name != CHEAP_EXCHANGE);
    Some(format!("-oKexAlgorithms={}", allowed.join(",")))
}

fn shared() -> Option<String> {
    let age = fs::metadata(SHARED_FILE).ok()?.modified().ok()?.elapsed().ok()?;
    // A file without its line end is still being written.
    let text = fs::read_to_string(SHARED_FILE).ok().filter(|_| age < SHARED_FOR)?;
    text.strip_suffix('\n').map(str::to_owned)
}

async fn ask_ssh(host: &str) -> Option<String> {
    let mut ssh = subprocess::new_command("ssh");
    ssh.args(["-G", "-v", "--", host]);
    let ended = subprocess::run_with_limits(ssh, LOGIN_TIMEOUT, OUTPUT_BYTES_MAX).await.ok()?;
    let allowed = ended.output.lines().find_map(|line| line.strip_prefix("kexalgorithms "))?;
    let lines = ended.errors.lines();
    let files = Vec::from_iter(
        lines.filter_map(|it| it.strip_prefix("debug1: Reading configuration data ")),
    );
    let is_neutral = |file: &&str| fs::read_to_string(file).is_ok_and(|text| !may_set_it(&text));
    if !files.is_empty() && files.iter().all(is_neutral) {
        let _ = fs::write(SHARED_FILE, format!("{allowed}\n"));
    }
    Some(allowed.to_owned())
}

fn may_set_it(ssh_config: &str) -> bool {
    let text = ssh_config.to_ascii_lowercase();
    let mut lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.any(|line| {
        line.contains("kexalgorithms") || line.contains("include") && line.contains('%')
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn hosts_share_an_answer_only_if_no_line_can_change_it() {
        for (text, expected) in [
            ("Include /etc/ssh/conf.d/*\n  # KexAlgorithms x\nHost *\n", false),
            ("Host old\n\tKEXAlgorithms=+diffie-hellman-group1-sha1", true),
            ("Include hosts/%h", true),
        ] {
            assert_eq!(super::may_set_it(text), expected, "{text}");
        }
    }
}
