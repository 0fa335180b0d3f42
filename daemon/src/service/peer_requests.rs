//! Serves each [`PeerRequest`] at its route.

use super::peer_handler::{PeerResponse, error_response, plain_response};
use crate::background::certificates::key_report::KeyReportRequest;
use crate::background::health::FactsRequest;
use crate::background::health::support_archive::DebugRequest;
use crate::cluster::peer::PeerId;
use crate::controllers::user_sync::SyncRequest;
use crate::engine::Engine;
use crate::engine::checkpoint_signer::HistoryCheckpointSignRequest;
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use crate::engine::sign_on::EndBindPause;
use crate::features::databases::failover::StatusRequest;
use crate::features::devices::request_deadline::TimeLeftRequest;
use crate::features::files::fetch::HasAllFilesRequest;
use crate::features::plugins::UserRequest;
use crate::features::templates::servers::ReportsRequest;
use crate::features::templates::turns::{Grants, News};
use crate::pipeline::crash_guard::DeathsRequest;
use crate::pipeline::daemon_restart_request::RestartRequest;
use crate::pipeline::live_command_output::CommandOutputTailRequest;
use futures_util::future::BoxFuture;
use http::{Method, StatusCode};
use std::sync::Arc;
use tiebeam_databases::node_requests::NodeRequest;
use tiebeam_devices::firmware::image_store_protocol::FirmwareImageStoreRequest;
use tiebeam_devices::probe_protocol::DevicePollRequest;
use tiebeam_jobs::framework::environment::NodeWork;

type Handler = for<'a> fn(&'a Arc<Engine>, &'a str) -> BoxFuture<'a, Result<Vec<u8>, Refusal>>;

static ROUTES: [(Route, Handler); 20] = [
    row::<FactsRequest>(),
    row::<DebugRequest>(),
    row::<CommandOutputTailRequest>(),
    row::<DevicePollRequest>(),
    row::<RestartRequest>(),
    row::<FirmwareImageStoreRequest>(),
    row::<StatusRequest>(),
    row::<NodeRequest>(),
    row::<NodeWork>(),
    row::<ReportsRequest>(),
    row::<News>(),
    row::<Grants>(),
    row::<TimeLeftRequest>(),
    row::<HistoryCheckpointSignRequest>(),
    row::<HasAllFilesRequest>(),
    row::<UserRequest>(),
    row::<SyncRequest>(),
    row::<DeathsRequest>(),
    row::<EndBindPause>(),
    row::<KeyReportRequest>(),
];

const fn row<R: PeerRequest + 'static>() -> (Route, Handler) {
    (R::ROUTE, |engine, text| Box::pin(serve::<R>(engine, text)))
}

async fn serve<R: PeerRequest>(engine: &Arc<Engine>, text: &str) -> Result<Vec<u8>, Refusal> {
    let request = R::decode(text).ok_or(R::ROUTE.unreadable)?;
    Ok(serde_json::to_vec(&request.serve(engine).await?).unwrap_or_default())
}

pub(super) async fn route(
    engine: &Arc<Engine>,
    from: PeerId,
    (method, path): (&Method, &[&str]),
    body: &[u8],
) -> PeerResponse {
    let row = ROUTES
        .iter()
        .find(|(route, _)| route.method == method && path.first() == Some(&route.name));
    let served = match row {
        None => Err(Refusal::UNKNOWN),
        Some((Route { others_get: Some(refusal), .. }, _))
            if !engine.cluster.will_follow(from.raft_id).await =>
        {
            Err(*refusal)
        }
        Some((_, handler)) if method == Method::GET => handler(engine, &path[1..].join("/")).await,
        Some((_, handler)) => handler(engine, &String::from_utf8_lossy(body)).await,
    };
    match served {
        Ok(response) => plain_response(StatusCode::OK, response),
        Err(Refusal(status, why)) => error_response(status, why),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_and_senders_are_those_of_the_released_versions() {
        let names = |method: Method, is_master_only: bool| {
            let routes = ROUTES.iter().map(|(route, _)| route);
            let alike = routes
                .filter(|it| it.method == method && it.others_get.is_some() == is_master_only);
            Vec::from_iter(alike.map(|route| route.name)).join(" ")
        };
        assert_eq!(
            names(Method::GET, false),
            "facts debug database-statuses server-reports time-left has-all-files plugin-user \
             deaths key-report"
        );
        assert_eq!(names(Method::POST, false), "output server-news user-sync");
        assert_eq!(
            names(Method::POST, true),
            "survey life errand volume-query template-preview server-turns sign-checkpoint \
             end-bind-pause"
        );
    }

    #[test]
    fn encodings_are_those_of_the_released_versions() {
        fn check<R: PeerRequest>(text: &str) {
            assert_eq!(R::decode(text).map(|request| request.encode()).as_deref(), Some(text));
        }
        check::<FactsRequest>("");
        check::<HasAllFilesRequest>("");
        check::<DebugRequest>("-5/17");
        check::<RestartRequest>("");
        check::<RestartRequest>("3fa9");
        check::<StatusRequest>("18446744073709551615");
        check::<TimeLeftRequest>("57/reset");
        check::<UserRequest>("null");
    }
}
