//! The main loop of the long-lived probe process. It reads one JSON line for each read-only
//! request, and writes one JSON line for each response.

use crate::parallel_device_poll;
use serde_json::{Value, json};
use std::io::Write;
use std::process::ExitCode;
use tiebeam_devices::check::FailureKind;
use tiebeam_devices::probe_protocol::DevicePollResult;
use tokio::sync::mpsc;

const UNREADABLE_REQUEST: &str = "this version cannot read the probe request";

/// The nice value of the probe process. The process has a low priority, so that the TLS handshakes
/// and logins of a poll of a thousand devices do not take CPU time from the daemon.
const NICENESS: i32 = if cfg!(feature = "normal-priority") { 0 } else { 10 };
/// Time for running polls to finish after the daemon has exited. They still have BMC sessions to
/// delete.
const SHUTDOWN_GRACE: std::time::Duration = std::time::Duration::from_secs(10);

/// Answers requests until the daemon closes the input.
pub async fn serve_stdin_requests() -> ExitCode {
    let _ = rustix::process::nice(NICENESS);
    // A site-defined check program must not gain privileges through setuid programs. The same rule
    // applies to the commands of jobs.
    let _ = rustix::thread::set_no_new_privs(true);
    let (read, mut lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| read.blocking_send(line))
    });
    let mut surveys = tokio::task::JoinSet::new();
    while let Some(line) = lines.recv().await {
        while surveys.try_join_next().is_some() {}
        surveys.spawn(async move {
            let response = format!("{}\n", json!(handle_request(&line).await));
            // Ignore write errors. If the daemon has exited, the input closes next.
            let _ = std::io::stdout().write_all(response.as_bytes());
        });
    }
    let _ = tokio::time::timeout(SHUTDOWN_GRACE, async {
        while surveys.join_next().await.is_some() {}
    })
    .await;
    ExitCode::SUCCESS
}

async fn handle_request(line: &str) -> (Value, DevicePollResult) {
    let request: Value = serde_json::from_str(line).unwrap_or_default();
    let number = request["number"].clone();
    match serde_json::from_value(request) {
        Ok(request) => (number, parallel_device_poll::run_probe_request(request).await),
        // Discard the parse error, because it might quote a secret.
        Err(_) => (number, Err(FailureKind::Failed.into_failure(UNREADABLE_REQUEST))),
    }
}
