//! Tests of recovering the data directory of the last surviving node of a three-node cluster.

use super::fixture::{
    append_log_entries, config_set_proposal, encode_config_changes, init_single_node_dir,
};
use super::skip_entry::{
    SkipRaftEntryError, SkipRaftEntryOptions, SkipRaftEntryOutcome, skip_entry,
};
use super::*;
use crate::local::keys::ClusterKeyRingHandle;
use crate::program::offline_state::OfflineRaftStorage;
use serde_json::Value;
use tiebeam_core::apply::cluster_recovery::GAP;
use tiebeam_core::replicated_state::{ClusterKeyStatus, HistoryChainEnds, Member};
use tiebeam_replica::recovery::{FIRST_POSITION, LOG_FOLDER};
use tiebeamd_store::durable_file::scratch::ScratchFolder;
use tiebeamd_store::history::fixture::RecordGenerator;

/// The last index that is known to be committed. Later entries, up to `LAST`, are not.
const COMMITTED: u64 = 6;
const LAST: u64 = 9;

/// Creates the data directory of node 11 in a cluster of 11, 12 and 13, with log entries up to
/// [`LAST`].
async fn survivor_dir() -> ScratchFolder {
    survivor_dir_with(|_| ()).await
}

/// Like `survivor_dir`, but applies `change` to the initial `State`.
async fn survivor_dir_with(change: impl FnOnce(&mut State)) -> ScratchFolder {
    let folder = init_single_node_dir().await;
    let data = folder.path().to_owned();
    let mut state = OfflineRaftStorage::read(&data).unwrap().replay_all().unwrap().state;
    for node in [12_u32, 13] {
        let raft_id = u64::from(node) << 16 | 1;
        let key_hash = format!("sha256:{node}");
        let member = Member { raft_id, key_hash, voter: true, joining: false, since: 1 };
        state.members.insert(node, member);
        let entry = json!({"id": node, "name": format!("n{node}"), "role": "voter"});
        state.config = state.config.set(&State::node_path(node), &entry, 1).unwrap();
    }
    change(&mut state);
    for name in [LOG_FOLDER, SNAPSHOT_FOLDER] {
        std::fs::remove_dir_all(data.join(name)).unwrap();
    }
    let members = state.members.values().map(|member| member.raft_id);
    let meta =
        SnapshotMeta { position: FIRST_POSITION, membership: RaftMembership::from_voters(members) };
    let body = tiebeam_core::state_snapshot::encode(&state);
    let disk = FilesystemRaftDisk::new(&data);
    recovery::bootstrap(disk, RaftLogSettings::default(), Box::new(SystemRng), meta, &body)
        .unwrap();
    let entries = (2..=LAST).map(|index| config_set_proposal(&state, index).encode()).collect();
    append_log_entries(&data, entries, COMMITTED);
    folder
}

fn recover_request(folder: &ScratchFolder) -> RecoverOnlyVoterOptions {
    let data = folder.path().to_owned();
    RecoverOnlyVoterOptions { data, cluster: Some("prod".to_owned()), new_ca: false }
}

/// Checks the invariants of a recovered data directory, regardless of the number of attempts.
fn assert_recovered(folder: &ScratchFolder, steps: &str) {
    let data = folder.path();
    let identity = NodeIdentity::read(data).unwrap();
    assert_eq!((identity.incarnation, identity.node_id), (2, 11), "{steps}");
    let offline = OfflineRaftStorage::read(data).unwrap();
    let state = offline.replay_committed(identity.raft_id()).unwrap().state;
    assert_eq!(state.applied, GAP, "{steps}");
    assert_eq!(state.members.keys().copied().collect::<Vec<_>>(), [11]);
    assert_eq!((state.cluster.incarnation, state.revision, state.last_job), (2, GAP, GAP));
    for index in 2..=LAST {
        let at = tiebeam_core::ConfigPath::parse(&format!("app/n{index}")).unwrap();
        assert_eq!(state.config.redacted_value(&at), Some(json!(index)), "{steps}: entry {index}");
    }
    let mut report = verify_segments(&data.join("history"), None).unwrap();
    report.add_gaps_at_range_ends(1, state.chain.index);
    assert_eq!((report.problem_count, &report.gaps), (0, &Vec::new()), "{steps}: {report:?}");
    assert_eq!(report.head, chain::to_text(&state.chain.head), "{steps}");
    let certificate = ca::read_certificate(data, ca::NODE_CERTIFICATE).unwrap();
    let summary = crate::local::cert_parsing::summaries_from_pem(&certificate).unwrap().remove(0);
    assert!(summary.sans.iter().any(|san| san.ends_with("/node/11/2")), "{:?}", summary.sans);
    assert!(
        NodeKeys::load(data).unwrap().cluster.newest_key_number() > 1,
        "the others have the old key"
    );
    assert!(matches!(
        become_only_voter(&recover_request(folder)),
        Err(ClusterRecoveryError::OnlyVoter)
    ));
}

