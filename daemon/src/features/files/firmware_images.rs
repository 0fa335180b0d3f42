//! Fetches the firmware images and plug-ins that the configuration references.

use super::fetch::{self, FILE_ROUTE, FetchError, IMAGE_ROUTE};
use super::with_file_store;
use crate::engine::Engine;
use crate::local::keys::cluster_key::random_bytes;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::bucket_files::FileDigestAndSize;
use tiebeam_core::file_digest::FileDigest;
use tiebeam_devices::firmware::image::{FirmwareImageFileInfo, images_from_config};
use tiebeam_proto::canonical::hex;
use tiebeamd_store::file_store::FirmwareStagingDir;

const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Creates a staging directory with a random name for an incoming image.
pub async fn new_staging_dir(engine: &Engine) -> io::Result<FirmwareStagingDir> {
    let name = hex(&random_bytes::<8>().map_err(io::Error::other)?);
    with_file_store(engine, move |file_store| file_store.create_staging_dir(&name)).await
}

/// Ensures that this node has a complete copy of `file`, and fetches it from another member if
/// necessary.
pub async fn fetch_image_if_missing(
    engine: &Engine,
    file: &FirmwareImageFileInfo,
) -> io::Result<()> {
    let sha256 = FileDigest::parse(&file.sha256).ok_or(io::ErrorKind::InvalidInput)?;
    let keeps_images = engine.settings.load().images.listen.is_some()
        || engine.applied.state().voters().any(|(node, _)| node == engine.identity.node_id);
    if !keeps_images && engine.file_store.file_size(&file.sha256).is_none() {
        return Err(io::Error::other("this node stores no images"));
    }
    let content = FileDigestAndSize { sha256, bytes: file.bytes };
    fetch::fetch_file_if_missing(engine, content, IMAGE_ROUTE, None).await.map_err(io::Error::other)
}

/// Fetches missing images until the node stops.
pub async fn run_image_replication(engine: Arc<Engine>) {
    while engine.wait_for_next_poll(POLL_INTERVAL).await {
        if !engine.cluster.is_caught_up() {
            continue;
        }
        let mut lost = 0;
        // Fetch the archives of installed plug-ins too. They normally arrive with the other bucket
        // files, but a plug-in can stay installed after its archive has been deleted from the
        // bucket. The bucket sync then no longer fetches it.
        for archive in tiebeam_core::plugins::plugin_archives(&engine.applied.state().config) {
            if let Err(error) =
                fetch::fetch_file_if_missing(&engine, archive, FILE_ROUTE, None).await
            {
                lost += usize::from(matches!(error, FetchError::Missing));
                tracing::debug!(%archive.sha256, %error, "no copy of a plug-in is here");
            }
        }
        for (image, about) in images_from_config(&engine.applied.state().config) {
            if let Err(error) = fetch_image_if_missing(&engine, &about.file).await {
                tracing::debug!(image, %error, "no copy of an image is here");
                lost += usize::from(matches!(error.downcast(), Ok(FetchError::Missing)));
            }
        }
        engine.pending_files.lock().lost_images = lost;
    }
}
