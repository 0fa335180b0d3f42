//! A fake environment for job tests, with scripted command results and an in-memory history.

use crate::CommandRequest;
use crate::framework::environment::{
    CertificateCheck, ChildJobRequest, Clock, Cluster, Commands, DerivedSecret, Devices, History,
    SealedSecret, Secrets, SupportArchiveRequest, ValidChain, WrittenSupportArchive, stub,
};
use crate::framework::error::JobError;
use crate::reader::{
    ConfigChangeQuery, HistoryReadFn, HistoryScanCoverage, JobHistoryReader, RecordVisitor,
    ScannedHistoryRecord, TimelineScanFilter,
};
use crate::shared::node_facts::NodeFacts;
use async_trait::async_trait;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use tiebeam_core::access::credential_expiry::Now;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_core::{ConfigPath, ConfigTree, State};
use tiebeam_devices::check::FailureKind;
use tiebeam_devices::probe_protocol::{
    DeviceCheckReport, DevicePollRequest, DevicePollResult, DeviceProbeOperation,
};
use tiebeam_history::timeline::Problem;
use tiebeam_proto::Outcome;
use tiebeam_proto::record::{CommandRecord, JobRecord};
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;

/// The record that created a revision, and the revision's config tree.
type StoredRevision = (Option<Arc<JobRecord>>, ConfigTree);

#[derive(Default)]
pub(super) struct FakeJobEnvironment {
    /// Scripted command results by key. All other commands succeed.
    script: Mutex<BTreeMap<String, Result<CommandRecord, JobError>>>,
    /// Requested commands, in order.
    requests: Mutex<Vec<CommandRequest>>,
    /// Queued probe results. Each survey returns the next one for its first device.
    pub findings: Mutex<VecDeque<DeviceCheckReport>>,
    /// The running job's entry in `State`, for job functions that read it.
    pub own_job: Mutex<Option<Arc<tiebeam_core::Job>>>,
    /// Cluster time in seconds. Each survey advances it by one.
    clock_s: AtomicU32,
    /// Scripted child job outcomes by key. All other child jobs succeed.
    pub child_outcomes: Mutex<BTreeMap<String, Result<Outcome, JobError>>>,
    /// Requested child jobs, in order.
    pub children: Mutex<Vec<ChildJobRequest>>,
    /// Values that the job has memoized, by key.
    pub recorded: Mutex<BTreeMap<String, Value>>,
    /// Records and trees by revision.
    pub history: Mutex<BTreeMap<u64, StoredRevision>>,
    /// Offset of the wall clock, in microseconds.
    pub clock_off_us: Mutex<Option<i64>>,
    /// Nodes that never publish.
    pub silent: Mutex<Vec<u32>>,
    /// Offline nodes that come online after the next sleep.
    pub late: Mutex<Vec<u32>>,
    /// Offline nodes, in addition to node 13.
    pub offline: Mutex<Vec<u32>>,
    /// Nodes that count as online, and get no more log entries.
    pub stuck: Mutex<Vec<u32>>,
    /// If set, node 13 is online. It is offline by default.
    pub all_online: AtomicBool,
    /// The master's node id. 0 means node 11.
    pub master: AtomicU32,
    /// The candidate nodes of each requested leadership transfer.
    pub transfers: Mutex<Vec<Vec<u32>>>,
    /// The newest State.
    pub newest: Mutex<Arc<State>>,
}

/// Returns the SHA-256 of `text` in hex.
pub(super) fn sha256_hex(text: &str) -> String {
    Sha256::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}

impl FakeJobEnvironment {
    pub fn script(&self, key: &str, end: Result<CommandRecord, JobError>) {
        self.script.lock().unwrap().insert(key.to_owned(), end);
    }

    pub fn take_requests(&self) -> Vec<CommandRequest> {
        std::mem::take(&mut self.requests.lock().unwrap())
    }

    pub fn take_request_keys(&self) -> Vec<String> {
        self.take_requests().into_iter().map(|request| request.key).collect()
    }
}

fn success_record(request: &CommandRequest) -> CommandRecord {
    let output = match request.argv.get(1).map(String::as_str) {
        Some("show") => "Id=x.service\nLoadState=loaded\nActiveState=active\nSubState=running\n",
        Some("list-units") => "x.service loaded active running The service x\n",
        _ => "done\n",
    };
    super::cluster::command_record(&request.key, request.node, "ok", output)
}

