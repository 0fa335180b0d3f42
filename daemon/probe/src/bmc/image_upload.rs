//! Uploads an image as a request body, for BMCs that cannot download it. The file is streamed and
//! never fully in memory.

use super::firmware_update_requests::{
    PreparedBmcUpdateRequest, action_not_offered_error, build_target_parameters,
};
use super::redfish_client::{RedfishClient, RedfishRequestBody};
use super::update_service_discovery::RedfishUpdateServiceResources;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use serde_json::{Value, json};
use tiebeam_devices::check::{Failure, FailureKind, sanitized_string};
use tiebeam_devices::probe_action_request::BmcImageUploadRequest;
use tiebeam_devices::selector::json_array_strings;
use tokio::io::AsyncReadExt;

const MULTIPART: &str = "MultipartHttpPushUri";
/// The UpdateService property for Redfish's older upload method. The request body is only the image
/// file, from which the BMC determines the component to update.
const PLAIN: &str = "HttpPushUri";
const CHUNK_BYTES: usize = 1 << 16;

/// Whether an update service takes uploads.
pub fn supports_upload(service: &Value) -> bool {
    service[MULTIPART].is_string() || service[PLAIN].is_string()
}

/// Builds the path and the body of an upload request.
pub async fn build_upload_request(
    client: &mut RedfishClient<'_>,
    bmc: &RedfishUpdateServiceResources<'_>,
    upload: &BmcImageUploadRequest,
) -> Result<PreparedBmcUpdateRequest, Failure> {
    let service = &bmc.service;
    let max_bytes = service["MaxImageSizeBytes"].as_u64();
    if let Some(max_bytes) = max_bytes.filter(|max_bytes| upload.file.bytes > *max_bytes) {
        return Err(
            FailureKind::Refused.into_failure(format!("the BMC takes {max_bytes} bytes at most"))
        );
    }
    let Some(path) = sanitized_string(&service[MULTIPART]) else {
        let path = sanitized_string(&service[PLAIN]).ok_or_else(action_not_offered_error)?;
        let kind = "application/octet-stream".to_owned();
        return Ok(PreparedBmcUpdateRequest::Upload(
            path,
            streamed_file_payload(upload, kind, Default::default()).await?,
        ));
    };
    let mut parameters = build_target_parameters(client, bmc, &upload.item, true).await?;
    let offered = &service[format!("{MULTIPART}@Redfish.OperationApplyTimeSupport")];
    let time = if upload.at_once { "Immediate" } else { "OnReset" };
    if upload.at_once || json_array_strings(&offered["SupportedValues"]).any(|one| one == time) {
        parameters["@Redfish.OperationApplyTime"] = json!(time);
    }
    // Derive the boundary from the file's hash, so that the file cannot contain it.
    let boundary = format!("tiebeam-{:.40}", upload.file.sha256);
    let start = |name: &str, kind: &str| {
        format!(
            "--{boundary}\r\nContent-Disposition: form-data; name={name}\r\n\
             Content-Type: {kind}\r\n\r\n"
        )
    };
    let file = format!("\"UpdateFile\"; filename=\"{}\"", upload.file.url_safe_name());
    let before = start("\"UpdateParameters\"", "application/json")
        + &format!("{parameters}\r\n")
        + &start(&file, "application/octet-stream");
    let around = (before, format!("\r\n--{boundary}--\r\n"));
    let kind = format!("multipart/form-data; boundary={boundary}");
    Ok(PreparedBmcUpdateRequest::Upload(path, streamed_file_payload(upload, kind, around).await?))
}

/// Streams the node's copy of the file, between the strings `before` and `after`.
async fn streamed_file_payload(
    upload: &BmcImageUploadRequest,
    kind: String,
    (before, after): (String, String),
) -> Result<RedfishRequestBody, Failure> {
    let lacking = || FailureKind::Failed.into_failure("the node has no complete copy of the file");
    let file = tokio::fs::File::open(upload.copy.as_ref().ok_or_else(lacking)?).await;
    let pieces = stream::try_unfold(file.map_err(|_| lacking())?, |mut file| async {
        let mut piece = Vec::with_capacity(CHUNK_BYTES);
        let is_more = file.read_buf(&mut piece).await? > 0;
        Ok(is_more.then(|| (Bytes::from(piece), file)))
    });
    let bytes = upload.file.bytes + (before.len() + after.len()) as u64;
    let as_stream = |text: String| stream::iter((!text.is_empty()).then(|| Ok(Bytes::from(text))));
    let frames = as_stream(before).chain(pieces).chain(as_stream(after)).map_ok(Frame::data);
    Ok(RedfishRequestBody {
        type_and_length: Some((kind, bytes)),
        body: StreamBody::new(frames).boxed_unsync(),
        if_match: None,
    })
}
