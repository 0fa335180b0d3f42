//! The plain HTTP server on `images.listen`. It serves a firmware image to a BMC only while the
//! update job's transfer attempt is in progress.
//!
//! Each attempt has its own URL, and the node notes on its disk what it has sent. Before a further
//! attempt, the job closes the last one and asks that node. If the whole file went out, nothing is
//! sent again. If the node does not respond, only a failed task in the BMC allows another attempt.
//! An upload has no such fence.

use crate::engine::Engine;
use crate::features::devices::image_requests::transfer_marker_file_name;
use crate::features::files::with_file_store;
use bytes::Bytes;
use futures_util::stream;
use http::header::RANGE;
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioIo, TokioTimer};
use serde::Deserialize;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use subtle::ConstantTimeEq;
use tiebeam_devices::firmware::image::FirmwareImageFileInfo;
use tiebeam_devices::firmware::image_store_protocol::{
    FirmwareDownloadUrlParts, FirmwareTransferAttemptId, LOAD_S,
};
use tiebeam_proto::limits::HEAD_READ;
use tiebeamd_front::byte_range::RangeResponseHead;
use tiebeamd_store::file_store::FirmwareTransferMarkerKind;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

/// Limits concurrent transfers. Excess transfers wait, because many BMCs never retry after a 503.
static TRANSFERS: Semaphore = Semaphore::const_new(64);
/// Limits connections, so that this unauthenticated port cannot exhaust the daemon's file
/// descriptors.
static CONNECTIONS: Semaphore = Semaphore::const_new(512);
const CHUNK_BYTES: u64 = 256 << 10;
/// Timeout for a lagging node to apply the log entry that starts a firmware transfer attempt.
const CATCH_UP_WAIT: Duration = Duration::from_secs(3);

type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Serves firmware images over HTTP until the node stops.
pub async fn serve_firmware_images(engine: Arc<Engine>, listener: TcpListener) {
    let accept = || async { (CONNECTIONS.acquire().await, listener.accept().await) };
    while let Some((permit, accepted)) = engine.stop.run_until_cancelled(accept()).await {
        let Ok((stream, _)) = accepted else {
            engine.sleep_unless_stopped(Duration::from_millis(100)).await;
            continue;
        };
        let engine = engine.clone();
        tokio::spawn(async move {
            let service = hyper::service::service_fn(|request| {
                handle_image_download(engine.clone(), request)
            });
            let mut http = hyper::server::conn::http1::Builder::new();
            http.timer(TokioTimer::new()).header_read_timeout(HEAD_READ).title_case_headers(true);
            let served = http.serve_connection(TokioIo::new(stream), service);
            // Ignore errors. The update job detects a broken transfer from the progress markers
            // that the transfer writes to the image store.
            let _ = tokio::time::timeout(Duration::from_secs(LOAD_S), served).await;
            drop(permit);
        });
    }
}

/// Returns the firmware image that this node offers for a transfer attempt, if the local state
/// shows that the attempt is in progress.
fn image_for_active_transfer(
    engine: &Engine,
    attempt: FirmwareTransferAttemptId,
) -> Option<FirmwareDownloadUrlParts> {
    let state = engine.applied.state();
    let job = state.jobs.get(&attempt.job).filter(|job| {
        !job.has_ended() && !job.recorded.contains_key(&attempt.transfer_closed_memo_key())
    })?;
    let offer =
        FirmwareDownloadUrlParts::deserialize(job.recorded.get(&attempt.download_url_memo_key())?)
            .ok()?;
    (offer.node == engine.identity.node_id && engine.cluster.is_caught_up()).then_some(offer)
}

async fn resolve_image_url(engine: &Engine, path: &str) -> Option<(String, FirmwareImageFileInfo)> {
    let (attempt, code) = FirmwareTransferAttemptId::parse_download_path(path)?;
    if image_for_active_transfer(engine, attempt).is_none() {
        let _ = tokio::time::timeout(CATCH_UP_WAIT, engine.linearizable_state()).await;
    }
    let offer = image_for_active_transfer(engine, attempt)
        .filter(|offer| offer.code.as_bytes().ct_eq(code.as_bytes()).into())?;
    Some((transfer_marker_file_name(engine, attempt), offer.file))
}

async fn handle_image_download(
    engine: Arc<Engine>,
    request: Request<Incoming>,
) -> http::Result<Response<Body>> {
    let head = Response::builder();
    if ![Method::GET, Method::HEAD].contains(request.method()) {
        return head.status(StatusCode::METHOD_NOT_ALLOWED).body(Body::default());
    }
    let Some((attempt, file)) = resolve_image_url(&engine, request.uri().path()).await else {
        return head.status(StatusCode::NOT_FOUND).body(Body::default());
    };
    let RangeResponseHead { status, headers, range } =
        RangeResponseHead::for_range(request.headers().get(RANGE), file.bytes);
    let body = match request.method() == Method::HEAD || range.is_empty() {
        true => Body::default(),
        false => stream_image(engine, attempt, file, range).await,
    };
    let mut response = head.status(status).body(body)?;
    *response.headers_mut() = headers;
    Ok(response)
}

/// Streams a byte range of the image. The stream continues even if the update job ends meanwhile,
/// so that cancelling the job does not interrupt a BMC's download.
async fn stream_image(
    engine: Arc<Engine>,
    attempt: String,
    file: FirmwareImageFileInfo,
    range: Range<u64>,
) -> Body {
    let Range { start, end } = range;
    let pieces = stream::try_unfold((start, TRANSFERS.acquire().await), move |(at, turn)| {
        let engine = engine.clone();
        let attempt = attempt.clone();
        let file = file.clone();
        let next = end.min(at + CHUNK_BYTES);
        async move {
            if at == end {
                return Ok(None);
            }
            let piece = with_file_store(&engine, move |file_store| {
                let piece = file_store.read_chunk(&file.sha256, at, next - at)?;
                let mark = (next == file.bytes)
                    .then_some(FirmwareTransferMarkerKind::Whole)
                    .or((at == start).then_some(FirmwareTransferMarkerKind::Asked));
                mark.map_or(Ok(()), |mark| file_store.write_transfer_mark(&attempt, mark))?;
                if file_store.has_transfer_mark(&attempt, FirmwareTransferMarkerKind::Closed)? {
                    Err(io::Error::other("closed"))
                } else {
                    Ok(piece)
                }
            });
            Ok(Some((Frame::data(Bytes::from(piece.await?)), (next, turn))))
        }
    });
    StreamBody::new(pieces).boxed_unsync()
}