impl JobHistoryReader for FakeJobEnvironment {
    fn scan_records(
        &self,
        _: &TimelineScanFilter,
        _: Option<&tiebeam_core::access::user_name_reuse::Visibility>,
        _: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, JobError> {
        Ok(HistoryScanCoverage::Complete)
    }

    fn scan_config_changes(
        &self,
        query: &ConfigChangeQuery,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, JobError> {
        let history = self.history.lock().unwrap();
        let revisions = history.range(..=query.last_revision.unwrap_or(u64::MAX)).rev();
        for (index, record) in
            revisions.filter_map(|(made, (record, _))| Some((*made, record.clone()?)))
        {
            let touches =
                |change| tiebeam_proto::timeline::answers::touches(change, query.path.as_str());
            let canonical = &serde_json::to_vec(&*record).unwrap();
            if record.change.iter().any(touches)
                && visit(ScannedHistoryRecord { index, canonical, off_us: 0 }).is_break()
            {
                break;
            }
        }
        Ok(HistoryScanCoverage::Complete)
    }

    fn clock_step_events(&self) -> Result<&[(u64, Seen)], JobError> {
        Ok(&[])
    }
}

#[async_trait]
impl stub::StubJobEnvironment for FakeJobEnvironment {
    fn commands(&self) -> &dyn Commands {
        self
    }

    fn clock(&self) -> &dyn Clock {
        self
    }

    fn secrets(&self) -> &dyn Secrets {
        self
    }

    fn history(&self) -> &dyn History {
        self
    }

    fn cluster(&self) -> &dyn Cluster {
        self
    }

    fn devices(&self) -> &dyn Devices {
        self
    }

    fn own_job(&self) -> Option<Arc<tiebeam_core::Job>> {
        self.own_job.lock().unwrap().clone()
    }

    fn recorded_value(&self, key: &str) -> Option<Value> {
        self.recorded.lock().unwrap().get(key).cloned()
    }

    async fn record_value(&self, key: &str, value: Value) -> Result<Value, JobError> {
        let mut recorded = self.recorded.lock().unwrap();
        let first = recorded.entry(key.to_owned()).or_insert(value).clone();
        Ok(first)
    }

    async fn run_child(&self, child: ChildJobRequest) -> Result<Arc<JobRecord>, JobError> {
        let scripted = self.child_outcomes.lock().unwrap().get(&child.key).cloned();
        let mut children = self.children.lock().unwrap();
        let at = children.iter().position(|known| known.key == child.key).unwrap_or(children.len());
        if at == children.len() {
            children.push(child);
        }
        let id = format!("11.{}", 101 + at);
        let ended = scripted.unwrap_or(Ok(Outcome::Ok));
        ended.map(|outcome| Arc::new(super::cluster::child_record(&id, outcome)))
    }

    fn latest_state(&self) -> Arc<State> {
        self.newest.lock().unwrap().clone()
    }

    fn report_progress(&self, percent: u8, _: &str) {
        assert!(percent <= 100);
    }
}

#[async_trait]
impl stub::StubCommands for FakeJobEnvironment {
    async fn run_command(&self, request: CommandRequest) -> Result<CommandRecord, JobError> {
        let scripted = self.script.lock().unwrap().get(&request.key).cloned();
        let end = scripted.unwrap_or_else(|| Ok(success_record(&request)));
        self.requests.lock().unwrap().push(request);
        end
    }

    fn find_command_missed_by_replay(&self, asked: &BTreeSet<String>) -> Option<String> {
        let known = self.requests.lock().unwrap();
        known.iter().map(|request| &request.key).find(|key| !asked.contains(*key)).cloned()
    }
}

#[async_trait]
impl stub::StubClock for FakeJobEnvironment {
    fn now(&self) -> Time {
        Time(1_800_000_000_000_000)
    }

    fn now_for_expiry_checks(&self) -> Now {
        let clock_us = self.newest.lock().unwrap().clock_us;
        Now { clock_us, wall: stub::StubClock::now(self) }
    }

    fn cluster_time_us(&self) -> u64 {
        u64::from(self.clock_s.load(Relaxed)) * 1_000_000
    }

    fn suspect_offset_us(&self) -> Option<i64> {
        *self.clock_off_us.lock().unwrap()
    }

    async fn sleep(&self, _: u64) {
        let late = std::mem::take(&mut *self.late.lock().unwrap());
        self.offline.lock().unwrap().retain(|node| !late.contains(node));
    }
}

#[async_trait]
impl stub::StubSecrets for FakeJobEnvironment {
    async fn hash_password(&self, password: String) -> Result<String, JobError> {
        Ok(format!("$argon2id${}", sha256_hex(&password)))
    }

    fn check_precomputed_hash(&self, hash: &str) -> Result<(), JobError> {
        let known = ["$argon2id$", "$5$", "$6$"].iter().any(|prefix| hash.starts_with(prefix));
        if known { Ok(()) } else { Err(JobError::failed("this is no password hash")) }
    }

    fn seal(&self, path: &ConfigPath, value: &Value) -> Result<SealedSecret, JobError> {
        let digest = format!("sha256:{}", sha256_hex(&format!("{path} {value}")));
        Ok(SealedSecret { text: format!("sealed {}", sha256_hex(&value.to_string())), digest })
    }

    fn derive(&self, purpose: &str, subject: &str) -> DerivedSecret {
        let hash = sha256_hex(&format!("{purpose} of {subject}"));
        DerivedSecret { hash, nonce: "nonce".to_owned() }
    }

    fn check_certificate(&self, offer: &CertificateCheck) -> Result<ValidChain, JobError> {
        if offer.names != ["127.0.0.11", "127.0.0.12", "127.0.0.13"] {
            return Err(JobError::Failed(format!("the names are {:?}", offer.names)));
        }
        let warnings = vec!["it expires soon".to_owned()];
        let chain = offer.cert.clone();
        Ok(ValidChain { facts: json!({"subject": "CN=x"}), warnings, chain })
    }

    fn certificates(&self) -> Value {
        json!({"clients": {"subject": "CN=x"}})
    }

    fn ca_fingerprint(&self) -> Result<String, JobError> {
        Ok(sha256_hex("authority"))
    }
}

#[async_trait]
impl stub::StubHistory for FakeJobEnvironment {
    fn record_of_revision(&self, revision: u64) -> Result<Option<Arc<JobRecord>>, JobError> {
        let history = self.history.lock().unwrap();
        Ok(history.get(&revision).and_then(|(record, _)| record.clone()))
    }

    fn config_at_revision(&self, revision: u64) -> Result<ConfigTree, JobError> {
        let history = self.history.lock().unwrap();
        let stored = history.get(&revision).map(|(_, tree)| tree.clone());
        stored.ok_or_else(|| JobError::failed("the revision is not kept"))
    }

    async fn read_history(&self, reading: HistoryReadFn) -> Result<Value, JobError> {
        reading(self)
    }

    fn find_job_by_id(&self, _: &str) -> Result<Option<Seen>, JobError> {
        Ok(None)
    }

    fn previous_successful_job(&self, _: &Seen) -> Result<Option<Seen>, JobError> {
        Ok(None)
    }

    async fn verify_history(&self) -> Result<Value, JobError> {
        Ok(json!({"records": 3}))
    }
}

#[async_trait]
impl stub::StubCluster for FakeJobEnvironment {
    fn master_and_term(&self) -> (u32, u64) {
        (self.master.load(Relaxed).max(11), 7)
    }

    fn node_facts(&self, node: u32) -> NodeFacts {
        serde_json::from_value(json!({"version": "0.1.0", "applied": 100 + node})).unwrap()
    }

    fn node_state(&self, node: u32) -> MemberLiveness {
        let away = node == 13 && !self.all_online.load(Relaxed);
        let away = away || self.offline.lock().unwrap().contains(&node);
        if away { MemberLiveness::Offline } else { MemberLiveness::Online }
    }

    fn has_applied(&self, node: u32, _: u64) -> bool {
        !self.stuck.lock().unwrap().contains(&node)
    }

    fn node_boot_time(&self, node: u32) -> Option<String> {
        (node == 11).then(|| "2026-11-20T04:05:06.000000Z".to_owned())
    }

    fn problems(&self) -> Vec<Problem> {
        Vec::new()
    }

    async fn wait_for_config_published(&self, node: u32, _: u64, _: u64) -> bool {
        !self.silent.lock().unwrap().contains(&node)
    }

    fn is_caught_up(&self, node: u32) -> bool {
        !self.silent.lock().unwrap().contains(&node)
    }

    async fn transfer_leadership(&self, to: &[u32]) -> Result<(), JobError> {
        self.transfers.lock().unwrap().push(to.to_vec());
        Ok(())
    }

    async fn write_support_archive(
        &self,
        request: SupportArchiveRequest,
    ) -> Result<WrittenSupportArchive, JobError> {
        let silent = self.silent.lock().unwrap();
        let failed = request.nodes.iter().filter(|node| silent.contains(*node));
        let failed = failed.map(|node| (*node, "no answer".to_owned())).collect();
        let file = format!("/debug/{:?}-{:?}", request.from.map(|t| t.0), request.to.map(|t| t.0));
        Ok(WrittenSupportArchive { file, bytes: 7, failed })
    }
}

#[async_trait]
impl stub::StubDevices for FakeJobEnvironment {
    async fn send_probe_request(&self, _: u32, survey: DevicePollRequest) -> DevicePollResult {
        self.clock_s.fetch_add(1, Relaxed);
        if survey.question == DeviceProbeOperation::Machine {
            return Ok(BTreeMap::new());
        }
        let next = self.findings.lock().unwrap().pop_front();
        let found = next.map(|finding| [(survey.targets[0].0.name.clone(), finding)].into());
        found.ok_or_else(|| FailureKind::Failed.into_failure("nothing is scripted"))
    }
}
