//! Renders a template on a node for the dry run of a change. Such a job is one log entry and has no
//! commands, so the master sends the node its texts and values in a peer request.

use super::plugin_command::NodeCommandSetupError::{Failed, Refused};
use super::template_rollout_command::preview_input;
use crate::cluster::peer_rpc::build_post_request;
use crate::engine::Engine;
use std::io;
use std::process::Stdio;
use std::time::Duration;
use tiebeam_jobs::environment_traits::NodeWork;
use tiebeam_proto::rollout::TemplateRolloutStepResult;
use tiebeamd_host::managed_files::{SUBCOMMAND, TemplateRolloutSubprocessInput};
use tokio::io::AsyncWriteExt;
use tokio::sync::Semaphore;
use zeroize::Zeroizing;

pub const ROUTE: &str = "template-preview";
const TIMEOUT: Duration = Duration::from_secs(15);
/// Each process may take 256 MiB, and every holder of a permit can ask for dry runs.
static PROCESSES: Semaphore = Semaphore::const_new(2);

async fn render(engine: &Engine, input: &TemplateRolloutSubprocessInput) -> io::Result<Vec<u8>> {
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
pub async fn preview_here(engine: &Engine, work: NodeWork) -> Option<TemplateRolloutStepResult> {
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

pub(super) async fn preview_on(
    engine: &Engine,
    node: u32,
    work: NodeWork,
) -> Option<TemplateRolloutStepResult> {
    if node == engine.identity.node_id {
        return preview_here(engine, work).await;
    }
    let member = engine.applied.state().members.get(&node).map(|member| member.raft_id);
    let member = member.filter(|member| engine.cluster.is_online(*member))?;
    let request = build_post_request(format!("/{ROUTE}"), serde_json::to_string(&work).ok()?);
    // The dry run holds its job's locks, so a node that goes offline is not awaited.
    let gone = async {
        while engine.cluster.is_online(member) {
            tokio::time::sleep(super::node_command_dispatch::POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        answer = engine.cluster.request_peer(member, request, TIMEOUT) => {
            serde_json::from_slice(&answer.ok()?).ok()?
        }
        () = gone => None,
    }
}
