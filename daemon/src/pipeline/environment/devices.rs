//! Sends a job's requests to the nodes' probes and image stores.

use super::DaemonJobEnvironment;
use crate::features::devices::{image_requests, probe_dispatch};
use async_trait::async_trait;
use serde_json::Value;
use tiebeam_devices::check::FailureKind;
use tiebeam_devices::firmware::image_store_protocol::FirmwareImageStoreRequest;
use tiebeam_devices::probe_protocol::{DevicePollRequest, DevicePollResult};
use tiebeam_jobs::framework::environment::Devices;

#[async_trait]
impl Devices for DaemonJobEnvironment {
    async fn send_probe_request(&self, node: u32, survey: DevicePollRequest) -> DevicePollResult {
        let is_live = self.facts.live.is_some();
        let pending = self.await_unless_stopped(async move {
            tokio::select! {
                found = probe_dispatch::probe_from_node(&self.engine, node, survey) => {
                    Some(found)
                }
                // On shutdown, abort the device query only if the job exists just in this node's
                // memory. Such a job cannot continue elsewhere, and its caller is waiting for a
                // response. A job in the replicated state must not fail here, because the next
                // master continues it.
                () = self.engine.stop.cancelled(), if !is_live => None,
            }
        });
        let stopped = || Err(FailureKind::Late.into_failure("the probe was stopped"));
        pending.await.flatten().unwrap_or_else(stopped)
    }

    async fn call_image_store(
        &self,
        node: u32,
        request: FirmwareImageStoreRequest,
    ) -> Result<Value, String> {
        let sent = image_requests::send_image_request(&self.engine, node, request);
        self.await_unless_stopped(sent).await.ok_or("the job was stopped")?
    }
}
