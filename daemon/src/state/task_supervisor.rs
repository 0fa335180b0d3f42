//! Supervision of background tasks. Tokio ends a task that panics and lets the process live, so a
//! node without its scheduler would look healthy and start no job. Here such a failure stops the
//! node with status 70 and the task's name, and another node takes over.

use super::{PanicError, exit_fatally};
use futures_util::FutureExt;
use std::panic::AssertUnwindSafe;
use tokio_util::sync::CancellationToken;

#[derive(Debug, thiserror::Error)]
#[error("it ended although the node is running")]
struct TaskEndedEarlyError;

fn exit_on_task_failure(name: &str, why: &dyn std::error::Error) -> ! {
    exit_fatally(&format!("the task `{name}` failed"), why)
}

/// Runs a task that may end. A panic in the task stops the node.
pub async fn exit_on_task_panic(name: &'static str, task: impl Future<Output = ()>) {
    if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
        exit_on_task_failure(name, &PanicError::from(panic));
    }
}

/// Runs a loop that has to last until `stop` is cancelled. A panic or an early end stops the node.
pub async fn supervise_until_stopped(
    name: &'static str,
    stop: CancellationToken,
    task: impl Future<Output = ()>,
) {
    exit_on_task_panic(name, task).await;
    if !stop.is_cancelled() {
        exit_on_task_failure(name, &TaskEndedEarlyError);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    const INSIDE: &str = "TIEBEAM_TEST_TASK";

    /// The test runs itself in a child process, because a failed task ends the process.
    #[tokio::test]
    async fn a_loop_may_end_only_after_the_stop() {
        if let Ok(case) = std::env::var(INSIDE) {
            let stop = CancellationToken::new();
            let task = async {
                match case.as_str() {
                    "panics" => panic!("on purpose"),
                    "is stopped" => stop.cancel(),
                    _ => {}
                }
            };
            return supervise_until_stopped("example", stop.clone(), task).await;
        }
        for (case, status, message) in [
            ("panics", 70, "the task `example` failed: on purpose"),
            ("returns", 70, "the task `example` failed: it ended although the node is running"),
            ("is stopped", 0, ""),
        ] {
            let own = "state::task_supervisor::tests::a_loop_may_end_only_after_the_stop";
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.args([own, "--exact", "--nocapture"]).env(INSIDE, case);
            let ended = child.output().unwrap();
            let errors = String::from_utf8_lossy(&ended.stderr);
            assert_eq!(ended.status.code(), Some(status), "{case}: {errors}");
            assert!(errors.contains(message), "{case}: {errors}");
        }
    }
}
