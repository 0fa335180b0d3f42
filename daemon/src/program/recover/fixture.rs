//! Data folders for the tests of the offline commands, made without a daemon.

use crate::local::raft_disk::{FilesystemRaftDisk, SystemRng};
use crate::program::init::{ClusterInitOptions, init_cluster};
use crate::program::offline_state::OfflineRaftStorage;
use serde_json::json;
use std::path::Path;
use tiebeam_core::raft_proposal::{
    Body, JobFunctionResult, JobSubmission, MarkJobsCommittedProposal, PlannedStateWrite, Proposal,
    RaftProposalHeader, SingleEntryJobProposal,
};
use tiebeam_core::{State, fixture};
use tiebeam_proto::chain::Head;
use tiebeam_proto::record::Stages;
use tiebeam_proto::{Outcome, time::Time};
use tiebeam_replica::membership::RaftMembership;
use tiebeam_replica::raft_log::RaftLogSettings;
use tiebeam_replica::recovery::{self, SNAPSHOT_FOLDER};
use tiebeam_replica::snapshot::{self, SnapshotMeta};
use tiebeam_replica::{
    HardState, RaftLogEntry, RaftLogEntryKind, RaftLogPosition, RaftLogWriteBatch,
};
use tiebeamd_store::durable_file::scratch::ScratchFolder;
use tiebeamd_store::history::{HistoryStoreOpenOptions, RunningHistoryStore};

/// Initializes a data directory in which node 11 is the only member of cluster `prod`.
pub(crate) async fn init_single_node_dir() -> ScratchFolder {
    let folder = ScratchFolder::new();
    let options = ClusterInitOptions {
        data: folder.path().to_owned(),
        node_id: 11,
        name: "n11".to_owned(),
        listen: "127.0.0.1:20003".parse().unwrap(),
        advertise: None,
        cluster: "prod".to_owned(),
        admin_password_file: None,
    };
    init_cluster(&options).await.unwrap();
    folder
}

/// Builds a proposal in which admin sets the config path `app/n<index>`.
pub(crate) fn config_set_proposal(state: &State, index: u64) -> Proposal {
    let submission = JobSubmission { master: 12, term: 3, ..fixture::config_set_submission(state) };
    let write = PlannedStateWrite::Set { path: format!("app/n{index}"), value: json!(index) };
    let plan = JobFunctionResult {
        error: None,
        writes: vec![write],
        ..JobFunctionResult::unsuccessful(1, Outcome::Ok, "")
    };
    let run = SingleEntryJobProposal { submission, plan, times: Stages::default() };
    let header = RaftProposalHeader { wall: Time(5), elapsed_us: 1, proposer: 12 };
    Proposal { header, body: Body::RunOnce(Box::new(run)) }
}

/// Encodes `count` changes, each followed by its `Committed` proposal.
pub(crate) fn encode_config_changes(state: &State, first: u64, count: u64) -> Vec<Vec<u8>> {
    let one = |index| {
        let header = RaftProposalHeader { wall: Time(9), elapsed_us: 1, proposer: 11 };
        let jobs = vec![state.last_job + 1 + index - first];
        let committed = MarkJobsCommittedProposal {
            jobs,
            time: Time(10),
            applied: vec![11],
            pending: Vec::new(),
        };
        let stamp = Proposal { header, body: Body::Committed(committed) };
        [config_set_proposal(state, index).encode(), stamp.encode()]
    };
    (first..first + count).flat_map(one).collect()
}

/// Appends entries of term 3 to the log and sets the commit index.
pub(crate) fn append_log_entries(data: &Path, payloads: Vec<Vec<u8>>, commit: u64) {
    let disk = FilesystemRaftDisk::new(data);
    let mut log =
        recovery::recover_data_folder(disk, RaftLogSettings::default(), Box::new(SystemRng))
            .unwrap()
            .log;
    let next = log.last_position().index + 1;
    let entries = payloads.into_iter().zip(next..).map(|(payload, index)| RaftLogEntry {
        index,
        term: 3,
        kind: RaftLogEntryKind::Normal,
        payload: payload.into(),
    });
    let group = RaftLogWriteBatch {
        hard_state: Some(HardState { term: 3, vote: 0, commit }),
        entries: entries.collect(),
        must_sync: true,
        ..RaftLogWriteBatch::default()
    };
    log.append(&group).unwrap();
}

/// Syncs the history and takes a snapshot, as a daemon does.
pub(crate) fn take_snapshot(data: &Path) {
    let replayed = OfflineRaftStorage::read(data).unwrap().replay_all().unwrap();
    let from = Head { index: replayed.from.index, hash: replayed.from.head };
    let history =
        RunningHistoryStore::spawn(&HistoryStoreOpenOptions::in_data_dir(data, Some(from)))
            .unwrap();
    for record in &replayed.records {
        history.handle.archive(record.clone()).unwrap();
    }
    history.stop().unwrap();
    let state = &replayed.state;
    let membership = RaftMembership::from_voters(state.voters().map(|(_, member)| member.raft_id));
    let mark = RaftLogPosition { index: state.applied, term: state.term };
    let body = tiebeam_core::state_snapshot::encode(state);
    let meta = SnapshotMeta { position: mark, membership };
    snapshot::save(FilesystemRaftDisk::new(data), SNAPSHOT_FOLDER, meta, &body).unwrap();
}
