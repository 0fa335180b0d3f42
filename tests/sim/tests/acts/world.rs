//! The environment of a job function, driven as in `daemon/src/pipeline`.

use super::clock::{SECOND, TICK};
use super::site::{Sim, SimulatedSite};
use async_trait::async_trait;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_core::job::live::parse_job_id;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_core::raft_proposal::{
    AcquireJobLockProposal, Body, ExpireDeviceRequestProposal, MemoizedJobValueProposal,
    NodeCommandIntentProposal,
};
use tiebeam_core::{ConfigPath, Job, State};
use tiebeam_devices::check::FailureKind;
use tiebeam_devices::probe_protocol::{DevicePollRequest, DevicePollResult};
use tiebeam_executor::device_request_expiry;
use tiebeam_executor::job_function_driver::ProposalOutcome;
use tiebeam_executor::node_command_next_step::{
    self, CommandNodeLiveness, CommandProposalRetryDecision, NodeCommandDispatchStep,
};
use tiebeam_jobs::framework::environment::{
    ChildJobRequest, Clock, Cluster, Commands, Devices, SealedSecret, Secrets, stub,
};
use tiebeam_jobs::shared::node_facts::NodeFacts;
use tiebeam_jobs::{CommandRequest, JobEnvironment, JobError};
use tiebeam_proto::record::{CommandRecord, JobRecord};
use tiebeam_proto::time::Time;

/// Unlike the daemon's world, this one does not stop a dry run from acting. That exposes a job
/// function that tries.
#[derive(Clone)]
pub struct SimulatedJobEnvironment {
    pub sim: Sim,
    pub job: u64,
    pub given_up: Arc<AtomicBool>,
}

impl SimulatedJobEnvironment {
    /// Simulates the latency to or from the log. Sometimes changes the master, because a rerun is
    /// most likely to diverge at this point.
    pub async fn delay_for_log(&self) {
        if self.sim.site().one_in(100) {
            self.sim.site().elect();
        }
        self.sim.clock.sleep(SECOND / 50).await;
    }

    async fn propose(self, body: Body) -> Result<(), JobError> {
        self.delay_for_log().await;
        let answer = self.sim.site().apply(body);
        self.delay_for_log().await;
        let site = self.sim.site();
        match node_command_next_step::decide_after_intent_proposal(
            &site.state,
            self.job,
            ProposalOutcome::Applied(&answer),
            site.leadership(),
        ) {
            CommandProposalRetryDecision::RetryIn(_) => Ok(()),
            CommandProposalRetryDecision::Refused(refusal) => Err(refusal.into()),
        }
    }

    fn next_action(
        &self,
        request: &CommandRequest,
        digest: &str,
        began_us: u64,
    ) -> NodeCommandDispatchStep {
        let site = self.sim.site();
        let online = site.seems_online(request.node) || site.must_stop(self.job);
        let node = CommandNodeLiveness::from_offline_duration(
            online,
            site.now_us() - began_us,
            request.timeout_s * SECOND,
        );
        node_command_next_step::next_command_action(
            &site.state,
            (self.job, &request.key),
            digest,
            self.given_up.load(Relaxed),
            node,
        )
    }

    async fn run_command(self, request: CommandRequest) -> Result<CommandRecord, JobError> {
        let intent = self.intent(&request);
        let began_us = self.cluster_time_us();
        loop {
            let due_us = device_request_expiry::request_expiry_us(
                &self.latest_state(),
                (self.job, &request.key),
            );
            match due_us.ok_or_else(|| self.next_action(&request, &intent.digest, began_us)) {
                Ok(due_us) if due_us <= self.cluster_time_us() => {
                    let expire =
                        ExpireDeviceRequestProposal { job: self.job, key: request.key.clone() };
                    self.clone().propose(Body::Expire(expire)).await?;
                    self.sim.site().count("request expired");
                }
                Ok(_)
                | Err(NodeCommandDispatchStep::Await | NodeCommandDispatchStep::AwaitNode) => {
                    self.sim.clock.sleep(TICK).await
                }
                Err(NodeCommandDispatchStep::Ended(record)) => return Ok(*record),
                Err(NodeCommandDispatchStep::Refused(refusal)) => return Err(refusal.into()),
                Err(NodeCommandDispatchStep::GiveUpNode(key)) => {
                    drop(self.record_value(&key, Value::Null).await?)
                }
                Err(NodeCommandDispatchStep::ProposeIntent) => {
                    self.clone().propose(Body::Intent(intent.clone())).await?
                }
            }
        }
    }

    fn intent(&self, request: &CommandRequest) -> NodeCommandIntentProposal {
        let spec = serde_json::to_string(request).unwrap();
        NodeCommandIntentProposal {
            job: self.job,
            key: request.key.clone(),
            node: request.node,
            digest: BuildHasherDefault::<DefaultHasher>::new().hash_one(&spec).to_string(),
            spec,
            deadline_us: request.timeout_s * SECOND,
            time: Time(0),
            terms: request.terms,
        }
    }

    async fn run_child_job(self, part: ChildJobRequest) -> Result<Arc<JobRecord>, JobError> {
        let key = format!("part {}", part.key);
        let id = match self.recorded_value(&key) {
            Some(id) => id,
            None => self.record_value(&key, json!(self.start_child_job(part)?)).await?,
        };
        let (_, child) = parse_job_id(id.as_str().unwrap()).unwrap();
        let has_ended = |site: &SimulatedSite| site.ledger.history.contains_key(&child);
        self.sim.wait_until(u64::MAX, |site| has_ended(site) || site.must_stop(self.job)).await;
        if !has_ended(&self.sim.site()) {
            self.sim.site().cancel(child, false);
            self.sim.wait_until(u64::MAX, has_ended).await;
        }
        Ok(self.sim.site().ledger.history[&child].clone())
    }

