//! What a job sees in a script: the script's clock, history, problems, devices and databases.

use crate::JobError;
use crate::framework::environment::{
    Clock, Cluster, Databases, Devices, Files, History, Secrets, stub,
};
use crate::framework::servers::{Server, Survey};
use crate::reader::{
    ConfigChangeQuery, HistoryReadFn, HistoryScanCoverage, JobHistoryReader, RecordVisitor,
    ScannedHistoryRecord, TimelineScanFilter,
};
use crate::shared::node_facts::NodeFacts;
use crate::tests::environment::{FakeJobEnvironment, sha256_hex};
use async_trait::async_trait;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tiebeam_core::access::user_name_reuse::Visibility;
use tiebeam_core::bucket_files::FileDigestAndSize;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_core::{ConfigTree, State};
use tiebeam_databases::agent_protocol::{
    ObservedPostgresInstance, PostgresInstanceRole, PostgresInstanceStatus,
};
use tiebeam_databases::health::Health;
use tiebeam_devices::probe_protocol::{DeviceCheckReport, DevicePollRequest, DevicePollResult};
use tiebeam_history::index_fields::HistoryRecordIndexFields;
use tiebeam_history::search_filter::{HistoryFilter, HistoryRecordTypeFilter};
use tiebeam_history::timeline::{Problem, kinds};
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;
use tiebeam_proto::timeline::answers::touches;

/// The daemon searches its index for the records that have ended this near to the period.
const MARGIN_US: i64 = 60_000_000;

pub(super) struct Stored {
    pub canonical: Vec<u8>,
    pub seen: Seen,
    pub fields: HistoryRecordIndexFields,
}

/// What the daemon knows beside the replicated state.
#[derive(Clone, Default)]
pub(super) struct Observed {
    pub now: Time,
    pub records: Vec<Arc<Stored>>,
    /// The texts of present problems, by key and `KIND:NAME`.
    pub problems: BTreeMap<(String, Option<String>), String>,
    pub offline: BTreeSet<u32>,
    pub probes: BTreeMap<String, DeviceCheckReport>,
    pub servers: Vec<Server>,
    pub primaries: BTreeMap<String, u32>,
}

pub(super) fn problem((key, subject): &(String, Option<String>), text: String) -> Problem {
    let mut problem = match key.split_once('#') {
        Some((key, kind)) => Problem::new(key.to_owned().leak(), text).of_kind(kind),
        None => Problem::new(key.clone().leak(), text),
    };
    if let Some((kind, name)) = subject.as_ref().and_then(|it| it.split_once(':')) {
        problem = problem.about(kinds::ALL.iter().find(|it| it.name == kind).unwrap(), name);
    }
    problem
}

pub(super) struct ScriptEnvironment {
    pub fake: Arc<FakeJobEnvironment>,
    pub state: Arc<State>,
    pub job: Option<Arc<tiebeam_core::Job>>,
    pub observed: Observed,
}

impl ScriptEnvironment {
    fn scan(
        &self,
        filter: &HistoryFilter,
        owner: Option<&Visibility>,
        is_wanted: impl Fn(&Seen) -> bool,
        visit: RecordVisitor<'_>,
    ) -> HistoryScanCoverage {
        for (position, stored) in self.observed.records.iter().enumerate().rev() {
            let Stored { canonical, seen, fields } = &**stored;
            let record = ScannedHistoryRecord { index: position as u64 + 1, canonical, off_us: 0 };
            if filter.matches(fields, owner.map(|owner| owner.user.as_str()))
                && is_wanted(seen)
                && visit(record).is_break()
            {
                break;
            }
        }
        HistoryScanCoverage::Complete
    }

    fn job_json(&self, id: &str) -> Option<Vec<u8>> {
        if let Some(job) = self.state.live_job(id) {
            return Some(tiebeam_proto::canonical::of_sorted(&*job.record));
        }
        let stored = self.observed.records.iter().find(|it| it.seen.job.as_deref() == Some(id));
        stored.map(|it| it.canonical.clone())
    }
}

