//! Uploads and deletions. Each ends as one job, which runs on the master.
//!
//! An upload is listed only after a majority of the voters has its bytes. A node that dies before
//! that leaves nothing but unreferenced bytes, which the sweep deletes.

use super::{TRANSFERS_MAX, acquire_transfer, stopping_error};
use crate::background::file_replication::fetch::{self, FileStoreError};
use crate::background::file_replication::majority::{self, CopyRequest};
use crate::background::file_replication::with_file_store;
use crate::cluster::peer_download::append_chunk;
use crate::engine::Engine;
use crate::pipeline::admission_limits::is_disk_refusal;
use crate::service::client_service::run_or_forward;
use bytes::Bytes;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::bucket_files::{FILE_BYTES_MAX, FileContent, FilePutRefusal};
use tiebeam_core::file_digest::FileDigest;
use tiebeam_proto::outcome::UNFINISHED;
use tiebeam_proto::{ErrorCode, Params, ResultObject, RpcError};
use tiebeamd_front::bucket_request::{BucketError, BucketReply, UploadBody};
use tiebeamd_front::service_trait::RpcCallContext;
use tiebeamd_store::crash_point::crash_point;
use tiebeamd_store::file_store::CommitReceipt;
use tokio::sync::Semaphore;

static UPLOADS: Semaphore = Semaphore::const_new(TRANSFERS_MAX);
/// The bytes that are collected for one write.
const BATCH_BYTES: usize = 512 << 10;
/// The time that an upload waits for an election before it is refused.
const MASTER_WAIT: Duration = Duration::from_secs(6);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const JOB_ATTEMPTS_MAX: u32 = 3;

fn put_refusal(refusal: FilePutRefusal) -> BucketError {
    let status = match refusal {
        FilePutRefusal::InvalidPath(_) => StatusCode::BAD_REQUEST,
        FilePutRefusal::NoBucket(_) => StatusCode::NOT_FOUND,
        FilePutRefusal::InTheWay(_) => StatusCode::CONFLICT,
        FilePutRefusal::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        FilePutRefusal::TooManyFiles => StatusCode::INSUFFICIENT_STORAGE,
    };
    BucketError::new(status, refusal)
}

fn store_error(error: impl Into<FileStoreError>) -> BucketError {
    match error.into() {
        FileStoreError::DiskFull => BucketError::new(
            StatusCode::INSUFFICIENT_STORAGE,
            "this node's disk has no room for the file; make room, or lower disk.free_bytes_min",
        ),
        other => BucketError::unavailable(format!("this node cannot store the file: {other}")),
    }
}

fn job_refusal(error: RpcError) -> BucketError {
    let status = match error.code {
        ErrorCode::LoginRequired => StatusCode::UNAUTHORIZED,
        ErrorCode::Forbidden => StatusCode::FORBIDDEN,
        _ if is_disk_refusal(&error) => StatusCode::INSUFFICIENT_STORAGE,
        _ if error.is_no_such() => StatusCode::NOT_FOUND,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    BucketError::new(status, error.with_hint())
}

/// Collects about `BATCH_BYTES` of the body. An empty batch is its end.
async fn next_batch(body: &mut UploadBody) -> Result<Bytes, BucketError> {
    let mut batch = Vec::new();
    while batch.len() < BATCH_BYTES
        && let Some(chunk) = body.next_chunk().await?
    {
        batch.extend_from_slice(&chunk);
    }
    Ok(batch.into())
}

/// Streams the body into this node's store.
async fn receive(
    engine: &Engine,
    body: &mut UploadBody,
) -> Result<(FileContent, CommitReceipt), BucketError> {
    let mut file =
        with_file_store(engine, |store| store.begin_receive()).await.map_err(store_error)?;
    let mut batch = next_batch(body).await?;
    while !batch.is_empty() {
        if file.bytes() + batch.len() as u64 > FILE_BYTES_MAX {
            return Err(put_refusal(FilePutRefusal::TooLarge));
        }
        if !fetch::has_room_for(engine, batch.len() as u64) {
            return Err(store_error(FileStoreError::DiskFull));
        }
        let (written, next) = tokio::join!(append_chunk(file, batch), next_batch(body));
        file = written.map_err(store_error)?;
        batch = next?;
        crash_point("upload.batch.after");
    }
    let sha256 =
        FileDigest::parse(&file.digest()).ok_or_else(|| store_error(FileStoreError::Missing))?;
    let content = FileContent { sha256, bytes: file.bytes() };
    let receipt = with_file_store(engine, |store| store.commit(file)).await.map_err(store_error)?;
    Ok((content, receipt))
}

async fn wait_for_master(engine: &Engine) -> Result<(), BucketError> {
    let elected = async {
        while engine.cluster.online_leader().is_none() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    };
    let waited = tokio::time::timeout(MASTER_WAIT, elected).await;
    waited.map_err(|_| BucketError::unavailable("there is no master now, so no file can change"))
}

/// Runs the job on the master, once, and waits for the members' copies.
async fn run_job(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    job: &str,
    path: &str,
    mut params: Value,
) -> Result<BucketReply, BucketError> {
    params["path"] = json!(path);
    let request_id = engine.keys.cluster.fresh_nonce().map_err(BucketError::unavailable)?;
    let arguments = vec![json!(job), json!({"params": params, "request_id": request_id})];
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
            answer => break answer.map_err(job_refusal)?,
        }
    };
    let result = ResultObject::deserialize(answer).map_err(BucketError::unavailable)?;
    let ResultObject { result_jobid: job, result_desc: why, .. } = result;
    match result.result_code {
        0 => crash_point("upload.job.after"),
        UNFINISHED => return Err(BucketError::unavailable(format!("job {job} has not ended yet"))),
        _ => return Err(BucketError::new(StatusCode::CONFLICT, format!("job {job}: {why}"))),
    }
    let request = CopyRequest { path: path.to_owned(), job };
    call.stop.run_until_cancelled(majority::wait_for_copies(engine, &request)).await;
    Ok(BucketReply::Done)
}

pub(super) async fn upload(
    engine: &Arc<Engine>,
    mut call: RpcCallContext,
    path: &str,
    body: &mut UploadBody,
) -> Result<BucketReply, BucketError> {
    let announced = body.announced_bytes().unwrap_or(0);
    engine.applied.state().check_file_put(path, announced).map_err(put_refusal)?;
    if !fetch::has_room_for(engine, announced) {
        return Err(store_error(FileStoreError::DiskFull));
    }
    let store = async {
        wait_for_master(engine).await?;
        let _permit = acquire_transfer(&UPLOADS).await?;
        let (content, receipt) = receive(engine, body).await?;
        crash_point("upload.store.after");
        majority::store_on_majority(engine, content, receipt).await.map_err(
            |refusal| match refusal.has_full_disk {
                true => BucketError::new(StatusCode::INSUFFICIENT_STORAGE, refusal),
                false => BucketError::unavailable(refusal),
            },
        )?;
        crash_point("upload.majority.after");
        Ok(content)
    };
    let content = call.stop.run_until_cancelled(store).await.ok_or_else(stopping_error)??;
    Arc::make_mut(&mut call.facts).bytes = content.bytes;
    run_job(engine, &call, "file_put", path, json!(content)).await.map_err(|error| {
        // The bucket may have changed during the upload.
        let recheck = engine.applied.state().check_file_put(path, content.bytes);
        recheck.err().map_or(error, put_refusal)
    })
}

pub(super) async fn delete(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    path: &str,
) -> Result<BucketReply, BucketError> {
    run_job(engine, call, "file_delete", path, json!({})).await
}
