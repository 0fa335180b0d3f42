//! Replicates firmware image files. It fetches the files that the configuration references, and
//! deletes unreferenced files.

use crate::cluster::peer_rpc::{self, RESPONSE_TIMEOUT};
use crate::engine::Engine;
use crate::local::keys::cluster_key::random_bytes;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tiebeam_devices::firmware::image::{FirmwareFileNameSizeHash, images_from_config};
use tiebeam_proto::canonical::hex;
use tiebeamd_store::firmware_images::{FirmwareStagingDir, ImageStore};
use tokio::io::AsyncWriteExt;

/// Maximum bytes of an image in one response to another member.
pub const PIECE_BYTES: u64 = 4 << 20;
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Serializes fetches, because two hundred child jobs may request the same file at once.
static FETCH_LOCK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Runs `work` with the image store on a blocking thread.
pub async fn with_image_store<T: Send + 'static>(
    engine: &Engine,
    work: impl FnOnce(&ImageStore) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let image_store = engine.image_store.clone();
    tokio::task::spawn_blocking(move || work(&image_store)).await?
}

/// Creates a staging directory with a random name for an incoming image.
pub async fn new_staging_dir(engine: &Engine) -> io::Result<FirmwareStagingDir> {
    let name = hex(&random_bytes::<8>().map_err(io::Error::other)?);
    with_image_store(engine, move |image_store| image_store.create_staging_dir(&name)).await
}

/// Ensures that this node has a complete copy of `file`, and fetches it from another member if
/// necessary.
pub async fn ensure_local_copy(engine: &Engine, file: &FirmwareFileNameSizeHash) -> io::Result<()> {
    let _guard = FETCH_LOCK.lock().await;
    let digest = file.sha256.clone();
    if with_image_store(engine, move |image_store| Ok(image_store.has_intact_image(&digest)))
        .await?
    {
        return Ok(());
    }
    let settings = engine.settings.load_full();
    let state = engine.applied.state();
    if settings.images.listen.is_none()
        && !state.voters().any(|(node, _)| node == engine.identity.node_id)
    {
        return Err(io::Error::other("this node stores no images"));
    }
    if !engine.space.has_enough_space()
        || engine.space.free_and_total().0 < file.bytes + settings.disk.free_bytes_min.0
    {
        return Err(io::Error::other("the disk is nearly full"));
    }
    let mut fetched = Err(io::Error::other("no node has the file"));
    for member in engine.cluster.other_members() {
        if fetched.is_err() {
            fetched = fetch_image(engine, member, file).await;
        }
    }
    fetched
}

async fn fetch_image(
    engine: &Engine,
    member: u64,
    file: &FirmwareFileNameSizeHash,
) -> io::Result<()> {
    let staging = new_staging_dir(engine).await?;
    let digest = file.sha256.clone();
    if !tiebeamd_store::blobs::is_digest(&digest) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let mut copy = tokio::fs::File::create(staging.0.join(&digest)).await?;
    for at in (0..file.bytes).step_by(PIECE_BYTES as usize) {
        let piece = engine.cluster.request_peer(
            member,
            peer_rpc::build_get_request(format!("/image/{digest}/{at}")),
            RESPONSE_TIMEOUT,
        );
        copy.write_all(&piece.await.map_err(io::Error::other)?).await?;
    }
    copy.flush().await?;
    with_image_store(engine, move |image_store| image_store.commit_staged(&staging, &digest)).await
}

/// Fetches missing images and deletes unreferenced ones, until the node stops.
pub async fn run_image_replication(engine: Arc<Engine>) {
    while engine.sleep_unless_stopped(POLL_INTERVAL).await {
        if !engine.cluster.is_caught_up() {
            continue;
        }
        let mut referenced = BTreeSet::new();
        for (image, about) in images_from_config(&engine.applied.state().config) {
            if let Err(error) = ensure_local_copy(&engine, &about.file).await {
                tracing::debug!(image, %error, "no copy of an image is here");
            }
            referenced.insert(about.file.sha256);
        }
        if let Err(error) = with_image_store(&engine, move |image_store| {
            image_store.remove_expired_files(&referenced, SystemTime::now())
        })
        .await
        {
            tracing::warn!(%error, "cannot clean up the image directory");
        }
    }
}
