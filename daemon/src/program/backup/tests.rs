//! Tests that back up a node to a file and restore it on another node, without a running daemon.

use super::*;
use crate::program::recover::fixture::{
    append_log_entries, encode_config_changes, init_single_node_dir, take_snapshot,
};
use crate::program::restore::{
    ClusterBackupRestoreError, ClusterRestoreOptions, ClusterRestoreReport, restore_from_backup,
};
use serde_json::{Value, json};
use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use tiebeam_core::apply::cluster_recovery::GAP;
use tiebeam_core::config::tree::encode_sealed_secret;
use tiebeam_core::replicated_state::ClusterKeyStatus;
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::time::Time;
use tiebeam_testkit::eventually;
use tiebeamd_store::durable_file::scratch::ScratchFolder;
use tiebeamd_store::history::{HistoryStoreOpenOptions, RunningHistoryStore};

/// Creates a node with three records in a history segment and two later ones only in the raft log.
async fn node_with_history() -> ScratchFolder {
    let folder = init_single_node_dir().await;
    let data = folder.path();
    let state = OfflineRaftStorage::read(data).unwrap().replay_all().unwrap().state;
    append_log_entries(data, encode_config_changes(&state, 100, 3), 7);
    take_snapshot(data);
    let state = OfflineRaftStorage::read(data).unwrap().replay_all().unwrap().state;
    append_log_entries(data, encode_config_changes(&state, 103, 2), 7);
    std::fs::create_dir(data.join("blobs")).unwrap();
    let blob = "ab".repeat(32);
    std::fs::write(data.join("blobs").join(blob), "output").unwrap();
    folder
}

fn write_passphrase(folder: &ScratchFolder, name: &str, text: &str) -> PathBuf {
    let path = folder.path().join(name);
    std::fs::write(&path, format!("{text}\n")).unwrap();
    path
}

fn restore_request(from: &Path, data: &Path) -> ClusterRestoreOptions {
    ClusterRestoreOptions {
        from: from.to_owned(),
        data: data.to_owned(),
        node_id: 31,
        name: "n31".to_owned(),
        listen: "127.0.0.1:20031".parse().unwrap(),
        advertise: None,
        passphrase_file: None,
        without_secrets: false,
    }
}

fn read_state(data: &Path) -> State {
    let own = NodeIdentity::read(data).unwrap().raft_id();
    OfflineRaftStorage::read(data).unwrap().replay_committed(own).unwrap().state
}

/// Checks the restored node's `State` and history against those of the original node.
fn assert_restored(restored: &ClusterRestoreReport, data: &Path, old: &State) {
    let state = read_state(data);
    assert_eq!(state, restored.state);
    assert_eq!((state.revision, state.last_job, state.cluster.incarnation), (GAP, GAP, 2));
    assert_eq!((state.cluster.id.as_str(), state.members.len()), (old.cluster.id.as_str(), 1));
    assert_eq!(state.chain.index, old.chain.index + 2, "the record of it, and a full tree");
    let history =
        RunningHistoryStore::spawn(&HistoryStoreOpenOptions::in_data_dir(data, None)).unwrap();
    for nth in 1..=5_u64 {
        let record = history.history.job_record(&format!("12.{nth}")).unwrap().expect("an old job");
        assert_eq!(record.link.index, nth);
    }
    let record = history.history.job_record(&format!("31.{GAP}")).unwrap().expect("the restore");
    let record: Value = serde_json::from_slice(&record.canonical).unwrap();
    assert_eq!(record["parameters"]["backup"], json!(restored.digest));
    let tree = history.history.tree_after(GAP).unwrap().expect("a full tree");
    assert_eq!(tree.tree.config["app"]["n104"], json!(104));
    history.stop().unwrap();
}

