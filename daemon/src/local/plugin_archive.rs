//! Reads a plug-in's tar archive. It may hold only files and directories, all below its own root.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Component;
use tiebeam_proto::plugin::{
    ARCHIVE_ENTRIES_MAX, MANIFEST_BYTES_MAX, MANIFEST_FILE, PluginManifest,
    PluginProgramFileProperties,
};

/// The number of bytes that are read from the start of each file, to inspect its first line.
const START_BYTES: u64 = 256;
/// Linux's `NAME_MAX`.
const NAME_BYTES_MAX: usize = 255;
/// Linux's `PATH_MAX` of 4,096, less the folder into which a node unpacks the archive.
const PATH_BYTES_MAX: usize = 3_990;

fn relative_path(entry: &tar::Entry<'_, impl Read>) -> io::Result<String> {
    let path = entry.path()?;
    if path.as_os_str().len() > PATH_BYTES_MAX
        || path.iter().any(|name| name.len() > NAME_BYTES_MAX)
        || entry.path_bytes().contains(&0)
    {
        let start = String::from_iter(path.to_string_lossy().chars().take(60));
        return Err(io::Error::other(format!(
            "no node can unpack {start:?}: a name may have {NAME_BYTES_MAX} bytes and no NUL, and \
             a path {PATH_BYTES_MAX} bytes"
        )));
    }
    let mut names = Vec::new();
    for component in path.components().filter(|component| *component != Component::CurDir) {
        match (component, component.as_os_str().to_str()) {
            (Component::Normal(_), Some(name)) => names.push(name),
            _ => return Err(io::Error::other(format!("{path:?} is no path within the plug-in"))),
        }
    }
    Ok(names.join("/"))
}

/// Calls `visit` with the path, the mode and the content of each file.
pub fn visit_files(
    archive: impl Read,
    mut visit: impl FnMut(&str, u32, &mut dyn Read) -> io::Result<()>,
) -> io::Result<()> {
    let no_archive = |_| io::Error::other("it is no whole, uncompressed tar archive");
    let mut archive = tar::Archive::new(archive);
    for (number, entry) in archive.entries()?.enumerate() {
        let mut entry = entry.map_err(no_archive)?;
        let path = relative_path(&entry)?;
        let kind = entry.header().entry_type();
        if number >= ARCHIVE_ENTRIES_MAX {
            return Err(io::Error::other(format!(
                "it has more than {ARCHIVE_ENTRIES_MAX} entries"
            )));
        } else if kind.is_file() && !path.is_empty() {
            visit(&path, entry.header().mode()?, &mut entry)?;
        } else if !kind.is_dir() && !kind.is_pax_global_extensions() {
            return Err(io::Error::other(format!("{path:?} is a link or a special file")));
        }
    }
    Ok(())
}

/// Validates every entry of a plug-in archive, and returns its parsed manifest.
///
/// # Errors
/// The archive or its manifest is invalid. The message describes the first fault for the
/// administrator.
pub fn read_manifest(archive: impl Read) -> Result<PluginManifest, String> {
    let mut files = BTreeMap::new();
    let mut manifest = None;
    let visited = visit_files(archive, |path, mode, content| {
        let is_manifest = path == MANIFEST_FILE;
        let wanted = if is_manifest { MANIFEST_BYTES_MAX as u64 + 1 } else { START_BYTES };
        let mut start = Vec::new();
        content.take(wanted).read_to_end(&mut start)?;
        if files.insert(path.to_owned(), PluginProgramFileProperties::new(mode, &start)).is_some() {
            return Err(io::Error::other(format!("it has {path:?} twice")));
        }
        manifest = manifest.take().or(is_manifest.then_some(start));
        Ok(())
    });
    visited.map_err(|error| format!("the archive cannot be used: {error}"))?;
    let is_folder = |path: &&String| {
        let prefix = format!("{path}/");
        files.range(prefix.clone()..).next().is_some_and(|(below, _)| below.starts_with(&prefix))
    };
    if let Some(path) = files.keys().find(is_folder) {
        return Err(format!("the archive has {path:?} as a file and as a folder"));
    }
    let manifest =
        manifest.ok_or_else(|| format!("the archive has no {MANIFEST_FILE} at its top"))?;
    PluginManifest::parse(&manifest, |path| files.get(path).copied())
        .map_err(|error| format!("{MANIFEST_FILE}, {error}"))
}
