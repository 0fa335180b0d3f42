//! The directory of one instance: its layout, its lock, its metadata and its obsolete data.

use crate::format_path_error;
use crate::space_guard::SpaceGuard;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tiebeam_databases::agent_rules::PostgresAgentDurableState;
use tiebeam_databases::node_requests::DatabaseNodeSettings;
use tiebeamd_store::durable_file;

/// The directory on a disk that holds the servers' unix sockets.
pub(crate) const SOCKETS: &str = "run";
const METADATA: &str = "instance.json";
const SET_ASIDE_PREFIX: &str = "obsolete-";
const SET_ASIDE_FOR_S: i64 = 7 * 86_400;
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// The locked directory of an instance.
pub(crate) struct PostgresInstanceDirectory {
    pub root: PathBuf,
    pub data: PathBuf,
    pub logs: PathBuf,
    pub sockets: PathBuf,
    /// The open lock file. Child processes that modify the data directory inherit it, so the lock
    /// is held until they exit too.
    pub lock: File,
}

pub(crate) fn children(directory: PathBuf) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

pub(crate) fn disk_path(settings: &DatabaseNodeSettings, disk: &str) -> Result<PathBuf, String> {
    settings.disks.get(disk).cloned().ok_or_else(|| {
        let known = Vec::from_iter(settings.disks.keys().map(String::as_str)).join(", ");
        format!(
            "there is no disk {disk} (it has: {}): add it to databases.disks in tiebeamd.yaml",
            if known.is_empty() { "none" } else { &known }
        )
    })
}

/// Removes a directory. For a data directory, that includes its tablespaces inside the instance.
pub(crate) fn remove_tree(path: &Path) -> Result<(), String> {
    crate::tablespaces::remove_files_of(path);
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(format_path_error("remove", path)(error))
        }
        _ => Ok(()),
    }
}

