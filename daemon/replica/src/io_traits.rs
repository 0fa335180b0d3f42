//! The traits through which the replica reaches disk and randomness, so that tests can
//! replace them.
//!
//! The replica does no I/O itself. The daemon implements these traits for the real machine, and
//! simulations implement them in memory ([`memory_disk`]). This module must never contain an
//! implementation that does I/O. The network needs no trait, because messages leave as
//! [`crate::RaftNodeOutput::Send`] and arrive as [`crate::RaftNodeInput::Message`].

pub mod memory_disk;

/// The names of all places at which a test can inject a crash (crash points), in the order in which
/// a write batch passes them. The `log.*` and `snapshot.*` points are in this crate's storage code,
/// and the others are in the code that drives the node. A test crashes a node at each point.
pub const CRASH_POINTS: [&str; 16] = [
    "persist.before",
    "log.write.before",
    "log.write.after",
    "log.sync.before",
    "log.sync.after",
    "persist.after",
    "apply.before",
    "apply.after",
    "reply.before",
    "reply.after",
    "log.segment.before",
    "snapshot.sync.before",
    "snapshot.rename.before",
    "snapshot.rename.after",
    "log.compact.before",
    "log.compact.after",
];

/// Handle of an open file, valid until [`Disk::close`]. It survives a rename of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpenFileHandle(pub u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftFileOpenMode {
    /// The file must exist; it is only read.
    Read,
    /// The file must exist; it is read and written.
    Write,
    /// The file is created, or truncated if it exists, and opened for reading and writing.
    Create,
}

/// The file system operations that the replica needs. Paths are relative to the data directory and
/// use `/` as the separator. A file's content is durable only after [`Disk::sync`], and its name
/// only after [`Disk::sync_folder`].
pub trait Disk: Send {
    /// Names (without folder) of the files in `folder`, sorted; none if there is no such folder.
    fn list_files(&mut self, folder: &str) -> Result<Vec<String>, DiskError>;
    /// Creates `folder` durably, unless it exists.
    fn create_folder(&mut self, folder: &str) -> Result<(), DiskError>;
    fn open(&mut self, path: &str, mode: RaftFileOpenMode) -> Result<OpenFileHandle, DiskError>;
    /// Closes a file without syncing it.
    fn close(&mut self, file: OpenFileHandle);
    /// Length of a file in bytes.
    fn file_len(&mut self, file: OpenFileHandle) -> Result<u64, DiskError>;
    /// Reads at `offset` and returns the number of bytes read. A read is short only at the end of
    /// the file.
    fn read_at(
        &mut self,
        file: OpenFileHandle,
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<usize, DiskError>;
    /// Writes all of `bytes` at `offset`, growing the file where needed (one `pwrite`).
    fn write_at(
        &mut self,
        file: OpenFileHandle,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), DiskError>;
    /// Cuts or grows (with zeros) a file to `len` bytes.
    fn set_len(&mut self, file: OpenFileHandle, len: u64) -> Result<(), DiskError>;
    /// Makes the file's content durable (`fdatasync`). After an error, the state of all writes
    /// since the last successful sync is unknown, even if a retry succeeds.
    fn sync(&mut self, file: OpenFileHandle) -> Result<(), DiskError>;
    /// Makes the names in `folder` durable (creations, renames, removals).
    fn sync_folder(&mut self, folder: &str) -> Result<(), DiskError>;
    /// Renames a file, replacing any file at `to`.
    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError>;
    fn remove(&mut self, path: &str) -> Result<(), DiskError>;
    /// Marks a named point at which a simulation or a process test may crash the node. An error
    /// means that the node crashed here, and the caller must return it immediately.
    fn crash_point(&mut self, point: &'static str) -> Result<(), DiskError> {
        let _ = point;
        Ok(())
    }
}

/// A source of random numbers: the operating system's in production, a seed in a simulation.
pub trait Rng: Send {
    /// The next number, all 64 bits random.
    fn next_u64(&mut self) -> u64;
}

/// A disk error, always with its path.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// The file or folder does not exist.
    #[error("{path} does not exist")]
    NotFound {
        /// Path relative to the data folder.
        path: String,
    },
    /// The disk or a quota is full.
    #[error("no space left to write {path}")]
    NoSpace {
        /// Path relative to the data folder.
        path: String,
    },
    /// Any other failure of the operating system.
    #[error("{operation} of {path} failed")]
    Io {
        /// The operation that failed, such as `read`, `write` or `sync`.
        operation: &'static str,
        /// Path relative to the data folder.
        path: String,
        #[source]
        source: std::io::Error,
    },
    /// The node crashed at a crash point, during or before this call.
    #[error("stopped at crash point {point}")]
    Crashed {
        /// Name of the crash point.
        point: String,
    },
}
