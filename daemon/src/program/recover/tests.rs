//! A folder of a node of three whose two others are gone, and what becomes of it.

use super::fixture::{append, changes, node, proposal};
use super::skip::{SkipEntry, SkipError, Skipped, skip_entry};
use super::*;
use crate::local::keys::ClusterKeys;
use crate::program::offline_state::OfflineState;
use serde_json::Value;
use tiebeam_core::apply::incarnate::GAP;
use tiebeam_core::state::{Chain, Member, SharedKey};
use tiebeam_replica::recovery::{FIRST_MARK, LOG_FOLDER};
use tiebeamd_store::durable::scratch::Folder;
use tiebeamd_store::history::fixture::Maker;

/// Entries of the log that are known to be committed, and those that are not.
const COMMITTED: u64 = 6;
const LAST: u64 = 9;

/// Node 11 of 11, 12 and 13, with entries up to [`LAST`] in its log.
async fn of_three() -> Folder {
    of_three_with(|_| ()).await
}

/// The same, with a change to the State that its log begins with.
async fn of_three_with(change: impl FnOnce(&mut State)) -> Folder {
    let folder = node().await;
    let data = folder.path().to_owned();
    let mut state = OfflineState::read(&data).unwrap().everything().unwrap().state;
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
    let meta = SnapshotMeta { mark: FIRST_MARK, membership: Membership::of_voters(members) };
    let body = tiebeam_core::snapshot::encode(&state);
    let disk = DataDisk::new(&data);
    recovery::bootstrap(disk, LogSettings::default(), Box::new(SystemRng), meta, &body).unwrap();
    let entries = (2..=LAST).map(|index| proposal(&state, index).encode()).collect();
    append(&data, entries, COMMITTED);
    folder
}

fn asked(folder: &Folder) -> OnlyVoter {
    let data = folder.path().to_owned();
    OnlyVoter { data, cluster: Some("prod".to_owned()), new_ca: false }
}

/// What must hold of a folder that was recovered, however often it took.
fn assert_recovered(folder: &Folder, steps: &str) {
    let data = folder.path();
    let identity = Identity::read(data).unwrap();
    assert_eq!((identity.incarnation, identity.node_id), (2, 11), "{steps}");
    let kept = OfflineState::read(data).unwrap();
    let state = kept.newest_committed(identity.raft_id()).unwrap().state;
    assert_eq!(state.applied, GAP, "{steps}");
    assert_eq!(state.members.keys().copied().collect::<Vec<_>>(), [11]);
    assert_eq!((state.cluster.incarnation, state.revision, state.last_job), (2, GAP, GAP));
    for index in 2..=LAST {
        let at = tiebeam_core::Path::parse(&format!("app/n{index}")).unwrap();
        assert_eq!(state.config.value(&at), Some(json!(index)), "{steps}: entry {index}");
    }
    let mut report = verify_segments(&data.join("history"), None).unwrap();
    report.require(1, state.chain.index);
    assert_eq!((report.problem_count, &report.gaps), (0, &Vec::new()), "{steps}: {report:?}");
    assert_eq!(report.head, chain::to_text(&state.chain.head), "{steps}");
    let certificate = ca::read_certificate(data, ca::NODE_CERTIFICATE).unwrap();
    let summary = crate::local::certificate::summaries_from_pem(&certificate).unwrap().remove(0);
    assert!(summary.sans.iter().any(|san| san.ends_with("/node/11/2")), "{:?}", summary.sans);
    assert!(Keys::load(data).unwrap().cluster.newest() > 1, "the others have the old key");
    assert!(matches!(only_voter(&asked(folder)), Err(RecoverError::OnlyVoter)));
}

#[tokio::test]
async fn the_last_of_three_goes_on_alone_with_all_that_its_log_holds() {
    let folder = of_three().await;
    let wrong = OnlyVoter { cluster: Some("test".to_owned()), ..asked(&folder) };
    assert!(matches!(only_voter(&wrong), Err(RecoverError::Confirm(_))));
    assert!(Identity::read(folder.path()).is_ok(), "nothing was begun");
    let outcome = only_voter(&asked(&folder)).unwrap();
    assert_eq!(outcome.identity.incarnation, 2);
    assert_recovered(&folder, "at once");
    let history = HistoryThread::spawn(&HistoryOptions::at(folder.path(), None)).unwrap();
    let record = history.history.job(&format!("11.{GAP}")).unwrap().expect("the record of it");
    let record: Value = serde_json::from_slice(&record.canonical).unwrap();
    let parameters = &record["parameters"];
    assert_eq!(parameters["dropped"], json!([12, 13]));
    assert_eq!(parameters["uncertain_entries"], json!(LAST - COMMITTED));
    assert_eq!(parameters["by"], json!(os_user()));
    history.stop().unwrap();
}

#[tokio::test]
async fn interrupted_after_any_step_it_is_run_again_to_its_end() {
    let steps = [
        "recover.mark.after",
        "recover.history.after",
        "recover.keys.after",
        "recover.snapshot.after",
        "recover.log.after",
        "recover.identity.after",
    ];
    for step in steps {
        let folder = of_three().await;
        for _ in 0..2 {
            // Also twice at the same place, if it gets there again.
            let stopped = carry_out(&asked(&folder), &mut |at| match at == step {
                true => Err(RecoverError::Stopped(at)),
                false => Ok(()),
            });
            match stopped {
                Err(RecoverError::Stopped(_)) => {
                    let unfinished = Identity::read(folder.path());
                    assert!(matches!(unfinished, Err(IdentityError::Unfinished(_))), "{step}");
                }
                Ok(_) => break,
                Err(other) => panic!("{step}: {other}"),
            }
        }
        if folder.path().join(identity::UNFINISHED).exists() {
            only_voter(&asked(&folder)).unwrap();
        }
        assert_recovered(&folder, step);
    }
}