#[tokio::test]
async fn a_backup_can_be_restored_on_another_node() {
    let folder = node_with_history().await;
    let scratch = ScratchFolder::new();
    let old = read_state(folder.path());
    let words = write_passphrase(&scratch, "words", "correct horse battery");
    let file = scratch.path().join("backup.tar");
    let data = scratch.path().join("data");
    let request = ClusterBackupOptions {
        with_files: false,
        data: folder.path().to_owned(),
        to: file.clone(),
        passphrase_file: Some(words.clone()),
    };
    let made = create_backup(&request).unwrap();
    let names: Vec<&str> = made.manifest.parts.iter().map(|part| part.name.as_str()).collect();
    let blob = format!("blobs/{}", "ab".repeat(32));
    let segment = "history/00000000000000000001.seg";
    let expected = ["state", segment, "records.jsonl", &blob, "ca.crt", "keys.sealed"];
    assert_eq!(names, expected);
    assert_eq!((made.manifest.segments_to, made.manifest.chain_index), (3, 5));
    assert!(matches!(
        create_backup(&request),
        Err(NodeBackupError::File(BackupFileError::Exists(_)))
    ));
    let request = restore_request(&file, &data);
    assert!(matches!(restore_from_backup(&request), Err(ClusterBackupRestoreError::NoPassphrase)));
    let wrong = Some(write_passphrase(&scratch, "wrong", "wrong horse battery"));
    let wrong = ClusterRestoreOptions { passphrase_file: wrong, ..request.clone() };
    assert!(matches!(restore_from_backup(&wrong), Err(ClusterBackupRestoreError::Open(_))));
    assert!(!data.exists(), "nothing was begun");
    let request = ClusterRestoreOptions { passphrase_file: Some(words), ..request };
    let restored = restore_from_backup(&request).unwrap();
    assert_restored(&restored, &data, &old);
    assert!(!restored.new_ca);
    let text = |data: &Path, name: &str| std::fs::read_to_string(data.join("keys").join(name));
    for (name, same) in [("ca.crt", true), ("cluster.key", true), ("node.key", false)] {
        let is_same = text(&data, name).unwrap() == text(folder.path(), name).unwrap();
        assert_eq!(is_same, same, "{name}");
    }
    assert_eq!(std::fs::read_to_string(data.join(blob)).unwrap(), "output");
    assert!(
        matches!(restore_from_backup(&request), Err(ClusterBackupRestoreError::NotEmpty(_))),
        "never into a used folder"
    );
}

#[tokio::test]
async fn a_restore_without_keys_removes_sealed_secrets() {
    let folder = init_single_node_dir().await;
    let scratch = ScratchFolder::new();
    let data = folder.path();
    let mut state = OfflineRaftStorage::read(data).unwrap().replay_all().unwrap().state;
    let at = ConfigPath::parse("app/password").unwrap();
    state.config =
        state.config.set(&at, &encode_sealed_secret("sealed1.1.x", "sha256:aa"), 1).unwrap();
    std::fs::remove_dir_all(data.join("snapshots")).unwrap();
    let meta = tiebeam_replica::recovery::initial_snapshot_meta(11 << 16 | 1);
    let body = tiebeam_core::state_snapshot::encode(&state);
    let disk = crate::local::raft_disk::FilesystemRaftDisk::new(data);
    tiebeam_replica::snapshot::save(disk, "snapshots", meta, &body).unwrap();
    append_log_entries(data, encode_config_changes(&state, 100, 5), 2);
    let old = read_state(data);
    let file = scratch.path().join("backup.tar");
    let request = ClusterBackupOptions {
        with_files: false,
        data: data.to_owned(),
        to: file.clone(),
        passphrase_file: None,
    };
    let made = create_backup(&request).unwrap();
    assert!(!made.manifest.keys);
    let to = scratch.path().join("data");
    let request = restore_request(&file, &to);
    assert!(matches!(restore_from_backup(&request), Err(ClusterBackupRestoreError::NoKeys)));
    let restored =
        restore_from_backup(&ClusterRestoreOptions { without_secrets: true, ..request }).unwrap();
    assert!(restored.new_ca && restored.state.config.get(&at).is_none());
    assert_eq!(
        restored.state.config.redacted_value(&ConfigPath::parse("app/n103").unwrap()),
        Some(json!(103))
    );
    assert_eq!(restored.state.chain.index, old.chain.index + 2);
}

