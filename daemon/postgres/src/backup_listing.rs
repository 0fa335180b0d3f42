//! Lists the backups in a backup store by running `pgbackrest info`.
//!
//! Tiebeam stores its own metadata about a backup as pgBackRest annotations. Any cluster with
//! access to the store can therefore read it.

use crate::pgbackrest::{PgBackRestRunner, run_pgbackrest};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::process::Command;
use tiebeam_databases::backup_catalog::{
    BackupWalCoverage, DatabaseBackupCatalogEntry, DatabaseBackupListing,
};
use tiebeam_databases::wal_archive_state::WalSegment;

/// pgBackRest's status code for an archive (stanza) that cannot be read.
const STATUS_ERROR: u32 = 99;
const DAMAGED_FILES_MAX: usize = 5;

/// An entry of `repo-ls`. A directory has no time.
#[derive(Deserialize)]
struct ArchivedFile {
    time: Option<i64>,
}

#[derive(Deserialize)]
pub struct PgBackRestStanzaInfo {
    name: String,
    status: PgBackRestStanzaStatus,
    cipher: Option<String>,
    #[serde(default)]
    backup: Vec<Value>,
    #[serde(default)]
    db: Vec<Value>,
    #[serde(default)]
    repo: Vec<Value>,
}

#[derive(Deserialize)]
struct PgBackRestStanzaStatus {
    code: u32,
}

pub fn parse_backup(
    stanza: &PgBackRestStanzaInfo,
    info: &Value,
) -> Option<DatabaseBackupCatalogEntry> {
    let note = |key: &str| info["annotation"][key].as_str();
    let server = stanza.db.iter().find(|server| server["id"] == info["database"]["id"])?;
    Some(DatabaseBackupCatalogEntry {
        archive: stanza.name.clone(),
        label: info["label"].as_str()?.to_owned(),
        prior: info["prior"].as_str().map(str::to_owned),
        database: note("database")?.to_owned(),
        database_id: note("database_id")?.to_owned(),
        incarnation_us: note("incarnation_us").and_then(|time| time.parse().ok()),
        bid: note("bid")?.parse().ok()?,
        level: note("level")?.parse().ok()?,
        version: server["version"].as_str()?.parse().ok()?,
        started_s: info["timestamp"]["start"].as_i64()?,
        archive_began_s: note("archive_began_s").and_then(|time| time.parse().ok()),
        confirmed_us: note("confirmed_us").and_then(|time| time.parse().ok()),
        expires_s: note("expires_s").and_then(|time| time.parse().ok()),
        has_error: info["error"] == true,
        damaged_files: Vec::new(),
        stored_bytes: info["info"]["repository"]["delta"].as_u64()?,
        data_bytes: info["info"]["size"].as_u64()?,
        last_segment: WalSegment::from_name(info["archive"]["stop"].as_str()?)?.number,
        wal: None,
    })
}

fn stanza_message(stanza: &PgBackRestStanzaInfo) -> &str {
    stanza.repo.first().and_then(|repo| repo["status"]["message"].as_str()).unwrap_or_default()
}

/// Explains a stanza whose files do not fit the store's passphrase, by the type of the error.
fn passphrase_error(stanza: &PgBackRestStanzaInfo) -> Option<&'static str> {
    let message = stanza_message(stanza);
    let is_garbled = ["[CryptoError]", "[FormatError]"].iter().any(|it| message.starts_with(it));
    match stanza.cipher.as_deref() {
        _ if !is_garbled => None,
        // OpenSSL's format for encrypted files begins with these bytes.
        None | Some("none") => message.contains("Salted__").then_some(
            "its backups are encrypted: remove the volume, and add it with its `passphrase`",
        ),
        Some(_) => Some(
            "the passphrase is wrong, or its backups were made without one: remove the volume, and \
             add it as it was when they were made",
        ),
    }
}

/// The first line of pgBackRest's error message for a stanza, without the bracketed error type at
/// its start.
fn stanza_error(stanza: &PgBackRestStanzaInfo) -> String {
    let first = stanza_message(stanza).lines().next().unwrap_or_default();
    let own = first.split_once("] ").map_or(first, |(_, text)| text);
    passphrase_error(stanza).unwrap_or(own).to_owned()
}

fn run_info_command(mut info: Command) -> Result<Vec<PgBackRestStanzaInfo>, String> {
    let printed = run_pgbackrest(info.args(["--output=json", "--io-timeout=10"]))?;
    // An error may quote a file that was decrypted with a wrong key, and is not escaped well.
    serde_json::from_str(&printed.replace(char::is_control, " "))
        .map_err(|error| format!("pgBackRest's list cannot be read: {error}"))
}

