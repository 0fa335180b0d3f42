//! The tablespaces that a restore or a copy has placed inside an instance's directory.
//!
//! They lie beside the data directory that links to them, because pgBackRest refuses a tablespace
//! inside it. The links are absolute, so they survive when the data directory is renamed.

use std::fs;
use std::path::{Path, PathBuf};

/// The name is short, because of [`LOCATION_BYTES_MAX`].
const PREFIX: &str = "spc-";
/// `pg_basebackup` sends a tablespace's link in a tar header, which has no room for more.
const LOCATION_BYTES_MAX: usize = 99;

/// The query for the names of the tablespaces that users have created.
pub(crate) const NAMES_QUERY: &str =
    "SELECT quote_ident(spcname) FROM pg_tablespace WHERE oid >= 16384 ORDER BY 1 LIMIT 5";

/// An unused path for the tablespaces of a new data directory.
pub(crate) fn new_directory(instance: &Path) -> PathBuf {
    instance.join(format!("{PREFIX}{:x}", crate::server_log::unix_time_us() / 1000))
}

/// Warns of each tablespace in `directory` whose path keeps standbys from copying the database.
pub(crate) fn warn_about_long_paths(directory: &Path) {
    let locations = fs::read_dir(directory).into_iter().flatten().flatten().map(|one| one.path());
    for location in locations.filter(|path| path.as_os_str().len() > LOCATION_BYTES_MAX) {
        crate::warn(&format!(
            "no standby can copy a tablespace whose path has over {LOCATION_BYTES_MAX} bytes: move \
             the tables out of {}, and drop it",
            location.display()
        ));
    }
}

/// The options that make `pg_basebackup` copy tablespaces into `directory`. A tablespace keeps its
/// location if that is an empty directory on this node.
pub(crate) fn mapping_options(locations: &[PathBuf], directory: &Path) -> Vec<String> {
    let is_free = |path: &Path| fs::read_dir(path).is_ok_and(|mut all| all.next().is_none());
    let escape = |path: &Path| path.to_string_lossy().replace('=', "\\=");
    let moved = locations.iter().filter(|path| path.is_absolute() && !is_free(path));
    let option = |(number, path): (usize, &PathBuf)| {
        let target = directory.join(number.to_string());
        format!("--tablespace-mapping={}={}", escape(path), escape(&target))
    };
    moved.enumerate().map(option).collect()
}

/// Removes the files that the data directory `data` has in tablespaces beside it. Those of another
/// major version stay, because `pg_upgrade` puts both versions into one tablespace.
pub(crate) fn remove_files_of(data: &Path) {
    let Ok(version) = fs::read_to_string(data.join("PG_VERSION")) else { return };
    let own_prefix = format!("PG_{}_", version.trim());
    let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let is_beside = |directory: &&Path| {
        let name = directory.file_name().unwrap_or_default().to_string_lossy();
        directory.parent() == data.parent() && name.starts_with(PREFIX)
    };
    for location in entries(&data.join("pg_tblspc")).flat_map(|link| fs::read_link(link.path())) {
        let Some(directory) = location.parent().filter(is_beside) else { continue };
        let is_own =
            |entry: &fs::DirEntry| entry.file_name().to_string_lossy().starts_with(&own_prefix);
        // Ignore errors. A directory that is not empty has the other version's files.
        entries(&location).filter(is_own).for_each(|own| drop(fs::remove_dir_all(own.path())));
        let _ = fs::remove_dir(&location).and_then(|()| fs::remove_dir(directory));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_version_inside_the_instance_is_removed() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let kept = ["spc-1/a/PG_18_2", "elsewhere/b/PG_17_1"];
        let removed = ["spc-1/a/PG_17_1", "spc-2/c/PG_17_1"];
        for name in kept.iter().chain(&removed).chain(&["old/pg_tblspc"]) {
            fs::create_dir_all(path(name)).unwrap();
        }
        fs::write(path("old/PG_VERSION"), "17\n").unwrap();
        for (oid, target) in ["spc-1/a", "elsewhere/b", "spc-2/c"].iter().enumerate() {
            std::os::unix::fs::symlink(path(target), path(&format!("old/pg_tblspc/{oid}")))
                .unwrap();
        }
        remove_files_of(&path("old"));
        assert!(kept.iter().all(|name| path(name).exists()));
        assert!(!path(removed[0]).exists() && !path("spc-2").exists());
    }
}
