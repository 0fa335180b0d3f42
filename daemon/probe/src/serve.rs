//! The probe for surveys: one JSON line in for each request, one line out for each answer.

use crate::survey;
use serde_json::{Value, json};
use std::io::Write;
use std::process::ExitCode;
use tiebeam_devices::cell::CheckFailureKind;
use tiebeam_devices::probe_protocol::SurveyResult;
use tokio::sync::mpsc;

/// A thousand handshakes and logins must not slow the daemon's other calls down.
const NICENESS: i32 = 10;
/// Time for the polls under way when the daemon has gone: they have sessions to delete.
const LAST_LOOKS: std::time::Duration = std::time::Duration::from_secs(10);

/// Answers requests until the daemon closes the input.
pub async fn serve() -> ExitCode {
    let _ = rustix::process::nice(NICENESS);
    // As for commands: setuid programs give nothing to a site's check.
    let _ = rustix::thread::set_no_new_privs(true);
    let (read, mut lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| read.blocking_send(line))
    });
    let mut looks = tokio::task::JoinSet::new();
    while let Some(line) = lines.recv().await {
        while looks.try_join_next().is_some() {}
        looks.spawn(async move {
            let answer = format!("{}\n", json!(answer(&line).await));
            // If the daemon has gone, the input ends next.
            let _ = std::io::stdout().write_all(answer.as_bytes());
        });
    }
    let _ = tokio::time::timeout(LAST_LOOKS, async { while looks.join_next().await.is_some() {} })
        .await;
    ExitCode::SUCCESS
}

async fn answer(line: &str) -> (Value, SurveyResult) {
    let request: Value = serde_json::from_str(line).unwrap_or_default();
    let number = request["number"].clone();
    match serde_json::from_value(request) {
        Ok(request) => (number, survey::run(request).await),
        // The error might quote a secret.
        Err(_) => {
            (number, Err(CheckFailureKind::Failed.because("this version cannot read the survey")))
        }
    }
}
