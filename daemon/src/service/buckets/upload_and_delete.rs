//! Handles HTTP uploads and deletions of bucket files. Each request ends with one job on the
//! master, which updates the replicated list of files.
//!
//! An uploaded file is listed only after a majority of the voters has stored its bytes. If a node
//! dies before that, only unreferenced bytes remain, and the periodic file sweep deletes them.

use super::{TRANSFERS_MAX, acquire_transfer_permit, stopping_error};
use crate::cluster::peer_download::append_chunk;
use crate::engine::Engine;
use crate::features::files::fetch::{self, FetchError};
use crate::features::files::upload_replication::{self, SyncRequest};
use crate::features::files::with_file_store;
use crate::pipeline::admission_limits::is_disk_full_error;
use crate::service::client_service::run_or_forward;
use bytes::Bytes;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::bucket_files::{BucketFileValidationError, FILE_BYTES_MAX, FileDigestAndSize};
use tiebeam_core::feature_level::SITE_SAFETY;
use tiebeam_core::file_digest::FileDigest;
use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_jobs::FilePrecondition;
use tiebeam_proto::outcome::UNFINISHED;
use tiebeam_proto::{ErrorCode, Outcome, Params, ResultObject, RpcError};
use tiebeamd_front::bucket_request_types::{
    BucketEndpointErrorResponse, BucketHttpReply, IncomingBucketUploadBody,
};
use tiebeamd_front::service_trait::RpcCallContext;
use tiebeamd_store::crash_point::crash_point;
use tiebeamd_store::file_store::FileStoreCommitReceipt;
use tokio::sync::Semaphore;

static UPLOADS: Semaphore = Semaphore::const_new(TRANSFERS_MAX);
/// The number of uploaded bytes that are buffered for one disk write.
const BATCH_BYTES: usize = 512 << 10;
/// The time that an upload waits for a master to be elected. If there is still no master, the
/// upload is refused.
const MASTER_WAIT: Duration = Duration::from_secs(6);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const JOB_ATTEMPTS_MAX: u32 = 3;

fn file_put_error_to_http(refusal: BucketFileValidationError) -> BucketEndpointErrorResponse {
    let status = match refusal {
        BucketFileValidationError::InvalidPath(_) => StatusCode::BAD_REQUEST,
        BucketFileValidationError::NoBucket(_) => StatusCode::NOT_FOUND,
        BucketFileValidationError::InTheWay(_) => StatusCode::CONFLICT,
        BucketFileValidationError::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        BucketFileValidationError::TooManyFiles => StatusCode::INSUFFICIENT_STORAGE,
    };
    BucketEndpointErrorResponse::new(status, refusal)
}

fn store_error_to_http(error: impl Into<FetchError>) -> BucketEndpointErrorResponse {
    match error.into() {
        FetchError::DiskFull => BucketEndpointErrorResponse::new(
            StatusCode::INSUFFICIENT_STORAGE,
            "this node's disk has no room for the file; make room, or lower disk.free_bytes_min",
        ),
        other => BucketEndpointErrorResponse::unavailable(format!(
            "this node cannot store the file: {other}"
        )),
    }
}

