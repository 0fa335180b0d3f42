//! The paths that were written since the last sync.
//!
//! A few are synced singly, because `syncfs` also flushes a database on the same file system.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

const SINGLE_SYNCS_MAX: usize = 64;

/// `None` means too many, or unknown ones: the last process may have left some.
#[derive(Debug, Default)]
pub(super) struct Unsynced(Option<BTreeSet<PathBuf>>);

impl Unsynced {
    /// Notes a file that was written or removed.
    pub fn add(&mut self, path: PathBuf) {
        self.0.take_if(|paths| paths.insert(path) && paths.len() > SINGLE_SYNCS_MAX);
    }

    pub fn sync(&mut self, folder: &Path) -> io::Result<()> {
        match self.0.take() {
            None => rustix::fs::syncfs(File::open(folder)?)?,
            Some(paths) => {
                let all = paths.iter().flat_map(|path| path.ancestors());
                let existing = all.filter(|path| path.starts_with(folder) && path.exists());
                for path in BTreeSet::from_iter(existing).into_iter().rev() {
                    File::open(path)?.sync_all()?;
                }
            }
        }
        self.0 = Some(BTreeSet::new());
        Ok(())
    }
}
