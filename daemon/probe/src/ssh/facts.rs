//! Collects a device's facts in one ssh login: the script, and the parser of its output.

use super::{LOGIN_TIMEOUT, shell_quote};
use serde_json::json;
use std::collections::BTreeMap;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::check::{self, CheckResult, Failure, FailureKind};
use tiebeam_devices::config::Target;
use tiebeam_devices::probe_protocol::DeviceCredentials;
use tiebeam_devices::site_program::parse_number;

const PRELUDE: &str = "set -f; export LC_ALL=C;";
/// Shell code that sets `$t` to a working `timeout` command, so that checks which hang on a dead
/// file server do not pile up on the device. BusyBox's `timeout` needs `-t` before version 1.30.
const FIND_TIMEOUT: &str = "for t in 'timeout -s KILL 4' 'timeout -t 4 -s KILL' ''; do \
                            $t true 2>/dev/null && break; done;";
/// Shell code that replaces `mountpoint "$1"` on a device without that program, by searching
/// /proc/mounts. It first converts spaces in the path to `\040`, which is how the kernel writes
/// them in that file.
const IS_MOUNTED: &str = concat!(
    r#"cd -P "$1" || exit 1; grep -qF " $(pwd -P | sed 's/ /\\040/g') " /proc/mounts || "#,
    r#"{ echo "$1 is not a mountpoint"; exit 1; }"#
);
/// Prints the last lines of `$a` in the form that `is_same_boot` reads.
const JOIN_LINES: &str = r#"echo "$a" | tail -n 5 | sed '$!s/$/ |/'"#;
/// The exit status of a program that `timeout` killed.
const KILLED: &str = "137";

/// The check results that one ssh login collected, or the reason why the login failed.
pub type SshFacts = Result<BTreeMap<CheckKind, CheckResult>, Failure>;

/// The shell command whose output is the value of `check`.
fn shell_command_for_check(target: &Target, check: &CheckKind) -> Option<String> {
    let boot_id = target.ssh.as_ref().map_or(&[][..], |config| &config.boot_id);
    let first_word = |file: &str| format!("read a b </proc/{file} && echo $a");
    Some(match check {
        CheckKind::Boot if !boot_id.is_empty() => {
            // Only a failure's message needs standard error, which is no part of the id.
            let command = super::quote_command_line(boot_id);
            format!(r#"a=$({command} 2>/dev/null) || {{ {command}; exit 1; }}; {JOIN_LINES}"#)
        }
        CheckKind::Boot => first_word("sys/kernel/random/boot_id"),
        CheckKind::Uptime => first_word("uptime"),
        CheckKind::Load => first_word("loadavg"),
        CheckKind::Users => r#"a=$(who) && echo "$a" | sed /^$/d | wc -l"#.to_owned(),
        CheckKind::Jobs => concat!(
            r#"a=$($t ps -eo args) && echo "$a" | "#,
            r"sed -n 's/^slurmstepd: \[\([0-9]*\)\..*/\1/p' | sort -u | wc -l"
        )
        .to_owned(),
        CheckKind::Df(path) => format!("$t df -Pk {}", shell_quote(path)),
        CheckKind::Mount(path) => format!(
            "if command -v mountpoint >/dev/null; then $t mountpoint {path}; \
             else $t sh -c {} sh {path}; fi",
            shell_quote(IS_MOUNTED),
            path = shell_quote(path)
        ),
        _ => return None,
    })
}

/// Runs all `checks` in one ssh login. They run concurrently, so a hanging mount fails only its own
/// check.
pub async fn collect_facts(
    target: &Target,
    logins: &DeviceCredentials,
    checks: &[&CheckKind],
) -> SshFacts {
    let facts = checks.iter().enumerate().filter_map(|(at, check)| {
        Some(format!(
            " (o=$(exec 2>&1; {}); echo fact {at} $? $o) &",
            shell_command_for_check(target, check)?
        ))
    });
    let facts: String = facts.collect();
    let find_timeout = if facts.contains("$t ") { FIND_TIMEOUT } else { "" };
    let script = format!("{PRELUDE}{find_timeout}{facts} wait");
    let ended = super::run_script(target, logins, &script, LOGIN_TIMEOUT).await?;
    let cells = checks.iter().enumerate().map(|(at, check)| {
        let prefix = format!("fact {at} ");
        let line = ended.output.lines().find_map(|line| line.strip_prefix(&prefix));
        ((*check).clone(), parse_fact(check, line.unwrap_or(KILLED)))
    });
    Ok(cells.collect())
}

/// Parses a line that consists of an exit status and the command's output.
fn parse_fact(check: &CheckKind, line: &str) -> CheckResult {
    let (status, text) = line.split_once(' ').unwrap_or((line, ""));
    let value = match (check, status) {
        (CheckKind::Ssh, _) | (CheckKind::Mount(_), "0") => {
            return check::ok_check_result();
        }
        (_, KILLED) => {
            return Err(FailureKind::Silent.into_failure(format!("the device hangs at {check}")));
        }
        (CheckKind::Df(_) | CheckKind::Mount(_), "1" | "32") => {
            return Err(FailureKind::Bad.into_failure(text));
        }
        (CheckKind::Boot, "0") => Some(json!(check::sanitize_line(text))),
        (CheckKind::Uptime, "0") => text.split('.').next().and_then(parse_number),
        (CheckKind::Df(_), "0") => parse_df_free_gib(text).map(|free| json!(free)),
        (_, "0") => parse_number(text),
        _ => None,
    };
    value.ok_or_else(|| FailureKind::Failed.into_failure(format!("the device says: {text}")))
}

/// Parses the free space from `df`. Uses the column before the percentage, because file system
/// names and mount points may contain spaces.
fn parse_df_free_gib(table: &str) -> Option<f64> {
    let words: Vec<&str> = table.split(' ').collect();
    let before_percent = words.windows(2).filter(|pair| pair[1].ends_with('%'));
    let kib: f64 = before_percent.filter_map(|pair| pair[0].parse().ok()).next()?;
    Some((kib / f64::from(1 << 20) * 10.0).floor() / 10.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn df_gives_the_free_space_and_not_the_size() {
        let df = CheckKind::from_name("df:/my disk");
        let line = "0 Filesystem 1024-blocks Used Available Capacity Mounted on \
                    //nas/a b 9437184 7864320 1572864 84% /my disk";
        assert_eq!(parse_fact(&df, line), Ok(json!(1.5)));
        for (line, fault) in
            [("137", FailureKind::Silent), ("1 no", FailureKind::Bad), ("0 ?", FailureKind::Failed)]
        {
            assert_eq!(parse_fact(&df, line).unwrap_err().fault, fault);
        }
    }
}