#[tokio::test]
async fn the_survivor_becomes_the_only_voter_and_keeps_its_entire_log() {
    let folder = survivor_dir().await;
    let wrong =
        RecoverOnlyVoterOptions { cluster: Some("test".to_owned()), ..recover_request(&folder) };
    assert!(matches!(become_only_voter(&wrong), Err(ClusterRecoveryError::Confirm(_))));
    assert!(NodeIdentity::read(folder.path()).is_ok(), "nothing was begun");
    let outcome = become_only_voter(&recover_request(&folder)).unwrap();
    assert_eq!(outcome.identity.incarnation, 2);
    assert_recovered(&folder, "at once");
    let history =
        RunningHistoryStore::spawn(&HistoryStoreOpenOptions::in_data_dir(folder.path(), None))
            .unwrap();
    let record =
        history.history.job_record(&format!("11.{GAP}")).unwrap().expect("the record of it");
    let record: Value = serde_json::from_slice(&record.canonical).unwrap();
    let parameters = &record["parameters"];
    assert_eq!(parameters["dropped"], json!([12, 13]));
    assert_eq!(parameters["uncertain_entries"], json!(LAST - COMMITTED));
    assert_eq!(parameters["by"], json!(os_user()));
    history.stop().unwrap();
}

#[tokio::test]
async fn a_recovery_interrupted_after_any_step_completes_when_rerun() {
    let steps = [
        "recover.mark.after",
        "recover.history.after",
        "recover.keys.after",
        "recover.snapshot.after",
        "recover.log.after",
        "recover.identity.after",
    ];
    for step in steps {
        let folder = survivor_dir().await;
        for _ in 0..2 {
            // Interrupt twice at the same step, if the second run reaches it.
            let stopped =
                run_only_voter_recovery(&recover_request(&folder), &mut |at| match at == step {
                    true => Err(ClusterRecoveryError::Stopped(at)),
                    false => Ok(()),
                });
            match stopped {
                Err(ClusterRecoveryError::Stopped(_)) => {
                    let unfinished = NodeIdentity::read(folder.path());
                    assert!(
                        matches!(unfinished, Err(NodeIdentityFileError::Unfinished(_))),
                        "{step}"
                    );
                }
                Ok(_) => break,
                Err(other) => panic!("{step}: {other}"),
            }
        }
        if folder.path().join(node_identity::RECOVERY_MARKER).exists() {
            become_only_voter(&recover_request(&folder)).unwrap();
        }
        assert_recovered(&folder, step);
    }
}

#[tokio::test]
async fn recovery_without_the_ca_key_requires_a_new_ca() {
    let folder = survivor_dir().await;
    std::fs::remove_file(folder.path().join("keys/ca.key")).unwrap();
    assert!(matches!(
        become_only_voter(&recover_request(&folder)),
        Err(ClusterRecoveryError::NoAuthority)
    ));
    let old = ca::read_certificate(folder.path(), ca::CA_CERTIFICATE).unwrap();
    become_only_voter(&RecoverOnlyVoterOptions { new_ca: true, ..recover_request(&folder) })
        .unwrap();
    assert_ne!(ca::read_certificate(folder.path(), ca::CA_CERTIFICATE).unwrap(), old);
    assert_recovered(&folder, "new CA");
}

#[tokio::test]
async fn secrets_sealed_with_a_pending_key_survive_recovery() {
    let next = ClusterKeyRingHandle::generate().unwrap().generate_next(0).unwrap();
    let print = next.fingerprint(2).unwrap();
    let secret = next.seal(b"secret").unwrap();
    let shared_key = ClusterKeyStatus { number: 2, print, used: true, due: false };
    let folder = survivor_dir_with(|state| state.shared_key = shared_key).await;
    NodeKeys::load(folder.path()).unwrap().store_pending_cluster_key(folder.path(), next).unwrap();
    become_only_voter(&recover_request(&folder)).unwrap();
    let keys = NodeKeys::load(folder.path()).unwrap();
    assert!(keys.cluster.newest_key_number() > 2, "the dropped members have that one, too");
    assert_eq!(keys.cluster.open(&secret).unwrap().expose(), b"secret");
}

