//! Tells another node which keys this one uses. The answer contains no key.

use crate::engine::Engine;
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tiebeam_jobs::framework::rotation::KeyReport;

#[derive(Serialize, Deserialize)]
pub struct KeyReportRequest;

impl PeerRequest for KeyReportRequest {
    const ROUTE: Route = Route::get("key-report");
    type Response = KeyReport;

    async fn serve(self, engine: &Arc<Engine>) -> Result<KeyReport, Refusal> {
        Ok(KeyReport { cluster_key: engine.keys.cluster.newest_key_number() })
    }
}

pub async fn request(engine: &Arc<Engine>, node: u32) -> Option<KeyReport> {
    engine
        .request_if_online(node, KeyReportRequest, crate::cluster::peer_rpc::RESPONSE_TIMEOUT)
        .await
}
