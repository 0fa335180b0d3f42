//! The simulated environment that the real job functions run against.
//!
//! Nothing waits here and nothing is random: hashes, seals and nonces are functions of what they
//! are made from. The seal hides its content from a search of the disk; it is no cipher.

use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tiebeam_core::job::declaration::Params;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_core::raft_proposal::JobFunctionResult;
use tiebeam_core::{ConfigPath, ConfigTree, State, config, job};
use tiebeam_executor::node_command_next_step::{
    self, CommandNodeLiveness, GiveUpReason, NodeCommandDispatchStep,
};
use tiebeam_jobs::framework::environment::{
    Clock, Cluster, CommandRequest, Commands, DerivedSecret, History, SealedSecret, Secrets, stub,
};
use tiebeam_jobs::shared::node_facts::NodeFacts;
use tiebeam_jobs::{Job, JobError, Run};
use tiebeam_proto::canonical;
use tiebeam_proto::record::{CommandRecord, JobRecord};
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;

/// The result of running a job function once.
pub(super) enum PlanOutcome {
    /// It ended.
    Ended(Box<JobFunctionResult>),
    /// It waits for commands, and needs these in the log.
    Waits(Vec<RequiredEntry>),
}

/// An entry that a job function needs in the log before it can continue.
pub(super) enum RequiredEntry {
    /// The intent of a command.
    Intent(CommandRequest),
    /// A record that a command's node stayed offline: the command's key and the key to record
    /// under.
    Absence(String, String),
}

/// The time at which a job function first requested each command.
pub(super) type RequestTimes = Arc<Mutex<BTreeMap<String, u64>>>;

/// A job on the long path.
pub(super) struct LiveJobContext {
    pub(super) job: Arc<job::live::Job>,
    /// Refused commands, by key.
    pub(super) refused: BTreeMap<String, GiveUpReason>,
    /// The master has stopped waiting for the job function.
    pub(super) given_up: bool,
    /// Members that do not answer; none for a job that is to stop.
    pub(super) offline: BTreeSet<u32>,
    pub(super) asked: RequestTimes,
    /// The node's monotonic clock.
    pub(super) now_us: u64,
}

impl LiveJobContext {
    /// The online status of a command's node.
    fn presence(&self, request: &CommandRequest) -> CommandNodeLiveness {
        let mut asked = self.asked.lock();
        let since_us = *asked.entry(request.key.clone()).or_insert(self.now_us);
        let online = !self.offline.contains(&request.node);
        CommandNodeLiveness::from_offline_duration(
            online,
            self.now_us - since_us,
            1_000_000 * request.timeout_s,
        )
    }
}

/// The environment of one run of a job function.
pub(super) struct SimWorld {
    /// The node and its term.
    pub(super) master: (u32, u64),
    /// The wall clock.
    pub(super) now: Time,
    /// The State that the function runs against.
    pub(super) state: Arc<State>,
    /// The newest State of the node.
    pub(super) newest: Arc<State>,
    /// Members that have nearly everything that this node has.
    pub(super) caught_up: BTreeSet<u32>,
    /// Archived records of jobs that made a revision.
    pub(super) revisions: Arc<BTreeMap<u64, Arc<JobRecord>>>,
    /// Input for derived secrets.
    pub(super) nonce: String,
    /// The job, on the long path.
    pub(super) live: Option<LiveJobContext>,
    /// Simulates changed job code on this node.
    pub(super) upgraded: bool,
    /// Entries that the run needs in the log.
    pub(super) wanted: Arc<Mutex<Vec<RequiredEntry>>>,
}

/// Runs a job function from its start. Recorded results return at once, and the run is suspended at
/// the first missing one.
pub(super) fn plan(job: &Job, user: &str, params: &Params, world: SimWorld) -> PlanOutcome {
    let state = world.state.clone();
    let wanted = world.wanted.clone();
    let run = Run::new(user.to_owned(), params.clone(), state, Arc::new(world));
    let mut function = pin!((job.run)(run.clone()));
    let polled = function.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    match polled {
        Poll::Ready(result) => PlanOutcome::Ended(Box::new(run.into_plan(result, false))),
        Poll::Pending => {
            let mut wanted = wanted.lock();
            PlanOutcome::Waits(std::mem::take(&mut *wanted))
        }
    }
}

/// Digest of a command's arguments.
pub(super) fn digest_of(request: &CommandRequest) -> String {
    let plain = serde_json::to_value(request).unwrap_or_default();
    canonical::hex(&canonical::digest(&plain))
}

fn digest(text: &str) -> String {
    canonical::hex(&canonical::digest(&json!(text)))
}

/// Hides bytes from a search of the disk, and nothing more.
pub(super) fn seal(plain: &[u8]) -> String {
    let turned: Vec<u8> = plain.iter().map(|byte| byte ^ 0xA5).collect();
    canonical::hex(&turned)
}

/// Reverses [`seal`].
pub(super) fn open(sealed: &str) -> Option<Vec<u8>> {
    let mut bytes = canonical::parse_hex(sealed)?;
    bytes.iter_mut().for_each(|byte| *byte ^= 0xA5);
    Some(bytes)
}

/// The commitment to a parameter's value.
pub(super) fn commitment(nonce: &str, name: &str, value: &[u8]) -> String {
    format!("sha256:{}", digest(&format!("{nonce} {name} {}", canonical::hex(value))))
}