#[test]
fn the_floor_moves_above_a_gap_even_if_a_pruned_record_follows_it() {
    let folder = ScratchFolder::new();
    let records = RecordGenerator::new().next_jobs(30);
    let hash = |index: usize| chain::from_text(&records[index - 1].link.this).unwrap();
    let first =
        RunningHistoryStore::spawn(&HistoryStoreOpenOptions::in_data_dir(folder.path(), None))
            .unwrap();
    records[..10].iter().for_each(|record| first.handle.archive(record.clone()).unwrap());
    first.stop().unwrap();
    let behind =
        HistoryStoreOpenOptions::for_recovery(folder.path(), Head { index: 21, hash: hash(21) });
    let thread = RunningHistoryStore::spawn(&behind).unwrap();
    records[21..].iter().for_each(|record| thread.handle.archive(record.clone()).unwrap());
    // Record 22 belongs to a read job, so it is pruned.
    thread.handle.hide_read_jobs_below(31);
    assert_eq!(thread.history.record(22).unwrap(), None);
    let from = HistoryChainEnds { index: 30, head: hash(30), ..HistoryChainEnds::default() };
    let replayed = OfflineLogReplayResult { state: State::default(), from, records: Vec::new() };
    let floor =
        retention_floor_after_gaps(&thread.history, thread.opened.missing, &replayed).unwrap();
    assert_eq!(floor, Some((22, hash(21))));
    thread.stop().unwrap();
}

#[tokio::test]
async fn an_unreadable_history_is_detected_before_recovery_starts() {
    let folder = survivor_dir().await;
    let history =
        RunningHistoryStore::spawn(&HistoryStoreOpenOptions::in_data_dir(folder.path(), None))
            .unwrap();
    history.handle.archive(RecordGenerator::new().next_job()).unwrap();
    history.stop().unwrap();
    let segment = folder.path().join("history/00000000000000000001.seg");
    let mut bytes = std::fs::read(&segment).unwrap();
    // Set the format byte to a newer version.
    bytes[3] = b'7';
    std::fs::write(&segment, bytes).unwrap();
    let refused = become_only_voter(&recover_request(&folder));
    assert!(matches!(refused, Err(ClusterRecoveryError::Damaged(_))), "{refused:?}");
    assert!(NodeIdentity::read(folder.path()).is_ok(), "nothing was begun");
}

#[tokio::test]
async fn an_applied_entry_cannot_be_skipped() {
    let folder = init_single_node_dir().await;
    let data = folder.path().to_owned();
    let state = OfflineRaftStorage::read(&data).unwrap().replay_all().unwrap().state;
    append_log_entries(&data, encode_config_changes(&state, 100, 2), 5);
    let history =
        RunningHistoryStore::spawn(&HistoryStoreOpenOptions::in_data_dir(&data, None)).unwrap();
    for record in OfflineRaftStorage::read(&data).unwrap().replay_all().unwrap().records {
        history.handle.archive(record).unwrap();
    }
    history.stop().unwrap();
    for index in [2, 4] {
        let request =
            SkipRaftEntryOptions { data: data.clone(), index, cluster: Some("prod".to_owned()) };
        let refused = skip_entry(&request);
        assert!(matches!(refused, Err(SkipRaftEntryError::InHistory(_))), "{refused:?}");
    }
}

#[tokio::test]
async fn an_undecodable_entry_is_skipped_with_an_audit_record() {
    let folder = survivor_dir().await;
    let data = folder.path().to_owned();
    append_log_entries(&data, vec![b"\x09no proposal".to_vec(), b"\x01more".to_vec()], LAST + 2);
    let ask = |index| {
        let asked =
            SkipRaftEntryOptions { data: data.clone(), index, cluster: Some("prod".to_owned()) };
        skip_entry(&asked)
    };
    assert!(matches!(
        OfflineRaftStorage::read(&data).unwrap().replay_all(),
        Err(OfflineStateLoadError::Entry { .. })
    ));
    assert!(matches!(ask(1), Err(SkipRaftEntryError::Applied { snapshot: 1, .. })));
    assert!(matches!(ask(50), Err(SkipRaftEntryError::NoEntry { last, .. }) if last == LAST + 2));
    let SkipRaftEntryOutcome::Replaced { digest, old_log: kept } = ask(LAST + 1).unwrap() else {
        panic!("skipped before")
    };
    assert!(data.join(kept).is_dir(), "the old log is kept");
    assert_eq!(
        ask(LAST + 1).unwrap(),
        SkipRaftEntryOutcome::AlreadyReplaced { digest: digest.clone() }
    );
    ask(LAST + 2).unwrap();
    let replayed = OfflineRaftStorage::read(&data).unwrap().replay_all().unwrap();
    assert_eq!(replayed.state.applied, LAST + 2);
    let records: Vec<Value> = replayed
        .records
        .iter()
        .map(|record| serde_json::from_slice(&record.canonical).unwrap())
        .filter(|record: &Value| record["audit"] == "entry_skipped")
        .collect();
    assert_eq!(records.len(), 2);
    assert!(records[0]["object"].as_str().unwrap().contains(&digest), "{records:?}");
}
