//! The plain HTTP server on `images.listen`. It serves a firmware image to a BMC only while the
//! update job's transfer attempt is in progress.

use crate::background::image_replication::with_image_store;
use crate::engine::Engine;
use crate::pipeline::firmware_image_requests::transfer_mark_name;
use bytes::Bytes;
use futures_util::stream;
use http::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, RANGE};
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
use tiebeam_devices::firmware::image::FirmwareFileNameSizeHash;
use tiebeam_devices::firmware::image_store_protocol::{
    FirmwareDownloadUrlParts, ImageTransferId, LOAD_S,
};
use tiebeam_proto::limits::HEAD_READ;
use tiebeamd_store::firmware_images::ImageTransferMarkerKind;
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
fn active_image_offer(
    engine: &Engine,
    attempt: ImageTransferId,
) -> Option<FirmwareDownloadUrlParts> {
    let state = engine.applied.state();
    let job = state
        .jobs
        .get(&attempt.job)
        .filter(|job| !job.has_ended() && !job.recorded.contains_key(&attempt.closed_key()))?;
    let offer =
        FirmwareDownloadUrlParts::deserialize(job.recorded.get(&attempt.image_offer_key())?)
            .ok()?;
    (offer.node == engine.identity.node_id && engine.cluster.is_caught_up()).then_some(offer)
}

async fn resolve_image_url(
    engine: &Engine,
    path: &str,
) -> Option<(String, FirmwareFileNameSizeHash)> {
    let (attempt, code) = ImageTransferId::parse_download_path(path)?;
    if active_image_offer(engine, attempt).is_none() {
        let _ = tokio::time::timeout(CATCH_UP_WAIT, engine.linearizable_state()).await;
    }
    let offer = active_image_offer(engine, attempt)
        .filter(|offer| offer.code.as_bytes().ct_eq(code.as_bytes()).into())?;
    Some((transfer_mark_name(engine, attempt), offer.file))
}

/// Parses a `Range` header with a single range. Other forms are ignored, as HTTP allows.
fn parse_range(header: &str, bytes: u64) -> Option<Range<u64>> {
    Some(match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", last) => bytes.saturating_sub(last.parse().ok()?)..bytes,
        (first, "") => first.parse().ok()?..bytes,
        (first, last) => {
            first.parse().ok()?..last.parse::<u64>().ok()?.saturating_add(1).min(bytes)
        }
    })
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
    let bytes = file.bytes;
    let wanted = request.headers().get(RANGE);
    let (head, range) = match wanted.and_then(|header| parse_range(header.to_str().ok()?, bytes)) {
        None => (head, 0..bytes),
        Some(range) if range.is_empty() => {
            let head = head.status(StatusCode::RANGE_NOT_SATISFIABLE);
            return head.header(CONTENT_RANGE, format!("bytes */{bytes}")).body(Body::default());
        }
        Some(range) => {
            let content_range = format!("bytes {}-{}/{bytes}", range.start, range.end - 1);
            (head.status(StatusCode::PARTIAL_CONTENT).header(CONTENT_RANGE, content_range), range)
        }
    };
    let head = head.header(CONTENT_LENGTH, range.end - range.start).header(ACCEPT_RANGES, "bytes");
    let is_head = request.method() == Method::HEAD;
    let body =
        if is_head { Body::default() } else { stream_image(engine, attempt, file, range).await };
    head.header(CONTENT_TYPE, "application/octet-stream").body(body)
}

/// Streams a range of the image. A transfer that has begun outlives its job, so that a cancel does
/// not interrupt a BMC's download.
async fn stream_image(
    engine: Arc<Engine>,
    attempt: String,
    file: FirmwareFileNameSizeHash,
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
            let piece = with_image_store(&engine, move |image_store| {
                let piece = image_store.read_chunk(&file.sha256, at, next - at)?;
                let mark = (next == file.bytes)
                    .then_some(ImageTransferMarkerKind::Whole)
                    .or((at == start).then_some(ImageTransferMarkerKind::Asked));
                mark.map_or(Ok(()), |mark| image_store.write_transfer_mark(&attempt, mark))?;
                if image_store.has_transfer_mark(&attempt, ImageTransferMarkerKind::Closed)? {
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
