//! The replicated state of jobs that perform device actions. These fields require feature level
//! [`crate::feature_level::ACTS`], and older log entries do not have them.

use crate::job::live::{Job, NodeCommand};
use crate::job::path_lock::PathLock;
use crate::replicated_state::State;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tiebeam_proto::Outcome;
use tiebeam_proto::time::Time;

/// The number of past actions that State retains per device.
pub const PAST_ACTS_MAX: usize = 8;
/// A day of cluster time.
pub const DAY_US: u64 = 86_400_000_000;
/// The time between the deadline for sending a device request and the moment at which the cluster
/// stops waiting for the request's result. The margin allows for node clocks that run at different
/// speeds.
pub const EXPIRY_MARGIN_US: u64 = 10_000_000;
/// The period after a device action's job has ended during which the action may still take effect.
/// If the device is also a cluster node, that node counts as at risk of an outage for this long.
const RISK_WINDOW_US: u64 = 900_000_000;
/// The result of an expired device request. Its effect is unknown, but nothing further is sent to
/// the device.
pub const EXPIRED: &str = "expired";
/// The key under which a job records the name of the advice rule that recommended its device
/// action, if any. An advice rule suggests an action for a device's status.
pub const ADVICE_KEY: &str = "advice";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitsCoveringJob {
    /// The ids of the caller's permits (rights to perform device actions) that cover the call.
    pub permits: Vec<u64>,
    /// The device action that the job performs itself. `None` if the job only reads, or leaves the
    /// actions to its child jobs.
    pub aim: Option<ActionOnDevice>,
    /// The id of the permit (a grant of device actions with a limited number of uses) that an
    /// earlier child job of the same parent already used for this device. If it is set, this job
    /// does not consume another use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paid: Option<u64>,
}

/// One action on one device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActionOnDevice {
    /// The device's canonical name.
    pub device: String,
    /// The action, such as `reboot`, `off` or the name of a program.
    pub verb: String,
    /// Whether the action restarts the device, and so counts towards its daily restart limit
    /// (`per_day`).
    pub restarts: bool,
    /// The cluster node that runs on the device, if the action may take it down.
    pub member: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceCommandExecutionFlags {
    /// The command cannot be stopped once it has started, and it sends nothing after its deadline.
    pub expires: bool,
    /// Whether the command is sent to the device itself. A job's first such command consumes one of
    /// the limited uses of the permit that authorized the job.
    pub counts: bool,
    /// The command undoes an earlier step of the job, so it runs even if the job is being stopped.
    pub restores: bool,
}

impl DeviceCommandExecutionFlags {
    pub(crate) fn is_default(&self) -> bool {
        *self == DeviceCommandExecutionFlags::default()
    }
}

/// A device action that has ended after sending at least one request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PastDeviceAction {
    /// The job's id.
    pub job: Arc<str>,
    /// The job's user.
    pub user: Arc<str>,
    pub aim: ActionOnDevice,
    pub outcome: Outcome,
    /// Cluster time of the end.
    pub ended_us: u64,
    /// Wall-clock time of the end, for display.
    pub time: Time,
    /// The name of the advice rule that recommended this action, based on the device's status.
    pub advice: Option<String>,
}

impl PastDeviceAction {
    /// The cluster node that runs on the device, if this action may still take it down. That is the
    /// case if the action ended recently without success, because it may take effect late.
    pub fn node_at_risk_of_outage(&self, clock_us: u64) -> Option<u32> {
        let is_recent = clock_us.saturating_sub(self.ended_us) < RISK_WINDOW_US;
        self.aim.member.filter(|_| is_recent && self.outcome != Outcome::Ok)
    }

    /// Whether this device action was a restart within the last 24 hours.
    pub fn is_recent_restart(&self, clock_us: u64) -> bool {
        self.aim.restarts && clock_us.saturating_sub(self.ended_us) < DAY_US
    }
}

/// The lock that a job holds while it acts on a device.
pub fn device_action_lock(device: &str) -> PathLock {
    PathLock::write(format!("acts/{device}"))
}

impl NodeCommand {
    /// The cluster time at which this device request counts as expired if its result is still
    /// unknown.
    pub fn expiry_us(&self) -> u64 {
        self.deadline_us.saturating_add(EXPIRY_MARGIN_US)
    }
}

impl Job {
    /// The action that this job performs itself, not through a child job.
    pub fn direct_device_action(&self) -> Option<&ActionOnDevice> {
        self.needs.scope.as_ref()?.aim.as_ref()
    }

    /// Whether the log records that the job is about to send, or has sent, a request to the device
    /// itself.
    pub fn has_logged_device_request(&self) -> bool {
        self.commands.iter().any(|command| command.terms.counts)
    }

    /// The key by which `parent` identifies this child job, or `None` if this job is not its child.
    pub fn child_key_under_parent(&self, parent: &Job) -> Option<&str> {
        self.record.part_of().filter(|(id, _)| **id == *parent.record.job).map(|(_, key)| key)
    }
}

impl State {
    /// The most recent actions on a device, oldest first.
    pub fn past_device_actions(&self, device: &str) -> &[PastDeviceAction] {
        self.acts.get(device).map_or(&[], Vec::as_slice)
    }

    /// The reason why no action on this device may start now. An action on a busy device is
    /// declined rather than queued, because two requests for a power cycle would otherwise restart
    /// the device twice.
    pub fn device_busy_reason(&self, device: &str) -> Option<String> {
        let lock = device_action_lock(device);
        let is_live = |job: &Job| !job.has_ended() && !self.deferred.contains(&job.sequence);
        let live = self.jobs.values().find(|job| is_live(job) && job.locks.contains(&lock));
        let doubt = self.doubts.values().find(|doubt| doubt.locks.contains(&lock));
        live.map(|job| format!("job {} acts on it already", job.record.job))
            .or(doubt.map(|doubt| format!("job {} holds it in doubt; see lock_list", doubt.job)))
    }

    pub(crate) fn index_if_child(&mut self, job: &Job) {
        if job.record.part_of().is_some() {
            self.child_jobs.insert(job.sequence);
        }
    }

    /// The waiting and running child jobs of the job `parent`.
    pub fn live_child_jobs(&self, parent: &str) -> impl Iterator<Item = &Arc<Job>> {
        let live = self.child_jobs.iter().map(|job| &self.jobs[job]);
        live.filter(move |job| job.record.part_of().is_some_and(|(id, _)| id == parent))
    }

    /// Whether this is a child job whose parent has ended or is cancelled.
    pub fn is_orphaned_child_job(&self, job: &Job) -> bool {
        let parent = job.record.part_of().map(|(id, _)| self.live_job(id));
        parent.is_some_and(|live| {
            live.is_none_or(|parent| parent.has_ended() || parent.cancel.is_some())
        })
    }

    /// The live child job of `parent` with this key, if any.
    pub fn live_child_by_key(&self, parent: &Job, key: &str) -> Option<&Arc<Job>> {
        self.jobs.values().find(|job| job.child_key_under_parent(parent) == Some(key))
    }
}
