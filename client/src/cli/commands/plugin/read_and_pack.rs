//! Reads a plug-in's folder, and packs it into a tar archive that depends only on its content.

use crate::cli::output::cli_error::CliError;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tiebeam_proto::plugin::{
    ARCHIVE_BYTES_MAX, ARCHIVE_ENTRIES_MAX, MANIFEST_FILE, PluginManifest,
    PluginProgramFileProperties,
};

/// Directories of development tools, which are left out of the archive.
const SKIPPED_NAMES: [&str; 3] = [".git", "__pycache__", ".mypy_cache"];

pub(super) struct PluginFolder {
    root: PathBuf,
    /// The mode of each file, by its path in the folder.
    modes: BTreeMap<String, u32>,
    pub manifest: PluginManifest,
}

/// A plug-in's tar archive in an in-memory file (memfd), so that the upload can open it by path.
pub(super) struct PackedPlugin {
    file: File,
    pub sha256: String,
}

fn packing_error(source: io::Error) -> CliError {
    CliError::Terminal { what: "pack the plug-in", source }
}

impl PackedPlugin {
    pub fn new(archive: &[u8]) -> Result<PackedPlugin, CliError> {
        let memory = rustix::fs::memfd_create("plugin", rustix::fs::MemfdFlags::CLOEXEC);
        let mut file = File::from(memory.map_err(|no| packing_error(no.into()))?);
        io::Write::write_all(&mut file, archive).map_err(packing_error)?;
        Ok(PackedPlugin { file, sha256: tiebeam_proto::canonical::hex(&Sha256::digest(archive)) })
    }

    pub fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.file.as_raw_fd()))
    }
}

fn read_error(path: &Path) -> impl Fn(io::Error) -> CliError + use<'_> {
    |source| CliError::File { what: "read", path: path.to_owned(), source }
}

/// Adds the permission bits of each file below `prefix` to `modes`, and returns the files' total
/// size in bytes.
fn collect_files(
    root: &Path,
    prefix: &str,
    modes: &mut BTreeMap<String, u32>,
) -> Result<u64, CliError> {
    let folder = root.join(prefix);
    let mut bytes = 0;
    for entry in fs::read_dir(&folder).map_err(read_error(&folder))? {
        let entry = entry.map_err(read_error(&folder))?;
        let path = entry.path();
        let unusable = |why: &str| CliError::usage(format!("{}: {why}", path.display()));
        let name = entry.file_name().into_string().map_err(|_| unusable("its name is no UTF-8"))?;
        let found = entry.metadata().map_err(read_error(&path))?;
        if SKIPPED_NAMES.contains(&name.as_str()) {
            continue;
        } else if found.is_dir() {
            bytes += collect_files(root, &format!("{prefix}{name}/"), modes)?;
        } else if found.is_file() {
            let is_executable = found.permissions().mode() & 0o100 != 0;
            modes.insert(format!("{prefix}{name}"), if is_executable { 0o755 } else { 0o644 });
            bytes += found.len();
        } else {
            return Err(unusable("a plug-in has no links or special files; put a copy there"));
        }
        if bytes > ARCHIVE_BYTES_MAX || modes.len() > ARCHIVE_ENTRIES_MAX {
            return Err(unusable("a plug-in may have 256 MiB in 20,000 files"));
        }
    }
    Ok(bytes)
}

impl PluginFolder {
    /// Lists a plug-in's files and parses its manifest. `root` is the plug-in's folder, or the path
    /// of its `plugin.yaml`.
    pub fn read(root: &Path) -> Result<PluginFolder, CliError> {
        let root = match root.parent().filter(|_| root.ends_with(MANIFEST_FILE)) {
            Some(parent) => Path::new(".").join(parent),
            None => root.to_owned(),
        };
        let path = root.join(MANIFEST_FILE);
        let declaration = fs::read(&path).map_err(read_error(&path))?;
        let mut modes = BTreeMap::new();
        collect_files(&root, "", &mut modes)?;
        let program = |name: &str| {
            let mode = *modes.get(name)?;
            let mut start = Vec::new();
            File::open(root.join(name)).ok()?.take(256).read_to_end(&mut start).ok()?;
            Some(PluginProgramFileProperties::new(mode, &start))
        };
        let manifest = PluginManifest::parse(&declaration, program)
            .map_err(|error| CliError::usage(format!("{}, {error}", path.display())))?;
        Ok(PluginFolder { root, modes, manifest })
    }

    pub fn pack(&self) -> Result<PackedPlugin, CliError> {
        let mut archive = tar::Builder::new(Vec::new());
        for (name, mode) in &self.modes {
            let path = self.root.join(name);
            let content = fs::read(&path).map_err(read_error(&path))?;
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(*mode);
            header.set_mtime(0);
            header.set_uid(0);
            header.set_gid(0);
            archive.append_data(&mut header, name, content.as_slice()).map_err(packing_error)?;
        }
        PackedPlugin::new(&archive.into_inner().map_err(packing_error)?)
    }
}
