//! Tells another node which keys this one uses. The answer contains no key.

use crate::engine::Engine;
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use crate::local::keys::ca_files;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tiebeam_jobs::framework::rotation::KeyReport;

#[derive(Serialize, Deserialize)]
pub struct KeyReportRequest;

impl PeerRequest for KeyReportRequest {
    const ROUTE: Route = Route::get("key-report");
    type Response = KeyReport;

    async fn serve(self, engine: &Arc<Engine>) -> Result<KeyReport, Refusal> {
        let served_steps = *engine.ca_files.lock();
        let data = &engine.data;
        let mut held = ca_files::all(data, &engine.applied.state().ca).unwrap_or_default();
        held.retain(|ca| ca_files::key_of(data, ca).is_ok());
        let is_clean = ca_files::spare_keys(data, &held).is_ok_and(|spare| spare.is_empty());
        Ok(KeyReport {
            cluster_key: engine.keys.cluster.newest_key_number(),
            ca_keys: held.into_iter().map(|ca| ca.fingerprint).collect(),
            ca_steps: if is_clean { served_steps } else { None },
        })
    }
}

pub async fn request(engine: &Arc<Engine>, node: u32) -> Option<KeyReport> {
    engine
        .request_if_online(node, KeyReportRequest, crate::cluster::peer_rpc::RESPONSE_TIMEOUT)
        .await
}
