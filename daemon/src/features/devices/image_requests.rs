//! Handles a job's requests to a node's store of firmware images.

use crate::cluster::peer_rpc::RESPONSE_TIMEOUT;
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use crate::engine::{Engine, probe_process};
use crate::features::files::{firmware_images, with_file_store};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_devices::firmware::image_store_protocol::{
    FirmwareImageStoreRequest, FirmwareImportRequest, FirmwareImportResult,
    FirmwareTransferAttemptId, FirmwareTransferCompleteness, LOAD_S,
};
use tiebeam_devices::network_address::ValidatedNetworkAddress;
use tiebeam_proto::report;
use tiebeamd_store::file_store::FirmwareTransferMarkerKind;
use tokio::io::AsyncWriteExt;

/// Sends a request to a member's image store.
///
/// # Errors
/// A message that gives the member's error, or says that it did not respond.
pub async fn send_image_request(
    engine: &Arc<Engine>,
    node: u32,
    image_request: FirmwareImageStoreRequest,
) -> Result<Value, String> {
    let is_long = matches!(
        image_request,
        FirmwareImageStoreRequest::Load(_) | FirmwareImageStoreRequest::Keep(_)
    );
    let limit = if is_long { Duration::from_secs(LOAD_S) } else { RESPONSE_TIMEOUT };
    let goes_offline = async {
        while engine.sleep_unless_stopped(Duration::from_secs(1)).await
            && !engine.cluster.is_offline(node)
        {}
    };
    let answer = tokio::select! {
        answer = engine.request(node, image_request, limit) => answer,
        () = goes_offline, if node != engine.identity.node_id => {
            return Err("it does not answer".to_owned());
        }
    };
    answer.map_err(|error| report::chain(&error))?
}

/// Handles a request to this member's image store.
///
/// # Errors
/// A message that gives the reason for the failure.
async fn handle_image_request(
    engine: &Engine,
    request: FirmwareImageStoreRequest,
) -> Result<Value, String> {
    let serves = engine.settings.load().images.listen.is_some();
    let done = match request {
        FirmwareImageStoreRequest::Load(import) => {
            import_images(engine, *import).await.map(|loaded| json!(loaded))
        }
        FirmwareImageStoreRequest::Keep(file) => {
            firmware_images::fetch_image_if_missing(engine, &file).await.and(Ok(json!(serves)))
        }
        FirmwareImageStoreRequest::Locate(bmc) => {
            image_server_address_for_bmc(engine, &bmc).await.map(|address| json!(address))
        }
        FirmwareImageStoreRequest::Count(attempt) => {
            query_or_close_image_transfer(engine, attempt, false).await.map(|state| json!(state))
        }
        FirmwareImageStoreRequest::Close(attempt) => {
            query_or_close_image_transfer(engine, attempt, true).await.map(|state| json!(state))
        }
    };
    done.map_err(|error| error.to_string())
}

/// Returns the name of the marker files that track one attempt of a BMC to download a firmware
/// image. A restored cluster may reuse job ids.
pub fn transfer_marker_file_name(
    engine: &Engine,
    FirmwareTransferAttemptId { job, nth }: FirmwareTransferAttemptId,
) -> String {
    format!("{}-{job}-{nth}", engine.applied.state().incarnation_id())
}

async fn query_or_close_image_transfer(
    engine: &Engine,
    attempt: FirmwareTransferAttemptId,
    closes: bool,
) -> io::Result<FirmwareTransferCompleteness> {
    let name = transfer_marker_file_name(engine, attempt);
    with_file_store(engine, move |file_store| {
        if closes {
            file_store.write_transfer_mark(&name, FirmwareTransferMarkerKind::Closed)?;
        }
        Ok(
            match (
                file_store.has_transfer_mark(&name, FirmwareTransferMarkerKind::Asked)?,
                file_store.has_transfer_mark(&name, FirmwareTransferMarkerKind::Whole)?,
            ) {
                (_, true) => FirmwareTransferCompleteness::Whole,
                (true, _) => FirmwareTransferCompleteness::Part,
                _ => FirmwareTransferCompleteness::Nothing,
            },
        )
    })
    .await
}

/// The IP address and port at which a BMC reaches this node's image listener. BMCs often have no
/// DNS, and see a different address than clients do.
async fn image_server_address_for_bmc(
    engine: &Engine,
    bmc: &ValidatedNetworkAddress,
) -> io::Result<SocketAddr> {
    let settings = engine.settings.load().images.clone();
    let own = settings
        .advertise
        .or(settings.listen)
        .ok_or_else(|| io::Error::other("it has no images.listen"))?;
    if !own.ip().is_unspecified() {
        return Ok(own);
    }
    // Connecting a UDP socket sends nothing. It only selects the local address from the routing
    // table.
    let socket = tokio::net::UdpSocket::bind((own.ip(), 0)).await?;
    socket.connect((bmc.host.as_str(), own.port())).await?;
    Ok(SocketAddr::new(socket.local_addr()?.ip().to_canonical(), own.port()))
}

async fn import_images(
    engine: &Engine,
    mut request: FirmwareImportRequest,
) -> io::Result<FirmwareImportResult> {
    super::probe_dispatch::decrypt_credentials(engine, &mut request.logins).await;
    request.folder.clone_from(&engine.settings.load().images.folder);
    let inbox = firmware_images::new_staging_dir(engine).await?;
    let mut child = probe_process::spawn_probe(
        engine.host.daemon_binary_path(),
        tiebeamd_probe::LOAD,
        &inbox.0,
    )?;
    let request_json = zeroize::Zeroizing::new(serde_json::to_vec(&request)?);
    child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?.write_all(&request_json).await?;
    let ended = child.wait_with_output().await?;
    let loaded = serde_json::from_slice(&ended.stdout)
        .unwrap_or(Err(format!("the reader ended with {}", ended.status)));
    let loaded: FirmwareImportResult = loaded.map_err(io::Error::other)?;
    with_file_store(engine, move |file_store| {
        let digests =
            loaded.images.iter().filter_map(|(_, fields)| fields["file"]["sha256"].as_str());
        BTreeSet::from_iter(digests)
            .into_iter()
            .try_for_each(|digest| file_store.commit_staged(&inbox, digest))?;
        Ok(loaded)
    })
    .await
}

impl PeerRequest for FirmwareImageStoreRequest {
    const ROUTE: Route = Route::post("errand").master_only();
    type Response = Result<Value, String>;

    async fn serve(self, engine: &Arc<Engine>) -> Result<Self::Response, Refusal> {
        Ok(handle_image_request(engine, self).await)
    }
}
