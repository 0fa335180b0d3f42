//! Decides how long a command waits for its offline node. That is the command's timeout, unless
//! other work queues behind the job: later rollouts, or a schedule's next run.

use super::node_command_dispatch::POLL_INTERVAL;
use crate::cluster::peer_rpc::build_get_request;
use crate::engine::Engine;
use crate::local::wall_clock::time_zone;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_executor::job_function_driver::should_stop_commands;
use tiebeam_executor::node_command_next_step::CommandNodeLiveness;
use tiebeam_jobs::CommandRequest;
use tiebeam_jobs::framework::environment::OfflineWait;
use tiebeam_jobs::schedules::due_runs::next_due_time;
use tokio::time::Instant;

const PING_TIMEOUT: Duration = Duration::from_millis(200);
/// To give up a begun command leaves its job in doubt, so a short gap must not cause that.
const AFTER_START_MIN: Duration = Duration::from_secs(2);

pub(super) struct OfflineTimer<'a> {
    engine: &'a Engine,
    job: u64,
    request: &'a CommandRequest,
    schedule: Option<Arc<str>>,
    begun: Instant,
    /// The start of the node's present outage, and the limits for it.
    outage: Option<(Instant, OfflineWait)>,
}

impl<'a> OfflineTimer<'a> {
    pub fn new(engine: &'a Engine, job: u64, request: &'a CommandRequest) -> Self {
        let controls = engine.applied.state().jobs.get(&job).and_then(|job| job.controls.clone());
        let schedule = controls.and_then(|it| Some(it.scheduled.as_ref()?.schedule.clone()));
        OfflineTimer { engine, job, request, schedule, begun: Instant::now(), outage: None }
    }

    /// A command's timeout counts from its start, however long it has waited for that.
    pub fn restart(&mut self) {
        self.begun = Instant::now();
    }

    fn may_give_up_early(&self) -> bool {
        self.request.offline_wait.is_some() || self.schedule.is_some()
    }

    /// A scheduled run waits for half of the time until the next one, and so leaves time for the
    /// nodes of its later batches.
    fn wait_of_schedule(&self) -> Option<OfflineWait> {
        let now = self.engine.proposer.wall_now();
        let state = self.engine.applied.state();
        let due = next_due_time(&state, self.schedule.as_ref()?, now, &time_zone)?;
        let half = Duration::from_micros(due.0.abs_diff(now.0) / 2);
        Some(OfflineWait { before_start: half, after_start: half.max(AFTER_START_MIN) })
    }

    /// The node of a stopping job counts as online, in order to end the wait. That cannot start the
    /// command, because its log entry is refused for such a job. A rollout is exempt, because
    /// it restores files while it stops.
    pub fn liveness(&mut self) -> CommandNodeLiveness {
        let OfflineTimer { engine, job, request, .. } = *self;
        let state = engine.applied.state();
        let is_stopping = request.offline_wait.is_none()
            && should_stop_commands(&state, job, engine.applied.cluster_time_us());
        if is_stopping || !engine.cluster.is_offline(request.node) {
            self.outage = None;
            return CommandNodeLiveness::Online;
        }
        if self.outage.is_none() {
            let wait = request.offline_wait.copied().or_else(|| self.wait_of_schedule());
            self.outage = wait.map(|wait| (Instant::now(), wait));
        }
        let command = state.jobs.get(&job).and_then(|job| job.command_by_key(&request.key));
        let is_given_up = self.outage.is_some_and(|(since, wait)| {
            since.elapsed() >= if command.is_some() { wait.after_start } else { wait.before_start }
        });
        if is_given_up {
            return CommandNodeLiveness::TimedOut;
        }
        let waited_us = u64::try_from(self.begun.elapsed().as_micros()).unwrap_or(u64::MAX);
        let timeout_us = request.timeout_s.saturating_mul(1_000_000);
        CommandNodeLiveness::from_offline_duration(false, waited_us, timeout_us)
    }

    /// A dead node counts as online for a moment. A command that it got in that moment would leave
    /// the job in doubt, so the node must be heard after the command was asked for.
    pub async fn confirm_node_is_alive(&self) -> bool {
        let OfflineTimer { engine, request, .. } = *self;
        let member = engine.applied.state().members.get(&request.node).map(|it| it.raft_id);
        let needs_proof = self.may_give_up_early()
            && request.node != engine.identity.node_id
            && !engine.cluster.is_offline(request.node);
        let Some(member) = member.filter(|_| needs_proof) else { return true };
        let ping = build_get_request("/ping".to_owned());
        engine.cluster.request_peer(member, ping, PING_TIMEOUT).await.is_ok()
            || engine.cluster.since_last_contact(member).is_some_and(|it| it < self.begun.elapsed())
    }

    /// Like `expired`, for a command that waits for a slot. That wait is no time offline.
    pub async fn expired_in_queue(&mut self) {
        loop {
            match self.liveness() {
                CommandNodeLiveness::Online => self.restart(),
                CommandNodeLiveness::Offline | CommandNodeLiveness::Suspended => {}
                CommandNodeLiveness::TimedOut => return,
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    pub async fn expired(&mut self) {
        if !self.may_give_up_early() {
            tokio::time::sleep_until(self.begun + Duration::from_secs(self.request.timeout_s))
                .await;
        }
        while self.liveness() != CommandNodeLiveness::TimedOut {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