fn rpc_error_to_http(error: RpcError) -> BucketEndpointErrorResponse {
    let status = match error.code {
        ErrorCode::LoginRequired => StatusCode::UNAUTHORIZED,
        ErrorCode::Forbidden => StatusCode::FORBIDDEN,
        _ if is_disk_full_error(&error) => StatusCode::INSUFFICIENT_STORAGE,
        _ if error.is_no_such() => StatusCode::NOT_FOUND,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    BucketEndpointErrorResponse::new(status, error.with_hint())
}

/// Reads about `BATCH_BYTES` of the request body. Returns an empty batch at the end of the body.
async fn read_body_batch(
    body: &mut IncomingBucketUploadBody,
) -> Result<Bytes, BucketEndpointErrorResponse> {
    let mut batch = Vec::new();
    while batch.len() < BATCH_BYTES
        && let Some(chunk) = body.next_chunk().await?
    {
        batch.extend_from_slice(&chunk);
    }
    Ok(batch.into())
}

/// Streams the body into this node's store.
async fn receive_upload(
    engine: &Engine,
    mut batch: Bytes,
    body: &mut IncomingBucketUploadBody,
) -> Result<(FileDigestAndSize, FileStoreCommitReceipt), BucketEndpointErrorResponse> {
    let mut file = with_file_store(engine, |store| store.begin_receive())
        .await
        .map_err(store_error_to_http)?;
    while !batch.is_empty() {
        if file.bytes() + batch.len() as u64 > FILE_BYTES_MAX {
            return Err(file_put_error_to_http(BucketFileValidationError::TooLarge));
        }
        if !fetch::has_room_for(engine, batch.len() as u64) {
            return Err(store_error_to_http(FetchError::DiskFull));
        }
        let (written, next) = tokio::join!(append_chunk(file, batch), read_body_batch(body));
        file = written.map_err(store_error_to_http)?;
        batch = next?;
        crash_point("upload.batch.after");
    }
    let sha256 = FileDigest::parse(&file.digest())
        .ok_or_else(|| store_error_to_http(FetchError::Missing))?;
    let content = FileDigestAndSize { sha256, bytes: file.bytes() };
    let receipt =
        with_file_store(engine, |store| store.commit(file)).await.map_err(store_error_to_http)?;
    Ok((content, receipt))
}

async fn wait_for_master(engine: &Engine) -> Result<(), BucketEndpointErrorResponse> {
    let elected = async {
        while engine.cluster.online_leader().is_none() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    };
    let waited = tokio::time::timeout(MASTER_WAIT, elected).await;
    waited.map_err(|_| {
        BucketEndpointErrorResponse::unavailable("there is no master now, so no file can change")
    })
}

/// What the caller says of an upload or a deletion.
pub(super) struct FileChange {
    pub precondition: FilePrecondition,
    pub reason: Option<String>,
}

/// Checks the change before its bytes arrive, and returns its job's options. The job checks the
/// precondition again under the file's lock. An older master would refuse those parameters.
fn job_options(
    engine: &Engine,
    path: &str,
    FileChange { precondition, reason }: &FileChange,
) -> Result<Value, BucketEndpointErrorResponse> {
    let state = engine.applied.state();
    let failed = |why| BucketEndpointErrorResponse::new(StatusCode::PRECONDITION_FAILED, why);
    precondition.check(&state, path).map_err(failed)?;
    let params = if state.feature_level >= SITE_SAFETY { json!(precondition) } else { json!({}) };
    let options = json!({"params": params, "reason": reason});
    CallOptions::parse(&options).map_err(|error| {
        BucketEndpointErrorResponse::new(StatusCode::BAD_REQUEST, error.with_hint())
    })?;
    Ok(options)
}

/// Runs `file_put` or `file_delete` on the master, then waits until the reachable members have
/// updated their copies of the file. Retries use the same request id, so the job runs at most once.
async fn run_file_job(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    job: &str,
    path: &str,
    mut options: Value,
) -> Result<BucketHttpReply, BucketEndpointErrorResponse> {
    options["params"]["path"] = json!(path);
    let request_id =
        engine.keys.cluster.generate_nonce().map_err(BucketEndpointErrorResponse::unavailable)?;
    options["request_id"] = json!(request_id);
    let arguments = vec![json!(job), options];
    let mut attempts = 1;
    let answer = loop {
        let arguments = Params::Positional(arguments.clone());
        match run_or_forward(engine, call.clone(), "job_exec", arguments).await {
            Err(error)
                if error.code == ErrorCode::OutcomeUnknown && attempts < JOB_ATTEMPTS_MAX =>
            {
                attempts += 1;
                tokio::time::sleep(RETRY_DELAY).await;
            }
            answer => break answer.map_err(rpc_error_to_http)?,
        }
    };
    let result =
        ResultObject::deserialize(answer).map_err(BucketEndpointErrorResponse::unavailable)?;
    let ResultObject { result_jobid: job, result_desc: why, .. } = result;
    match result.result_code {
        0 => crash_point("upload.job.after"),
        UNFINISHED => {
            return Err(BucketEndpointErrorResponse::unavailable(format!(
                "job {job} has not ended yet"
            )));
        }
        _ => {
            let is_unmet = result.result_name.eq_ignore_ascii_case(Outcome::Conflict.name());
            let status =
                if is_unmet { StatusCode::PRECONDITION_FAILED } else { StatusCode::CONFLICT };
            return Err(BucketEndpointErrorResponse::new(status, format!("job {job}: {why}")));
        }
    }
    let request = SyncRequest { path: path.to_owned(), job };
    call.stop
        .run_until_cancelled(upload_replication::sync_file_on_online_members(engine, &request))
        .await;
    Ok(BucketHttpReply::Done)
}

pub(super) async fn upload(
    engine: &Arc<Engine>,
    mut call: RpcCallContext,
    path: &str,
    change: &FileChange,
    body: &mut IncomingBucketUploadBody,
) -> Result<BucketHttpReply, BucketEndpointErrorResponse> {
    let announced = body.content_length().unwrap_or(0);
    engine.applied.state().check_bucket_upload(path, announced).map_err(file_put_error_to_http)?;
    let mut options = job_options(engine, path, change)?;
    if !fetch::has_room_for(engine, announced) {
        return Err(store_error_to_http(FetchError::DiskFull));
    }
    let store = async {
        wait_for_master(engine).await?;
        let _permit = acquire_transfer_permit(&UPLOADS).await?;
        let first = read_body_batch(body).await?;
        let (content, stored) = if first.len() <= upload_replication::INLINE_BYTES_MAX {
            let content = upload_replication::content_of(&first);
            (
                content,
                upload_replication::store_bytes(engine, first)
                    .await
                    .map_err(store_error_to_http)?,
            )
        } else {
            let (content, receipt) = receive_upload(engine, first, body).await?;
            crash_point("upload.store.after");
            (content, upload_replication::store_on_majority(engine, content, receipt).await)
        };
        stored.map_err(|refusal| match refusal.has_full_disk {
            true => BucketEndpointErrorResponse::new(StatusCode::INSUFFICIENT_STORAGE, refusal),
            false => BucketEndpointErrorResponse::unavailable(refusal),
        })?;
        crash_point("upload.majority.after");
        Ok(content)
    };
    let content = call.stop.run_until_cancelled(store).await.ok_or_else(stopping_error)??;
    Arc::make_mut(&mut call.facts).bytes = content.bytes;
    options["params"]["sha256"] = json!(content.sha256);
    options["params"]["bytes"] = json!(content.bytes);
    run_file_job(engine, &call, "file_put", path, options).await.map_err(|error| {
        // The `file_put` job may have failed because the bucket changed during the upload, for
        // example because the bucket was deleted. Validate the upload against the current state
        // again. If that fails, its error gives the client a more specific HTTP status than the
        // job's error.
        let recheck = engine.applied.state().check_bucket_upload(path, content.bytes);
        recheck.err().map_or(error, file_put_error_to_http)
    })
}

pub(super) async fn delete(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    path: &str,
    change: &FileChange,
) -> Result<BucketHttpReply, BucketEndpointErrorResponse> {
    let options = job_options(engine, path, change)?;
    run_file_job(engine, call, "file_delete", path, options).await
}
