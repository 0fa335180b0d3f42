//! Renders a template on a node for the dry run of a change. Such a job is one log entry and has no
//! commands, so the master sends the node its texts and values in a peer request.

use super::command::preview_input;
use crate::engine::Engine;
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use crate::features::SetupError::{Failed, Refused};
use std::io;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_jobs::framework::environment::NodeWork;
use tiebeam_proto::rollout::TemplateRolloutStepResult;
use tiebeam_render::{RenderInput, SUBCOMMAND};
use tokio::io::AsyncWriteExt;
use tokio::sync::Semaphore;
use zeroize::Zeroizing;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(15);
/// Each process may take 256 MiB, and every holder of a permit can ask for dry runs.
static PROCESSES: Semaphore = Semaphore::const_new(2);

async fn render(engine: &Engine, input: &RenderInput) -> io::Result<Vec<u8>> {
    let _permit = PROCESSES.acquire().await;
    let mut command = tokio::process::Command::new(engine.host.daemon_binary_path());
    command.arg(SUBCOMMAND).env_clear().kill_on_drop(true);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(&Zeroizing::new(serde_json::to_vec(input)?)).await?;
    }
    Ok(child.wait_with_output().await?.stdout)
}

/// Returns `None` if this node cannot try the template now.
async fn preview_here(engine: &Engine, work: NodeWork) -> Option<TemplateRolloutStepResult> {
    let failure = |why: String| {
        let mut report = TemplateRolloutStepResult::default();
        report.error = Some(why);
        report
    };
    let input = match preview_input(engine, work, &mut Vec::new()) {
        Ok(input) => input,
        Err(Failed(why) | Refused(why)) => return Some(failure(why)),
    };
    let output = tokio::time::timeout(TIMEOUT, render(engine, &input)).await.ok()?.ok()?;
    let crashed = |_| failure("rendering crashed; a text may take 256 MiB of memory".to_owned());
    Some(serde_json::from_slice(&output).unwrap_or_else(crashed))
}

pub(crate) async fn preview_on(
    engine: &Arc<Engine>,
    node: u32,
    work: NodeWork,
) -> Option<TemplateRolloutStepResult> {
    // The dry run holds its job's locks, so a node that goes offline is not awaited.
    let gone = async {
        while engine.is_online(node) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        answer = engine.request_if_online(node, work, TIMEOUT) => answer?,
        () = gone => None,
    }
}

impl PeerRequest for NodeWork {
    const ROUTE: Route = Route::post("template-preview").master_only();
    type Response = Option<TemplateRolloutStepResult>;

    async fn serve(self, engine: &Arc<Engine>) -> Result<Self::Response, Refusal> {
        Ok(preview_here(engine, self).await)
    }
}
