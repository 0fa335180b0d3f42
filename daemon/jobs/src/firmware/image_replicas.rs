//! Finds the nodes that store an image's file, and the subset that serves images to BMCs.

use crate::{JobError, Run};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_devices::firmware::image::FirmwareImageFileInfo;
use tiebeam_devices::firmware::image_store_protocol::FirmwareImageStoreRequest;

/// The error message when no node can serve images to BMCs.
pub const NO_LISTENER: &str = "no node that is online has the setting images.listen";
/// Maximum number of half-second waits for nodes to come online. A newly elected master has not
/// heard from any node yet.
const ROUNDS: u32 = 10;

/// Sends a request to a member's image store.
pub async fn send_image_store_request<T: DeserializeOwned>(
    run: &Run,
    node: u32,
    request: FirmwareImageStoreRequest,
) -> Result<T, String> {
    serde_json::from_value(run.probe_and_image_access().call_image_store(node, request).await?)
        .map_err(|error| error.to_string())
}

/// The members that are online.
pub fn online_nodes(run: &Run) -> Vec<u32> {
    let state = run.environment().latest_state();
    state
        .members
        .keys()
        .copied()
        .filter(|node| run.cluster().node_state(*node) == MemberLiveness::Online)
        .collect()
}

/// Makes every online node fetch the image file if it lacks it. Returns the nodes that then have
/// the complete file and can serve it to BMCs. The inner error means that too few nodes have a
/// copy.
pub async fn ensure_replicated(
    run: &Run,
    file: &FirmwareImageFileInfo,
) -> Result<Result<Vec<u32>, String>, JobError> {
    let state = run.environment().latest_state();
    let mut round = 0;
    let needed = state.voters().count().min(2);
    loop {
        let nodes = online_nodes(run);
        let replicate = |node: &u32| {
            send_image_store_request::<bool>(
                run,
                *node,
                FirmwareImageStoreRequest::Keep(file.clone()),
            )
        };
        let answers = join_all(nodes.iter().map(replicate)).await;
        run.ensure_not_stopped()?;
        let copies = answers.iter().flatten().count();
        let serving = nodes.iter().zip(&answers).filter(|(_, serves)| **serves == Ok(true));
        let serving = Vec::from_iter(serving.map(|(node, _)| *node));
        round += 1;
        if copies >= needed && !serving.is_empty()
            || nodes.len() == state.members.len()
            || round == ROUNDS
        {
            return Ok(match copies {
                0 => Err(format!("the file {} is gone; run firmware_image_load again", file.name)),
                _ if copies < needed => Err(format!("only one node has the file {}", file.name)),
                _ => Ok(serving),
            });
        }
        run.clock().sleep(500).await;
    }
}
