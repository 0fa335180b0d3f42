//! Serves the buckets over HTTP: listings, downloads, uploads and deletions.

mod authorization;
mod downloads;
mod upload_and_delete;

use crate::engine::Engine;
use http::StatusCode;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::bucket_files;
use tiebeam_jobs::FilePrecondition;
use tiebeamd_front::bucket_request_types::{
    BucketEndpointErrorResponse, BucketHttpReply, FileBucketHttpOperation,
    IncomingBucketUploadBody, IncomingFileBucketHttpRequest, SILENCE_MAX,
};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The maximum number of concurrent transfers of each kind: uploads, anonymous downloads and
/// authenticated downloads. The limits are separate, so that anonymous clients cannot starve the
/// others.
const TRANSFERS_MAX: usize = 64;
const READ_INDEX_WAIT: Duration = Duration::from_secs(5);

async fn acquire_transfer_permit(
    permits: &'static Semaphore,
) -> Result<SemaphorePermit<'static>, BucketEndpointErrorResponse> {
    let permit = tokio::time::timeout(SILENCE_MAX, permits.acquire()).await;
    permit.ok().and_then(Result::ok).ok_or_else(|| {
        BucketEndpointErrorResponse::unavailable(format!(
            "this node runs {TRANSFERS_MAX} transfers; try again"
        ))
    })
}

/// Returns the replicated state after a linearizable read, so that a download sees every
/// acknowledged upload. Returns `None` without a master.
async fn linearizable_state(
    engine: &Engine,
) -> Result<Option<Arc<State>>, BucketEndpointErrorResponse> {
    let has_master = || engine.cluster.online_leader().is_some();
    if has_master() {
        tokio::select! {
            Ok(state) = engine.linearizable_state() => return Ok(Some(state)),
            () = crate::background::isolation::wait(engine) => {}
            () = tokio::time::sleep(READ_INDEX_WAIT) => {}
        }
    }
    if !has_master() {
        return Ok(None);
    }
    Err(BucketEndpointErrorResponse::unavailable("this node is behind the master; use another one"))
}

fn stopping_error() -> BucketEndpointErrorResponse {
    BucketEndpointErrorResponse::unavailable("this node is stopping; use another one")
}

fn no_bucket_error(name: &str) -> BucketEndpointErrorResponse {
    let text = bucket_files::BucketFileValidationError::NoBucket(name.to_owned());
    BucketEndpointErrorResponse::new(StatusCode::NOT_FOUND, text)
}

pub(super) async fn handle_request(
    engine: Arc<Engine>,
    mut request: IncomingFileBucketHttpRequest,
    body: &mut IncomingBucketUploadBody,
) -> Result<BucketHttpReply, BucketEndpointErrorResponse> {
    let path = std::mem::take(&mut request.path);
    let bucket = bucket_files::bucket_of(&path);
    let is_read = request.operation == FileBucketHttpOperation::Read;
    let is_listing = is_read && path.strip_suffix('/').unwrap_or(&path) == bucket;
    let checked = match is_listing {
        true if path.is_empty() => Ok(()),
        true => bucket_files::check_bucket_name(bucket),
        false => bucket_files::check_file_path(&path),
    };
    checked.map_err(|rule| BucketEndpointErrorResponse::new(StatusCode::BAD_REQUEST, rule))?;
    let newest = linearizable_state(&engine).await?;
    // The local state keeps downloads working without a quorum.
    let state = newest.clone().unwrap_or_else(|| engine.applied.state());
    // Two kinds of request need no login. One is a read of a public bucket. The other is a request
    // on the BucketFS port for the list of buckets or for an unknown bucket, because BucketFS
    // clients expect bucket names to be public.
    let is_open = request.is_bucketfs_port && (path.is_empty() || !state.has_bucket(bucket))
        || is_read && state.is_public_bucket(bucket);
    if !is_open {
        if newest.is_none() && engine.settings.load().files.private_needs_master {
            let text = "there is no master, and this node has `files.private_needs_master`";
            return Err(BucketEndpointErrorResponse::unavailable(text));
        }
        authorization::authorize(&engine, &state, &mut request, bucket).await?;
    }
    let precondition =
        FilePrecondition { if_match: request.if_match, if_none_match: request.if_none_match };
    let change = upload_and_delete::FileChange { precondition, reason: request.reason };
    match request.operation {
        _ if path.is_empty() => Ok(downloads::list_buckets(&state)),
        _ if !state.has_bucket(bucket) => Err(no_bucket_error(bucket)),
        FileBucketHttpOperation::Read if is_listing => Ok(downloads::list_files(&state, bucket)),
        FileBucketHttpOperation::Read => {
            let limits = match is_open {
                true => &downloads::PUBLIC_DOWNLOADS,
                false => &downloads::PRIVATE_DOWNLOADS,
            };
            downloads::open_file(&engine, &state, &path, limits, request.call.stop).await
        }
        FileBucketHttpOperation::Upload => {
            upload_and_delete::upload(&engine, request.call, &path, &change, body).await
        }
        FileBucketHttpOperation::Delete => {
            upload_and_delete::delete(&engine, &request.call, &path, &change).await
        }
    }
}