    fn start_child_job(&self, part: ChildJobRequest) -> Result<String, JobError> {
        let parent = self.own_job().unwrap();
        let mut site = self.sim.site();
        if let Some(begun) = site.state.live_child_by_key(&parent, &part.key) {
            return Ok(begun.record.job.to_string());
        }
        JobError::from_cancel_or_deadline(&parent, site.now_us()).map_or(Ok(()), Err)?;
        let kwargs = CallOptions {
            params: part.params,
            request_id: Some(format!("{}/{}", parent.record.job, part.key)),
            reason: parent.record.reason.clone(),
            deadline_s: Some(part.deadline_s),
            ..CallOptions::default()
        };
        site.count("part");
        site.start(&parent.record.user, part.job, kwargs)
    }

    /// Waits up to `us`. Returns true as soon as the job must stop.
    async fn is_stopped_within(&self, us: u64) -> bool {
        self.sim.wait_until(us, |site| site.must_stop(self.job)).await
    }
}

#[async_trait]
impl stub::StubJobEnvironment for SimulatedJobEnvironment {
    fn commands(&self) -> &dyn Commands {
        self
    }

    fn clock(&self) -> &dyn Clock {
        self
    }

    fn secrets(&self) -> &dyn Secrets {
        self
    }

    fn cluster(&self) -> &dyn Cluster {
        self
    }

    fn devices(&self) -> &dyn Devices {
        self
    }

    fn latest_state(&self) -> Arc<State> {
        self.sim.site().state.clone()
    }

    fn own_job(&self) -> Option<Arc<Job>> {
        self.sim.site().state.jobs.get(&self.job).cloned()
    }

    async fn run_child(&self, part: ChildJobRequest) -> Result<Arc<JobRecord>, JobError> {
        self.clone().run_child_job(part).await
    }

    async fn try_acquire_lock(&self, lock: PathLock) -> Result<(), JobError> {
        self.clone().propose(Body::Acquire(AcquireJobLockProposal { job: self.job, lock })).await
    }

    fn recorded_value(&self, key: &str) -> Option<Value> {
        node_command_next_step::recorded_value(&JobEnvironment::latest_state(self), self.job, key)
    }

    async fn record_value(&self, key: &str, value: Value) -> Result<Value, JobError> {
        let key = key.to_owned();
        if JobEnvironment::recorded_value(self, &key).is_none() {
            let recorded = MemoizedJobValueProposal { job: self.job, key: key.clone(), value };
            self.clone().propose(Body::Recorded(recorded)).await?;
        }
        Ok(JobEnvironment::recorded_value(self, &key).unwrap())
    }
}

#[async_trait]
impl stub::StubCommands for SimulatedJobEnvironment {
    async fn run_command(&self, request: CommandRequest) -> Result<CommandRecord, JobError> {
        self.clone().run_command(request).await
    }

    fn find_command_missed_by_replay(&self, asked: &BTreeSet<String>) -> Option<String> {
        node_command_next_step::find_unrequested_logged_command(
            &JobEnvironment::latest_state(self),
            self.job,
            asked,
        )
    }
}

#[async_trait]
impl stub::StubClock for SimulatedJobEnvironment {
    fn now(&self) -> Time {
        Time(0)
    }

    fn cluster_time_us(&self) -> u64 {
        self.sim.clock.now_us()
    }

    async fn sleep(&self, milliseconds: u64) {
        self.is_stopped_within(milliseconds * 1000).await;
    }

    async fn sleep_despite_stop(&self, milliseconds: u64) {
        self.sim.clock.sleep(milliseconds * 1000).await
    }
}

#[async_trait]
impl stub::StubSecrets for SimulatedJobEnvironment {
    async fn hash_password(&self, _: String) -> Result<String, JobError> {
        Ok("$argon2id$of-a-test".to_owned())
    }

    fn seal(&self, _: &ConfigPath, _: &Value) -> Result<SealedSecret, JobError> {
        Ok(SealedSecret { text: "sealed".to_owned(), digest: "sha256:00".to_owned() })
    }
}

#[async_trait]
impl stub::StubCluster for SimulatedJobEnvironment {
    fn master_and_term(&self) -> (u32, u64) {
        let site = self.sim.site();
        (site.master, site.state.term)
    }

    fn node_facts(&self, _: u32) -> NodeFacts {
        NodeFacts::default()
    }

    fn node_state(&self, node: u32) -> MemberLiveness {
        if self.sim.site().seems_online(node) {
            MemberLiveness::Online
        } else {
            MemberLiveness::Offline
        }
    }

    fn is_caught_up(&self, _: u32) -> bool {
        true
    }

    async fn transfer_leadership(&self, _: &[u32]) -> Result<(), JobError> {
        self.sim.site().count("handed over");
        self.sim.site().elect();
        Ok(())
    }
}

#[async_trait]
impl stub::StubDevices for SimulatedJobEnvironment {
    async fn send_probe_request(&self, node: u32, survey: DevicePollRequest) -> DevicePollResult {
        // A poll's result is already old when the job gets it.
        let found = self.sim.site().survey(node, &survey);
        let takes_us = self.sim.site().dice.below(2 * SECOND);
        let is_stopped = self.is_stopped_within(takes_us).await;
        if is_stopped { Err(FailureKind::Late.into_failure("the look was stopped")) } else { found }
    }
}