#[tokio::test]
async fn a_corrupt_backup_is_refused_before_anything_is_written() {
    let folder = node_with_history().await;
    let scratch = ScratchFolder::new();
    let file = scratch.path().join("backup.tar");
    let request = ClusterBackupOptions {
        with_files: false,
        data: folder.path().to_owned(),
        to: file.clone(),
        passphrase_file: None,
    };
    create_backup(&request).unwrap();
    let bytes = std::fs::read(&file).unwrap();
    let data = scratch.path().join("data");
    let request = ClusterRestoreOptions { without_secrets: true, ..restore_request(&file, &data) };
    // Truncate the file at several offsets, then flip single bits outside the padding.
    for cut in [0, 100, 600, bytes.len() / 2, bytes.len() - 2_000] {
        std::fs::write(&file, &bytes[..cut]).unwrap();
        assert!(
            matches!(restore_from_backup(&request), Err(ClusterBackupRestoreError::File(_))),
            "cut at {cut}"
        );
    }
    let inside = ["tiebeam state", "config_set", "BEGIN CERTIFICATE", "\"sha256\"", "records.j"];
    for word in inside {
        let found = bytes.windows(word.len()).position(|window| window == word.as_bytes());
        let mut turned = bytes.clone();
        turned[found.expect("it is in there")] ^= 1;
        std::fs::write(&file, &turned).unwrap();
        assert!(restore_from_backup(&request).is_err(), "{word}");
        assert!(!data.exists(), "{word}");
    }
    std::fs::write(&file, &bytes).unwrap();
    restore_from_backup(&request).unwrap();
}

#[test]
fn a_backup_does_not_write_through_an_existing_symlink() {
    let scratch = ScratchFolder::new();
    let other = scratch.path().join("other");
    std::fs::write(&other, "kept").unwrap();
    let draft = scratch.path().join(format!(".backup.tar.{}.new", std::process::id()));
    std::os::unix::fs::symlink(&other, draft).unwrap();
    drop(ClusterBackupArchiveWriter::create(&scratch.path().join("backup.tar"), Time(0)).unwrap());
    assert_eq!(std::fs::read_to_string(&other).unwrap(), "kept");
}

#[tokio::test]
async fn a_node_with_a_gap_in_its_history_is_not_backed_up() {
    let folder = node_with_history().await;
    let segments = folder.path().join("history");
    std::fs::remove_file(segments.join("00000000000000000001.seg")).unwrap();
    let to = folder.path().join("backup.tar");
    let request = ClusterBackupOptions {
        with_files: false,
        data: folder.path().to_owned(),
        to: to.clone(),
        passphrase_file: None,
    };
    let refused = create_backup(&request);
    assert!(matches!(refused, Err(NodeBackupError::IncompleteHistory(_))), "{refused:?}");
    assert!(!to.exists());
}

#[tokio::test]
async fn a_slow_backup_does_not_block_daemon_startup() {
    let folder = node_with_history().await;
    let scratch = ScratchFolder::new();
    let data = folder.path().to_owned();
    // Use a FIFO as a blob, so that the backup blocks until a writer opens it.
    let slow = data.join("blobs").join("cd".repeat(32));
    nix::unistd::mkfifo(&slow, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let to = scratch.path().join("backup.tar");
    let request =
        ClusterBackupOptions { with_files: false, data: data.clone(), to, passphrase_file: None };
    let making = std::thread::spawn(move || {
        create_backup(&request).map(drop).map_err(|error| error.to_string())
    });
    let at_once = nix::fcntl::OFlag::O_NONBLOCK.bits();
    let output = eventually("the backup opens the output", || {
        let output = OpenOptions::new().write(true).custom_flags(at_once).open(&slow).ok();
        assert!(output.is_some() || !making.is_finished(), "it does not get to the outputs");
        output
    });
    drop(hardening::lock_data_dir(&data).unwrap());
    drop(output);
    making.join().unwrap().unwrap();
}

#[tokio::test]
async fn a_backup_includes_a_pending_cluster_key() {
    let folder = init_single_node_dir().await;
    let data = folder.path();
    let keys = NodeKeys::load(data).unwrap();
    let next = keys.cluster.generate_next(0).unwrap();
    let print = next.fingerprint(2).unwrap();
    let secret = next.seal(b"secret").unwrap();
    keys.store_pending_cluster_key(data, next).unwrap();
    let shared_key = ClusterKeyStatus { number: 2, print, used: true, due: false };
    let state = State { shared_key, ..State::default() };
    let words = Secret::new("correct horse battery".to_owned());
    let part = super::load_and_encrypt_keys(data, &words, &state).unwrap();
    let opened = key_encryption::decrypt_keys(&part, &words).unwrap();
    assert_eq!(opened.cluster.open(&secret).unwrap().expose(), b"secret");
}
