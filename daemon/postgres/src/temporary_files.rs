//! Measures the temporary files of a server's queries.
//!
//! `pg_ls_tmpdir` cannot do that, because it omits the directories of parallel queries.

use crate::disk_monitor::directory_size_bytes;
use crate::instance_directory::children;
use std::collections::BTreeMap;
use std::path::Path;

/// The name of each tablespace's directory for such files, and the start of their own names.
const PREFIX: &str = "pgsql_tmp";

/// The bytes by the process id that a name such as `pgsql_tmp4711.0` has.
pub(crate) fn bytes_by_process(data: &Path) -> BTreeMap<u32, u64> {
    let tablespaces =
        children(data.join("pg_tblspc")).flat_map(children).chain([data.join("base")]);
    let mut bytes = BTreeMap::new();
    for path in tablespaces.flat_map(|tablespace| children(tablespace.join(PREFIX))) {
        if let Some(pid) = process_of(&path)
            && let Ok(file) = path.metadata()
        {
            let size = if file.is_dir() { directory_size_bytes(&path) } else { file.len() };
            *bytes.entry(pid).or_default() += size;
        }
    }
    bytes
}

fn process_of(path: &Path) -> Option<u32> {
    path.file_name()?.to_str()?.strip_prefix(PREFIX)?.split('.').next()?.parse().ok()
}