impl SimWorld {
    fn record_of(&self, revision: u64) -> Option<Arc<JobRecord>> {
        if let Some(record) = self.revisions.get(&revision) {
            return Some(record.clone());
        }
        let live = self.state.uncommitted.iter().filter_map(|job| self.state.jobs.get(job));
        let made = |job: &&Arc<job::live::Job>| job.record.result.result_revision == Some(revision);
        live.into_iter().find(made).map(|job| job.record.clone())
    }
}

impl stub::StubJobEnvironment for SimWorld {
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

    fn latest_state(&self) -> Arc<State> {
        self.newest.clone()
    }

    fn recorded_value(&self, key: &str) -> Option<Value> {
        node_command_next_step::recorded_value(&self.newest, self.live.as_ref()?.job.sequence, key)
    }
}

#[async_trait]
impl stub::StubCommands for SimWorld {
    async fn run_command(&self, mut request: CommandRequest) -> Result<CommandRecord, JobError> {
        request.timeout_s += u64::from(self.upgraded);
        let Some(live) = &self.live else {
            let error = JobError::failed("a job that is done in one entry cannot run commands");
            return Err(error);
        };
        if let Some(refusal) = live.refused.get(&request.key) {
            let error = refusal.clone().into();
            return Err(error);
        }
        let sequence = live.job.sequence;
        let digest = digest_of(&request);
        let command = (sequence, request.key.as_str());
        let node = live.presence(&request);
        let wants = |wanted| {
            self.wanted.lock().push(wanted);
        };
        match node_command_next_step::next_command_action(
            &self.newest,
            command,
            &digest,
            live.given_up,
            node,
        ) {
            NodeCommandDispatchStep::Ended(record) => Ok(*record),
            NodeCommandDispatchStep::Refused(refusal) => Err(refusal.into()),
            NodeCommandDispatchStep::Await | NodeCommandDispatchStep::AwaitNode => {
                std::future::pending().await
            }
            NodeCommandDispatchStep::GiveUpNode(key) => {
                wants(RequiredEntry::Absence(request.key.clone(), key));
                std::future::pending().await
            }
            NodeCommandDispatchStep::ProposeIntent => {
                wants(RequiredEntry::Intent(request));
                std::future::pending().await
            }
        }
    }

    fn find_command_missed_by_replay(&self, asked: &BTreeSet<String>) -> Option<String> {
        node_command_next_step::find_unrequested_logged_command(
            &self.newest,
            self.live.as_ref()?.job.sequence,
            asked,
        )
    }
}

#[async_trait]
impl stub::StubClock for SimWorld {
    fn now(&self) -> Time {
        self.now
    }

    /// Suspends the run. The scheduler later reruns it from the start.
    async fn sleep(&self, _milliseconds: u64) {
        std::future::pending().await
    }

    fn cluster_time_us(&self) -> u64 {
        self.newest.clock_us
    }
}

#[async_trait]
impl stub::StubSecrets for SimWorld {
    async fn hash_password(&self, password: String) -> Result<String, JobError> {
        let hash = format!("$argon2id$v=19$m=8,t=1,p=1$c2ltdWxhdGlvbg${}", digest(&password));
        Ok(hash)
    }

    fn check_precomputed_hash(&self, _hash: &str) -> Result<(), JobError> {
        Ok(())
    }

    fn seal(&self, place: &ConfigPath, value: &Value) -> Result<SealedSecret, JobError> {
        let plain = canonical::to_vec(value);
        let salted = format!("{} {place} {}", self.nonce, canonical::hex(&plain));
        Ok(SealedSecret { text: seal(&plain), digest: format!("sha256:{}", digest(&salted)) })
    }

    fn derive(&self, purpose: &str, subject: &str) -> DerivedSecret {
        let hash = digest(&format!("{purpose} {subject} {}", self.nonce));
        DerivedSecret { hash, nonce: self.nonce.clone() }
    }

    fn certificates(&self) -> Value {
        json!({})
    }

    fn ca_fingerprint(&self) -> Result<String, JobError> {
        Ok("0".repeat(64))
    }
}

impl stub::StubHistory for SimWorld {
    fn record_of_revision(&self, revision: u64) -> Result<Option<Arc<JobRecord>>, JobError> {
        Ok(self.record_of(revision))
    }

    fn config_at_revision(&self, revision: u64) -> Result<ConfigTree, JobError> {
        let mut tree = self.state.config.clone();
        for at in (revision + 1..=self.state.revision).rev() {
            let missing = || JobError::Failed(format!("revision {at} is not kept"));
            let record = self.record_of(at).ok_or_else(missing)?;
            tree = config::diff::config_before_changes(&tree, &record.change, at)?;
        }
        Ok(tree)
    }

    fn find_job_by_id(&self, _: &str) -> Result<Option<Seen>, JobError> {
        Ok(None)
    }

    fn previous_successful_job(&self, _: &Seen) -> Result<Option<Seen>, JobError> {
        Ok(None)
    }
}

#[async_trait]
impl stub::StubCluster for SimWorld {
    fn master_and_term(&self) -> (u32, u64) {
        self.master
    }

    fn node_facts(&self, _node: u32) -> NodeFacts {
        NodeFacts::default()
    }

    fn node_state(&self, _node: u32) -> MemberLiveness {
        MemberLiveness::Online
    }

    async fn wait_for_config_published(&self, _node: u32, _revision: u64, _timeout_s: u64) -> bool {
        true
    }

    fn is_caught_up(&self, node: u32) -> bool {
        self.caught_up.contains(&node)
    }
}
