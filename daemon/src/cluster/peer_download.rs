//! Downloads a file from other members, chunk by chunk: a snapshot, a command's output, a firmware
//! image or a bucket's file.
//!
//! A chunk is hashed and written while the next one is on its way, so a download holds two chunks
//! in memory.

use super::ClusterHandle;
use super::peer_rpc::PeerRpcError;
use bytes::Bytes;
use std::io;
use std::time::Duration;
use tiebeamd_store::incoming_file::HashingTempFile;

pub struct PeerDownloadRequest<'a> {
    /// The member to ask. With `None`, each chunk comes from the first member that has it.
    pub member: Option<u64>,
    /// The request's path, to which the offset is appended.
    pub path: String,
    /// The size of every chunk but the last, which is shorter.
    pub chunk_bytes: usize,
    pub bytes_max: u64,
    /// The SHA-256 in hex. A snapshot has none, because its format has its own checksum.
    pub sha256: Option<&'a str>,
    /// The pause between two chunks.
    pub pause: Duration,
}

#[derive(Debug, thiserror::Error)]
pub enum PeerDownloadError {
    #[error("the node did not send it")]
    Remote {
        #[source]
        source: PeerRpcError,
        /// The bytes so far, with which the download can be resumed.
        partial: Box<HashingTempFile>,
    },
    #[error("it cannot be written")]
    Write(#[source] io::Error),
    #[error("what came has another size or SHA-256")]
    Damaged,
    /// `may_continue` returned false.
    #[error("it was given up")]
    Stopped,
}

/// Appends a chunk on a thread that may block.
pub async fn append_chunk(mut file: HashingTempFile, chunk: Bytes) -> io::Result<HashingTempFile> {
    tokio::task::spawn_blocking(move || file.append(&chunk).map(|()| file)).await?
}

impl ClusterHandle {
    async fn request_chunk(
        &self,
        wanted: &PeerDownloadRequest<'_>,
        at: u64,
    ) -> Result<Bytes, PeerRpcError> {
        let path = format!("{}/{at}", wanted.path);
        match wanted.member {
            Some(member) => self.get_from_peer(member, path, wanted.chunk_bytes).await,
            None => self.get_from_any_peer(path).await,
        }
    }

    /// Downloads the bytes of `wanted` that `file` does not have yet, and then verifies the SHA-256
    /// of the complete file. `may_continue` is called before each chunk is written, and stops the
    /// download by returning false.
    pub async fn download(
        &self,
        wanted: &PeerDownloadRequest<'_>,
        mut file: HashingTempFile,
        mut may_continue: impl FnMut() -> bool,
    ) -> Result<HashingTempFile, PeerDownloadError> {
        let mut next = Some(self.request_chunk(wanted, file.bytes()).await);
        while let Some(received) = next {
            if !may_continue() {
                return Err(PeerDownloadError::Stopped);
            }
            let chunk = match received {
                Ok(chunk) => chunk,
                Err(source) => {
                    return Err(PeerDownloadError::Remote { source, partial: Box::new(file) });
                }
            };
            let end = file.bytes() + chunk.len() as u64;
            if end > wanted.bytes_max {
                return Err(PeerDownloadError::Damaged);
            }
            let is_last = chunk.len() < wanted.chunk_bytes;
            let request_next = async {
                if is_last {
                    return None;
                }
                if !wanted.pause.is_zero() {
                    tokio::time::sleep(wanted.pause).await;
                }
                Some(self.request_chunk(wanted, end).await)
            };
            let (written, following) = tokio::join!(append_chunk(file, chunk), request_next);
            file = written.map_err(PeerDownloadError::Write)?;
            next = following;
        }
        match wanted.sha256.is_none_or(|sha256| file.digest() == sha256) {
            true => Ok(file),
            false => Err(PeerDownloadError::Damaged),
        }
    }
}
