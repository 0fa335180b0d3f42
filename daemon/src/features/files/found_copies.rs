//! Saves the copies that a node finds in `files.folder`. After a restore they may be the last ones.

use crate::engine::Engine;
use crate::local::new_data_dir::CHECKED_COPIES;
use std::fs::{self, File};
use std::io::{self, Read};
use tiebeam_core::State;
use tiebeam_core::bucket_files::FileDigestAndSize;
use tiebeamd_store::bucket_mirror_directory::LocalBucketMirrorDirectory;
use tiebeamd_store::durable_file;

/// Whether State lists this path with the content of its copy.
pub(super) fn is_current(
    engine: &Engine,
    state: &State,
    folder: &LocalBucketMirrorDirectory,
    path: &str,
) -> bool {
    state.files.get(path).is_some_and(|file| {
        engine.file_store.verified.is_intact(&folder.path_of_copy(path), &file.sha256.to_string())
    })
}

/// Moves aside the copies that State does not know, unless this data directory has made them. Call
/// this under the folder's lock, before any copy is replaced or removed.
pub(super) fn set_unknown_aside(
    engine: &Engine,
    folder: &LocalBucketMirrorDirectory,
) -> io::Result<()> {
    let marker = engine.data.join(CHECKED_COPIES);
    let Some(identity) = folder.identity() else { return Ok(()) };
    match fs::read_to_string(&marker) {
        Ok(checked) if checked == identity => return Ok(()),
        // An older version has made this data directory, and has kept the copies in step.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        _ => {
            let state = engine.applied.state();
            let now = engine.proposer.wall_now().to_rfc3339();
            folder.set_aside(&now, |path| !is_current(engine, &state, folder, path))?;
        }
    }
    durable_file::replace_atomically(&marker, identity.as_bytes(), 0o600)
        .map_err(|error| error.source)
}

/// Takes a copy into the file store, if it has the listed content and the store lacks that.
pub(super) fn take_back(
    engine: &Engine,
    folder: &LocalBucketMirrorDirectory,
    path: &str,
    content: FileDigestAndSize,
) -> io::Result<()> {
    let store = &engine.file_store;
    let digest = content.sha256.to_string();
    let copy = folder.path_of_copy(path);
    let is_stored =
        store.file_size(&digest) == Some(content.bytes) && !store.is_known_to_be_damaged(&digest);
    if is_stored
        || !copy.metadata().is_ok_and(|found| found.len() == content.bytes)
        || !super::fetch::has_room_for(engine, content.bytes)
        || !store.verified.is_intact(&copy, &digest)
    {
        return Ok(());
    }
    let mut source = File::open(copy)?;
    let mut incoming = store.begin_receive()?;
    let mut chunk = vec![0; 1 << 16];
    while let read @ 1.. = source.read(&mut chunk)? {
        incoming.append(&chunk[..read])?;
    }
    store.commit(incoming).map(drop)
}
