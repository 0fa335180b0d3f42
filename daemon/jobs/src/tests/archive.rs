//! A test cluster that knows its past only from the canonical records that apply has archived.

use super::cluster::Cluster;
use crate::{find_job, rights_with_permit_scope};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_core::access::credential_expiry::Now;
use tiebeam_core::config::diff::config_before_changes;
use tiebeam_core::fixture::{apply_next_entry, archived_records};
use tiebeam_core::job::declaration::Caller;
use tiebeam_core::raft_proposal::{Body, MarkJobsCommittedProposal, Proposal, RaftProposalHeader};
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::time::Time;

pub(super) struct ArchivingCluster {
    pub cluster: Cluster,
    revisions: BTreeMap<u64, Arc<JobRecord>>,
}

impl ArchivingCluster {
    pub fn new() -> ArchivingCluster {
        ArchivingCluster { cluster: Cluster::new(), revisions: BTreeMap::new() }
    }

    /// Goes back from the newest configuration by the records' diffs, as a node does.
    fn rebuild(&self, revision: u64) {
        let mut tree = self.cluster.state.config.clone();
        for (later, record) in self.revisions.range(revision + 1..).rev() {
            tree = config_before_changes(&tree, &record.change, *later).unwrap();
        }
        let record = self.revisions.get(&revision).cloned();
        self.cluster.environment.history.lock().unwrap().insert(revision, (record, tree));
    }

    /// Runs a job, and reads its record back.
    pub fn run(&mut self, user: &str, name: &str, params: &Value, dry_run: bool) -> Arc<JobRecord> {
        if let Some(revision) = params["revision"].as_u64() {
            self.rebuild(revision.max(2) - 1);
            self.rebuild(revision);
        }
        let job = find_job(name).unwrap();
        let mut entry = self.cluster.prepare(user, job, params.clone()).unwrap().0;
        if dry_run {
            entry.plan = self.cluster.plan(user, job, params.clone(), true);
        }
        let caller = Caller { user, now: Now::from_cluster_time(0) };
        let state = &mut self.cluster.state;
        let params = params.as_object().unwrap();
        entry.submission.needs =
            Arc::new(rights_with_permit_scope(state, caller, &job.declaration, params));
        entry.submission.parameters = Arc::new(params.clone());
        // Kept secrets expire by the wall clock, so the entry has the time of the job's clock.
        let wall = Time(1_800_000_000_000_000);
        let header = RaftProposalHeader { wall, elapsed_us: 1, proposer: 11 };
        let proposal = Proposal { header, body: Body::RunOnce(Box::new(entry)) };
        let mut effects = state.apply(state.applied + 1, 1, Some(&proposal)).1;
        let committed = MarkJobsCommittedProposal {
            jobs: state.uncommitted.iter().copied().collect(),
            time: wall,
            applied: vec![11],
            pending: Vec::new(),
        };
        effects.extend(apply_next_entry(state, Body::Committed(committed)).1);
        let mut record: JobRecord = archived_records(effects)
            .iter()
            .find_map(|it| serde_json::from_slice(&it.canonical).ok())
            .expect("the job has a record");
        tiebeam_proto::whole_floats::restore_record(&mut record);
        let record = Arc::new(record);
        self.revisions.extend(record.result.result_revision.map(|it| (it, record.clone())));
        record
    }

    #[track_caller]
    pub fn run_ok(&mut self, name: &str, params: Value) -> Arc<JobRecord> {
        let record = self.run("root", name, &params, false);
        assert_eq!(record.outcome, Some(tiebeam_proto::Outcome::Ok), "{:?}", record.result);
        record
    }
}
