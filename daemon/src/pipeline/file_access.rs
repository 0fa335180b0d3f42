//! Gives jobs access to the bytes of the buckets' files.

use super::job_environment::JobWorld;
use crate::background::file_replication::{majority, with_file_store};
use crate::engine::pending_files::FileSyncFailure;
use futures_util::future::BoxFuture;
use tiebeam_core::bucket_files::FileContent;
use tiebeam_core::file_digest::FileDigest;
use tiebeam_jobs::JobError;
use tiebeam_jobs::environment_traits::FileAccess;

impl FileAccess for JobWorld {
    fn store_on_majority(
        &self,
        bytes: Vec<u8>,
    ) -> BoxFuture<'static, Result<FileContent, JobError>> {
        let content = FileContent { sha256: FileDigest::of(&bytes), bytes: bytes.len() as u64 };
        if self.is_dry_run {
            return Box::pin(async move { Ok(content) });
        }
        let engine = self.engine.clone();
        Box::pin(async move {
            let stored = with_file_store(&engine, move |store| {
                let mut file = store.begin_receive()?;
                file.append(&bytes).and_then(|()| store.commit(file))
            });
            let receipt = stored
                .await
                .map_err(|why| JobError::failed(format!("cannot store the file: {why}")))?;
            let replicated = majority::store_on_majority(&engine, content, receipt).await;
            replicated.map(|()| content).map_err(|why| JobError::failed(why.to_string()))
        })
    }

    fn is_missing(&self, path: &str) -> bool {
        self.engine.pending_files.lock().failures.get(path) == Some(&FileSyncFailure::Missing)
    }

    fn bucketfs_port(&self) -> Option<u16> {
        self.engine.settings.load().files.listen.map(|address| address.port())
    }
}