#[tokio::test]
async fn a_learner_without_the_key_of_the_authority_makes_a_new_one() {
    let folder = of_three().await;
    std::fs::remove_file(folder.path().join("keys/ca.key")).unwrap();
    assert!(matches!(only_voter(&asked(&folder)), Err(RecoverError::NoAuthority)));
    let old = ca::read_certificate(folder.path(), ca::CA_CERTIFICATE).unwrap();
    only_voter(&OnlyVoter { new_ca: true, ..asked(&folder) }).unwrap();
    assert_ne!(ca::read_certificate(folder.path(), ca::CA_CERTIFICATE).unwrap(), old);
    assert_recovered(&folder, "new CA");
}

#[tokio::test]
async fn a_key_that_was_not_taken_up_still_opens_what_it_sealed() {
    let next = ClusterKeys::generate().unwrap().successor(0).unwrap();
    let (print, secret) = (next.fingerprint(2).unwrap(), next.seal(b"secret").unwrap());
    let shared_key = SharedKey { number: 2, print, used: true, due: false };
    let folder = of_three_with(|state| state.shared_key = shared_key).await;
    Keys::load(folder.path()).unwrap().keep_next(folder.path(), next).unwrap();
    only_voter(&asked(&folder)).unwrap();
    let keys = Keys::load(folder.path()).unwrap();
    assert!(keys.cluster.newest() > 2, "the dropped members have that one, too");
    assert_eq!(keys.cluster.open(&secret).unwrap().expose(), b"secret");
}

#[test]
fn a_gap_is_left_behind_although_a_pruned_record_follows_it() {
    let (folder, records) = (Folder::new(), Maker::new().jobs(30));
    let hash = |index: usize| chain::from_text(&records[index - 1].link.this).unwrap();
    let first = HistoryThread::spawn(&HistoryOptions::at(folder.path(), None)).unwrap();
    records[..10].iter().for_each(|record| first.handle.archive(record.clone()).unwrap());
    first.stop().unwrap();
    let behind = HistoryOptions::behind(folder.path(), Head { index: 21, hash: hash(21) });
    let thread = HistoryThread::spawn(&behind).unwrap();
    records[21..].iter().for_each(|record| thread.handle.archive(record.clone()).unwrap());
    // Record 22 is that of a read.
    thread.handle.set_reads_below(31);
    assert_eq!(thread.history.record(22).unwrap(), None);
    let from = Chain { index: 30, head: hash(30), ..Chain::default() };
    let replayed = Replayed { state: State::default(), from, records: Vec::new() };
    let floor = floor_above_gaps(&thread.history, thread.opened.missing, &replayed).unwrap();
    assert_eq!(floor, Some((22, hash(21))));
    thread.stop().unwrap();
}

#[tokio::test]
async fn a_history_that_cannot_be_opened_is_found_before_anything_is_begun() {
    let folder = of_three().await;
    let history = HistoryThread::spawn(&HistoryOptions::at(folder.path(), None)).unwrap();
    history.handle.archive(Maker::new().job()).unwrap();
    history.stop().unwrap();
    let segment = folder.path().join("history/00000000000000000001.seg");
    let mut bytes = std::fs::read(&segment).unwrap();
    // The format of a later version.
    bytes[3] = b'7';
    std::fs::write(&segment, bytes).unwrap();
    let refused = only_voter(&asked(&folder));
    assert!(matches!(refused, Err(RecoverError::Damaged(_))), "{refused:?}");
    assert!(Identity::read(folder.path()).is_ok(), "nothing was begun");
}

#[tokio::test]
async fn an_entry_that_was_applied_is_not_passed_over() {
    let folder = node().await;
    let data = folder.path().to_owned();
    let state = OfflineState::read(&data).unwrap().everything().unwrap().state;
    append(&data, changes(&state, 100, 2), 5);
    let history = HistoryThread::spawn(&HistoryOptions::at(&data, None)).unwrap();
    for record in OfflineState::read(&data).unwrap().everything().unwrap().records {
        history.handle.archive(record).unwrap();
    }
    history.stop().unwrap();
    for index in [2, 4] {
        let request = SkipEntry { data: data.clone(), index, cluster: Some("prod".to_owned()) };
        let refused = skip_entry(&request);
        assert!(matches!(refused, Err(SkipError::Done(_))), "{refused:?}");
    }
}

#[tokio::test]
async fn an_entry_that_nobody_can_apply_is_passed_over_with_a_record() {
    let folder = of_three().await;
    let data = folder.path().to_owned();
    append(&data, vec![b"\x09no proposal".to_vec(), b"\x01more".to_vec()], LAST + 2);
    let ask = |index| {
        let asked = SkipEntry { data: data.clone(), index, cluster: Some("prod".to_owned()) };
        skip_entry(&asked)
    };
    assert!(matches!(
        OfflineState::read(&data).unwrap().everything(),
        Err(OfflineStateError::Entry { .. })
    ));
    assert!(matches!(ask(1), Err(SkipError::Applied { snapshot: 1, .. })));
    assert!(matches!(ask(50), Err(SkipError::NoEntry { last, .. }) if last == LAST + 2));
    let Skipped::Now { digest, kept } = ask(LAST + 1).unwrap() else { panic!("skipped before") };
    assert!(data.join(kept).is_dir(), "the old log is kept");
    assert_eq!(ask(LAST + 1).unwrap(), Skipped::Before { digest: digest.clone() });
    ask(LAST + 2).unwrap();
    let replayed = OfflineState::read(&data).unwrap().everything().unwrap();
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
