//! Gives jobs access to the bytes of the buckets' files and plug-ins.

use super::DaemonJobEnvironment;
use crate::engine::bucket_sync_queue::BucketFileSyncFailure;
use crate::features::files::fetch::{self, FILE_ROUTE};
use crate::features::files::{upload_replication, with_file_store};
use crate::features::plugins::UserRequest;
use crate::local::plugin_archive;
use async_trait::async_trait;
use std::time::Duration;
use tiebeam_core::bucket_files::FileDigestAndSize;
use tiebeam_jobs::JobError;
use tiebeam_jobs::framework::environment::Files;
use tiebeam_proto::plugin::{ARCHIVE_BYTES_MAX, PluginManifest};

const ASK_WAIT: Duration = Duration::from_secs(2);
const FILE_CHECK_WAIT: Duration = Duration::from_secs(10);

#[async_trait]
impl Files for DaemonJobEnvironment {
    async fn store_on_majority(&self, bytes: Vec<u8>) -> Result<FileDigestAndSize, JobError> {
        let content = upload_replication::content_of(&bytes);
        if self.is_dry_run {
            return Ok(content);
        }
        let replicated = upload_replication::store_bytes(&self.engine, bytes.into())
            .await
            .map_err(|why| JobError::failed(format!("cannot store the file: {why}")))?;
        replicated.map(|()| content).map_err(|why| JobError::failed(why.to_string()))
    }

    fn is_file_unavailable(&self, path: &str) -> bool {
        self.engine.pending_files.lock().failures.get(path) == Some(&BucketFileSyncFailure::Missing)
    }

    async fn has_all_files(&self, node: u32) -> bool {
        let answer =
            self.engine.request_if_online(node, fetch::HasAllFilesRequest, FILE_CHECK_WAIT);
        answer.await.unwrap_or(false)
    }

    async fn read_plugin_manifest(
        &self,
        archive: FileDigestAndSize,
    ) -> Result<PluginManifest, JobError> {
        if archive.bytes > ARCHIVE_BYTES_MAX {
            return Err(JobError::failed("a plug-in may have 256 MiB; put its data in a bucket"));
        }
        let stored = fetch::fetch_file_if_missing(&self.engine, archive, FILE_ROUTE, None).await;
        stored.map_err(|why| JobError::failed(format!("the archive cannot be read: {why}")))?;
        let read = with_file_store(&self.engine, move |store| {
            let file = std::io::BufReader::new(store.open(&archive.sha256.to_string())?);
            plugin_archive::read_manifest(file).map_err(std::io::Error::other)
        });
        read.await.map_err(|why| JobError::failed(why.to_string()))
    }

    async fn query_plugin_system_user(&self, node: u32, plugin: String) -> Result<String, String> {
        let answer = self.engine.request_if_online(node, UserRequest { plugin }, ASK_WAIT);
        answer.await.ok_or_else(|| "it does not answer".to_owned())?
    }

    fn bucketfs_port(&self) -> Option<u16> {
        self.engine.settings.load().files.listen.map(|address| address.port())
    }
}