/// Takes the file lock. If another process holds it, kills that process's group first. PostgreSQL
/// runs in its own process group and survives.
fn take_over_lock(path: &Path) -> Result<File, String> {
    let file = File::options().read(true).write(true).create(true).truncate(false).open(path);
    let mut file = file.map_err(format_path_error("open", path))?;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    while file.try_lock().is_err() {
        // The file contains the id of the holder's process group. That id cannot have been reused,
        // because a process of the group still holds the lock.
        let holder = fs::read_to_string(path).ok().and_then(|text| text.trim().parse().ok());
        if let Some(group) = holder.filter(|group| *group > 1) {
            let _ = killpg(Pid::from_raw(group), Signal::SIGKILL);
        }
        if Instant::now() > deadline {
            return Err(format!("another process holds {}, and does not end", path.display()));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    // Pad the process id to a fixed width, so that it overwrites the old one in place. That needs
    // no new block, and therefore works on a full disk.
    let line = format!("{:10}\n", std::process::id());
    file.write_all(line.as_bytes()).map_err(format_path_error("write", path))?;
    Ok(file)
}

impl PostgresInstanceDirectory {
    /// Creates the directory if its volume exists, and takes it over from any other agent.
    pub(crate) fn lock(
        disk: &Path,
        volume: &str,
        name: &str,
    ) -> Result<PostgresInstanceDirectory, String> {
        PostgresInstanceDirectory::open(disk, volume, name, "agent.lock")
    }

    /// Locks the instance's directory for a job that prepares a new data directory. This uses a
    /// different lock file from [`Self::lock`]. Taking a lock kills its current holder, and the
    /// running agent, which holds the other lock, must survive.
    pub(crate) fn lock_for_staging(disk: &Path, volume: &str, name: &str) -> Result<Self, String> {
        PostgresInstanceDirectory::open(disk, volume, name, "seed.lock")
    }

    fn open(disk: &Path, volume: &str, name: &str, lock_file: &str) -> Result<Self, String> {
        let volume = disk.join(volume);
        // Fail if the volume's directory is missing, instead of creating it. The disk may not be
        // mounted, and the data would then fill the file system under the mount point.
        let volume = volume.canonicalize().map_err(|error| {
            format!(
                "cannot find {}: {error}; check that the disk is mounted, or on a new disk create \
                 this directory and {SOCKETS} beside it, for the user in databases.user",
                volume.display()
            )
        })?;
        let root = volume.join(name);
        let logs = root.join("log");
        for directory in [&root, &logs] {
            durable_file::ensure_dir(directory, 0o700)
                .map_err(format_path_error("create", directory))?;
        }
        let lock = take_over_lock(&root.join(lock_file))?;
        let sockets = disk.join(SOCKETS);
        Ok(PostgresInstanceDirectory { data: root.join("data"), root, logs, sockets, lock })
    }

    pub(crate) fn space_guard(&self) -> SpaceGuard {
        SpaceGuard::new(&self.root, &self.sockets)
    }

    /// The places where the disk's other instances may have their data directories.
    pub(crate) fn neighbours(&self) -> impl Iterator<Item = PathBuf> {
        let volumes = children(self.sockets.with_file_name(""));
        volumes.flat_map(children).map(|root| root.join("data")).filter(|data| *data != self.data)
    }

    pub(crate) fn running_neighbours(&self) -> impl Iterator<Item = PathBuf> {
        self.neighbours().filter(|data| data.join("postmaster.pid").exists())
    }

    pub(crate) fn has_data(&self) -> bool {
        self.data.join("global/pg_control").exists()
    }

    /// The major version of PostgreSQL that wrote the data.
    pub(crate) fn data_version(&self) -> Option<u32> {
        fs::read_to_string(self.data.join("PG_VERSION")).ok()?.trim().parse().ok()
    }

    /// Calls `build` to create a data directory at a temporary path, and renames it to the job's
    /// staging directory (the seed). If `build` fails, the temporary directory is removed.
    pub(crate) fn build_staged_data_directory<T>(
        &self,
        job: &str,
        build: impl FnOnce(&Path) -> Result<T, String>,
    ) -> Result<T, String> {
        let new = self.root.join("seed.new");
        remove_tree(&new)?;
        let built = build(&new).inspect_err(|_| drop(remove_tree(&new)))?;
        self.rename(&new, &self.staged_data_path(job))?;
        Ok(built)
    }

    /// The path at which `job` stages a new data directory (the seed). The agent later renames it
    /// to the instance's data directory.
    pub(crate) fn staged_data_path(&self, job: &str) -> PathBuf {
        self.root.join(format!("seed-{job}"))
    }

    /// Reads `instance.json`. A missing file gives the default metadata, with which the agent
    /// treats any existing data as unrelated to the current database.
    pub(crate) fn read_metadata(&self) -> Result<PostgresAgentDurableState, String> {
        let path = self.root.join(METADATA);
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(format_path_error("read", &path)),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Ok(PostgresAgentDurableState::default())
            }
            Err(error) => Err(format_path_error("read", &path)(error)),
        }
    }

    pub(crate) fn write_metadata(
        &self,
        metadata: &PostgresAgentDurableState,
    ) -> Result<(), String> {
        let path = self.root.join(METADATA);
        let bytes = serde_json::to_vec(metadata).map_err(format_path_error("encode", &path))?;
        durable_file::replace_atomically(&path, &bytes, 0o600)
            .map_err(format_path_error("write", &path))
    }

    /// Renames an entry of this directory durably.
    pub(crate) fn rename(&self, from: &Path, to: &Path) -> Result<(), String> {
        fs::rename(from, to).map_err(format_path_error("rename", from))?;
        durable_file::sync_folder(&self.root).map_err(format_path_error("sync", &self.root))
    }

    pub(crate) fn rename_data_dir_as_obsolete(&self) -> Result<(), String> {
        if !self.data.exists() {
            return Ok(());
        }
        let seconds = crate::server_log::unix_time_us() / 1_000_000;
        let mut paths = (seconds..).map(|at| self.root.join(format!("{SET_ASIDE_PREFIX}{at}")));
        self.rename(&self.data, &paths.find(|path| !path.exists()).unwrap_or_default())
    }

    /// Lists the old data directories that were set aside. The flag is true if the directory is
    /// older than 7 days and may be deleted.
    pub(crate) fn list_obsolete_directories(&self) -> Vec<(PathBuf, bool)> {
        let now_s = crate::server_log::unix_time_us() / 1_000_000;
        let entries = fs::read_dir(&self.root).into_iter().flatten().flatten();
        let with_expiry = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let since_s: i64 = name.strip_prefix(SET_ASIDE_PREFIX)?.parse().ok()?;
            Some((entry.path(), now_s.saturating_sub(since_s) > SET_ASIDE_FOR_S))
        };
        entries.filter_map(with_expiry).collect()
    }
}