/// The number of backups in an archive, including those that Tiebeam has not made.
pub(crate) fn count_backups(pgbackrest: &PgBackRestRunner, archive: &str) -> Result<usize, String> {
    match run_info_command(pgbackrest.stanza_command("info", archive))?.first() {
        Some(stanza) if stanza.status.code == STATUS_ERROR => Err(stanza_error(stanza)),
        stanza => Ok(stanza.map_or(0, |stanza| stanza.backup.len())),
    }
}

/// Lists all backups in the backup store. Unreadable archives are noted in the listing. The call
/// fails only if the entire store is unreadable.
pub(crate) fn list_backups(pgbackrest: &PgBackRestRunner) -> Result<DatabaseBackupListing, String> {
    pgbackrest.check_repository_directory()?;
    let stanzas = run_info_command(pgbackrest.command("info"))?;
    // A new archive beside these would need another passphrase than they do, perhaps a typo.
    let unfit: Option<Vec<_>> = stanzas.iter().map(passphrase_error).collect();
    if let Some(why) = unfit.unwrap_or_default().first() {
        return Err((*why).to_owned());
    }
    let mut listing = DatabaseBackupListing::default();
    for stanza in &stanzas {
        match stanza.status.code {
            // pgBackRest reports an error of the entire store as a stanza named `[invalid]`.
            STATUS_ERROR if stanza.name == "[invalid]" => return Err(stanza_error(stanza)),
            STATUS_ERROR => {
                listing.errors.push(format!("{}: {}", stanza.name, stanza_error(stanza)))
            }
            _ => listing.archives.push(stanza.name.clone()),
        }
        listing.backups.extend(stanza.backup.iter().filter_map(|info| parse_backup(stanza, info)));
    }
    listing.backups.sort_by_key(|backup| (backup.started_s, backup.bid));
    Ok(listing)
}

/// Returns the time at which each WAL segment and history file was stored in a pgBackRest archive
/// (stanza), by its name in `pg_wal`.
pub(crate) fn list_archived_files(
    pgbackrest: &PgBackRestRunner,
    archive: &str,
) -> Result<BTreeMap<String, i64>, String> {
    let mut list = pgbackrest.command("repo-ls");
    list.args(["--recurse", "--output=json", "--io-timeout=10", &format!("archive/{archive}")]);
    let files: BTreeMap<String, ArchivedFile> =
        serde_json::from_str(&run_pgbackrest(&mut list)?)
            .map_err(|error| format!("pgBackRest's list cannot be read: {error}"))?;
    // An archived segment is named `<segment>-<checksum>`. An unfinished upload ends in `.tmp`.
    let with_name = |(path, file): (&String, &ArchivedFile)| {
        let name = path.rsplit('/').next().filter(|name| !name.ends_with(".tmp"))?;
        Some((name.split('-').next()?.to_owned(), file.time?))
    };
    Ok(files.iter().filter_map(with_name).collect())
}

/// Returns the time at which each WAL segment was stored, by segment number.
pub(crate) fn list_archived_segments(
    pgbackrest: &PgBackRestRunner,
    archive: &str,
) -> Result<BTreeMap<u64, i64>, String> {
    // If several timelines have the same segment number, the newest sorts last and wins in the map.
    let segment = |(name, time): (String, i64)| Some((WalSegment::from_name(&name)?.number, time));
    Ok(list_archived_files(pgbackrest, archive)?.into_iter().filter_map(segment).collect())
}

/// The first files of a backup that have pages with a wrong checksum.
pub(crate) fn list_damaged_files(
    pgbackrest: &PgBackRestRunner,
    backup: &DatabaseBackupCatalogEntry,
) -> Result<Vec<String>, String> {
    let mut info = pgbackrest.stanza_command("info", &backup.archive);
    info.arg(format!("--set={}", backup.label));
    let stanzas = run_info_command(info)?;
    let backups = stanzas.iter().flat_map(|stanza| &stanza.backup);
    let files = backups.filter_map(|info| info["error-list"].as_array()).flatten();
    Ok(files.filter_map(Value::as_str).take(DAMAGED_FILES_MAX).map(str::to_owned).collect())
}

/// Sets `wal` on each backup of one database to the extent of the archived WAL that follows the
/// backup.
pub(crate) fn add_wal_coverage(
    pgbackrest: &PgBackRestRunner,
    listing: &mut DatabaseBackupListing,
    database: &str,
) -> Result<(), String> {
    for archive in &listing.archives {
        let is_wanted = |one: &&mut DatabaseBackupCatalogEntry| {
            one.archive == *archive && one.database == database
        };
        let backups = Vec::from_iter(listing.backups.iter_mut().filter(is_wanted));
        if backups.is_empty() {
            continue;
        }
        let segments = list_archived_segments(pgbackrest, archive)?;
        for backup in backups {
            backup.wal =
                Some(BackupWalCoverage::from_archived_segments(backup.last_segment, &segments));
        }
    }
    Ok(())
}
