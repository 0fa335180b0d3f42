//! Replicates to this node the files that the replicated state references: firmware images, plug-in
//! archives and bucket files.

pub mod bucket_scan;
pub mod bucket_sync;
pub mod fetch;
pub mod firmware_images;
mod found_copies;
pub mod garbage_collection;
pub mod upload_replication;

use crate::engine::Engine;
use std::io;
use tiebeamd_store::file_store::ContentAddressedFileStore;

/// Runs `work` with the file store on a blocking thread.
pub async fn with_file_store<T: Send + 'static>(
    engine: &Engine,
    work: impl FnOnce(&ContentAddressedFileStore) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let file_store = engine.file_store.clone();
    tokio::task::spawn_blocking(move || work(&file_store)).await?
}
