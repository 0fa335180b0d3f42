//! Answers the other members' requests for stored files.

use super::peer_handler::{PeerResponse, error_response, plain_response};
use crate::cluster::peer::PeerId;
use crate::engine::Engine;
use crate::features::files::fetch::{self, ChunkRoute, FILE_ROUTE, FetchError, IMAGE_ROUTE};
use crate::features::files::{upload_replication, with_file_store};
use bytes::Bytes;
use http::{Method, StatusCode};
use std::sync::Arc;

pub(super) async fn route_request(
    engine: Arc<Engine>,
    from: PeerId,
    route: (&Method, &[&str]),
    body: &[u8],
) -> PeerResponse {
    match route {
        (&Method::GET, ["image", digest, at]) => {
            serve_chunk(&engine, IMAGE_ROUTE, digest, at).await
        }
        (&Method::GET, ["file", digest, at]) => serve_chunk(&engine, FILE_ROUTE, digest, at).await,
        (&Method::POST, ["file-store"]) => fetch_uploaded_file(engine, from, body).await,
        (&Method::POST, ["file-bytes"]) => {
            let stored = upload_replication::store_here(&engine, Bytes::copy_from_slice(body));
            store_response(stored.await.map(drop))
        }
        (&Method::POST, ["file-copy"]) => handle_file_sync_request(&engine, body).await,
        _ => super::peer_requests::route(&engine, from, route, body).await,
    }
}

async fn serve_chunk(engine: &Engine, route: ChunkRoute, digest: &str, at: &str) -> PeerResponse {
    let digest = digest.to_owned();
    let at = at.parse().unwrap_or(u64::MAX);
    let bytes = route.chunk_bytes as u64;
    match with_file_store(engine, move |store| store.read_chunk(&digest, at, bytes)).await {
        Ok(chunk) => plain_response(StatusCode::OK, chunk),
        Err(_) => error_response(StatusCode::NOT_FOUND, "that file is not here"),
    }
}

/// Fetches and stores a copy of a file that a client has just uploaded to the requesting member.
/// That member needs copies on a majority of the voters before it lists the file.
async fn fetch_uploaded_file(engine: Arc<Engine>, from: PeerId, body: &[u8]) -> PeerResponse {
    let Ok(content) = serde_json::from_slice(body) else {
        return error_response(StatusCode::BAD_REQUEST, "the request cannot be read");
    };
    store_response(
        fetch::fetch_file_if_missing(&engine, content, FILE_ROUTE, Some(from.raft_id)).await,
    )
}

fn store_response(stored: Result<(), FetchError>) -> PeerResponse {
    match stored {
        Ok(()) => plain_response(StatusCode::OK, Bytes::new()),
        Err(error @ FetchError::DiskFull) => {
            plain_response(StatusCode::INSUFFICIENT_STORAGE, error.to_string())
        }
        Err(error) => plain_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

async fn handle_file_sync_request(engine: &Arc<Engine>, body: &[u8]) -> PeerResponse {
    let Ok(request) = serde_json::from_slice(body) else {
        return error_response(StatusCode::BAD_REQUEST, "the request cannot be read");
    };
    upload_replication::sync_path_once_job_applied(engine, &request).await;
    plain_response(StatusCode::OK, Bytes::new())
}