impl JobHistoryReader for ScriptEnvironment {
    fn scan_records(
        &self,
        query: &TimelineScanFilter,
        owner: Option<&Visibility>,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, JobError> {
        let filter = HistoryFilter {
            since: query.since.map(|since| Time(since.0.saturating_sub(MARGIN_US))),
            until: query.until.map(|until| Time(until.0.saturating_add(MARGIN_US))),
            subjects: match query.events {
                [] => HistoryRecordTypeFilter::Notable,
                names => HistoryRecordTypeFilter::Events(names),
            },
            name: query.name.clone(),
            node: query.node,
            skipped_value_jobs: query.skipped_value_jobs.clone(),
            ..HistoryFilter::default()
        };
        let is_wanted = |seen: &Seen| {
            seen.stages.submitted.is_none_or(|begun| {
                query.since.is_none_or(|since| seen.at() >= since)
                    && query.until.is_none_or(|until| begun <= until)
            })
        };
        Ok(self.scan(&filter, owner, is_wanted, visit))
    }

    fn scan_overlapping_jobs(
        &self,
        query: &TimelineScanFilter,
        owner: Option<&Visibility>,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, JobError> {
        let is_wanted = |seen: &Seen| {
            Some(seen.at()) >= query.since
                && seen.stages.submitted.is_some_and(|it| Some(it) <= query.until)
        };
        Ok(self.scan(&HistoryFilter::default(), owner, is_wanted, visit))
    }

    fn scan_config_changes(
        &self,
        query: &ConfigChangeQuery,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, JobError> {
        let revisions = query.first_revision..=query.last_revision.unwrap_or(u64::MAX);
        let is_wanted = |seen: &Seen| {
            seen.result.result_revision.is_some_and(|it| revisions.contains(&it))
                && query.since.is_none_or(|since| seen.at() >= since)
                && query.until.is_none_or(|until| seen.at().0 <= until.0 + MARGIN_US)
                && seen.change.iter().any(|change| touches(change, query.path.as_str()))
        };
        Ok(self.scan(&HistoryFilter::default(), query.owner.as_ref(), is_wanted, visit))
    }

    fn clock_step_events(&self) -> Result<&[(u64, Seen)], JobError> {
        Ok(&[])
    }
}

#[async_trait]
impl stub::StubJobEnvironment for ScriptEnvironment {
    fn clock(&self) -> &dyn Clock {
        self
    }

    fn secrets(&self) -> &dyn Secrets {
        &*self.fake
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

    fn databases(&self) -> &dyn Databases {
        self
    }

    fn files(&self) -> &dyn Files {
        self
    }

    fn own_job(&self) -> Option<Arc<tiebeam_core::Job>> {
        self.job.clone()
    }

    fn latest_state(&self) -> Arc<State> {
        self.state.clone()
    }
}

#[async_trait]
impl stub::StubClock for ScriptEnvironment {
    fn now(&self) -> Time {
        self.observed.now
    }

    fn cluster_time_us(&self) -> u64 {
        self.state.clock_us
    }

    fn time_zone(&self, _: &str) -> Option<jiff::tz::TimeZone> {
        Some(jiff::tz::TimeZone::UTC)
    }

    /// Everything else responds at once, so no time limit passes.
    async fn sleep(&self, _: u64) {
        std::future::pending::<()>().await;
    }
}

#[async_trait]
impl stub::StubHistory for ScriptEnvironment {
    fn record_of_revision(&self, revision: u64) -> Result<Option<Arc<JobRecord>>, JobError> {
        History::record_of_revision(&*self.fake, revision)
    }

    fn config_at_revision(&self, revision: u64) -> Result<ConfigTree, JobError> {
        History::config_at_revision(&*self.fake, revision)
    }

    fn find_job_by_id(&self, id: &str) -> Result<Option<Seen>, JobError> {
        Ok(self.job_json(id).map(|json| Seen::read(&json)))
    }

    fn job_record(&self, id: &str) -> Option<Arc<JobRecord>> {
        self.job_json(id).map(|json| serde_json::from_slice(&json).unwrap())
    }

    fn previous_successful_job(&self, job: &Seen) -> Result<Option<Seen>, JobError> {
        let is_earlier_success = |other: &&Seen| other.is_earlier_success_of(job);
        Ok(self.observed.records.iter().map(|it| &it.seen).rfind(is_earlier_success).cloned())
    }

    async fn read_history(&self, reading: HistoryReadFn) -> Result<Value, JobError> {
        reading(self)
    }
}

#[async_trait]
impl stub::StubCluster for ScriptEnvironment {
    fn master_and_term(&self) -> (u32, u64) {
        (11, 1)
    }

    fn node_facts(&self, node: u32) -> NodeFacts {
        Cluster::node_facts(&*self.fake, node)
    }

    fn node_state(&self, node: u32) -> MemberLiveness {
        let is_offline = self.observed.offline.contains(&node);
        if is_offline { MemberLiveness::Offline } else { MemberLiveness::Online }
    }

    fn is_caught_up(&self, _: u32) -> bool {
        true
    }

    async fn survey_servers(&self) -> Arc<Survey> {
        Arc::new(Survey { servers: self.observed.servers.clone(), ..Survey::default() })
    }

    fn problems(&self) -> Vec<Problem> {
        self.observed.problems.iter().map(|(id, text)| problem(id, text.clone())).collect()
    }
}

#[async_trait]
impl stub::StubDevices for ScriptEnvironment {
    async fn send_probe_request(&self, _: u32, request: DevicePollRequest) -> DevicePollResult {
        let mut reports = self.observed.probes.clone();
        reports.retain(|name, _| request.targets.iter().any(|target| target.0.name == *name));
        Ok(reports)
    }
}

#[async_trait]
impl stub::StubDatabases for ScriptEnvironment {
    /// Every active node that is online streams from the primary.
    async fn health(&self, name: String) -> Option<Health> {
        let mut database = tiebeam_databases::config::database(&self.state, &name)?;
        let Observed { primaries, offline, .. } = &self.observed;
        let active = database.config.active.clone();
        let primary = primaries.get(&name).copied().unwrap_or(active[0]);
        let mut standbys = BTreeSet::from_iter(active.iter().copied());
        standbys.retain(|node| *node != primary && !offline.contains(node));
        let failover = database.failover.get_or_insert_default();
        (failover.primary, failover.last, failover.writable) = (Some(primary), primary, true);
        (failover.quorum, failover.synchronous) = (standbys.clone(), standbys.clone());
        let epoch = failover.epoch;
        let mut instances = BTreeMap::new();
        for node in active {
            let status = PostgresInstanceStatus {
                revision: database.revision,
                epoch,
                has_data: true,
                is_trusted: true,
                is_open: true,
                role: match (database.config.running, node == primary) {
                    (false, _) => PostgresInstanceRole::Stopped,
                    (true, true) => PostgresInstanceRole::Primary,
                    (true, false) => PostgresInstanceRole::Standby,
                },
                standbys: standbys.iter().map(|node| (*node, 0)).collect(),
                ..PostgresInstanceStatus::default()
            };
            let is_offline = offline.contains(&node);
            let status = (!is_offline).then_some(status);
            instances.insert(node, ObservedPostgresInstance { is_offline, status });
        }
        Some(Health { database, instances, spares: BTreeMap::new() })
    }
}

#[async_trait]
impl stub::StubFiles for ScriptEnvironment {
    async fn store_on_majority(&self, bytes: Vec<u8>) -> Result<FileDigestAndSize, JobError> {
        let sha256 = sha256_hex(&String::from_utf8_lossy(&bytes));
        Ok(serde_json::from_value(json!({"sha256": sha256, "bytes": bytes.len()})).unwrap())
    }
}
