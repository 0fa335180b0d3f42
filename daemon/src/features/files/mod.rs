//! Replicates to this node the files that the replicated state references: firmware images, plug-in
//! archives and bucket files.
//!
//! State lists a file only after a majority of the voters has its bytes.

pub mod bucket_scan;
pub mod bucket_sync;
pub mod fetch;
pub mod firmware_images;
mod found_copies;
pub mod garbage_collection;
pub(crate) mod problems;
pub mod upload_replication;

use super::{AddProblem, Feature, Task};
use crate::engine::Engine;
use crate::engine::gauges::Gauges;
use std::io;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_history::timeline::Problem;
use tiebeamd_store::file_store::ContentAddressedFileStore;

/// Runs `work` with the file store on a blocking thread.
pub async fn with_file_store<T: Send + 'static>(
    engine: &Engine,
    work: impl FnOnce(&ContentAddressedFileStore) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let file_store = engine.file_store.clone();
    tokio::task::spawn_blocking(move || work(&file_store)).await?
}

pub struct Files;

impl Feature for Files {
    fn tasks(&self, engine: &Arc<Engine>) -> Vec<Task> {
        vec![
            ("image-repair", Box::pin(firmware_images::run_image_replication(engine.clone()))),
            ("bucket-sync", Box::pin(bucket_sync::run_bucket_sync(engine.clone()))),
            ("bucket-scan", Box::pin(bucket_scan::run_bucket_scan(engine.clone()))),
            (
                "file-sweep",
                Box::pin(garbage_collection::run_file_garbage_collection(engine.clone())),
            ),
        ]
    }

    fn local_problems(&self, engine: &Engine, add: AddProblem<'_>) {
        problems::local_problems(engine)
            .into_iter()
            .for_each(|text| add(Problem::new("files", text)));
    }

    fn metrics(&self, engine: &Engine, _: &State, gauges: &mut Gauges) {
        for (name, help, count) in problems::gauges(engine) {
            gauges.count(name, help, count);
        }
    }
}
