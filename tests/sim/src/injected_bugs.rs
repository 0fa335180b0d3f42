//! Faults that are built in on purpose, to prove that the invariants would notice them.
//!
//! Some are steps of the executor that are left out, so in the code that the daemon runs; the
//! others are in the simulated shell. A daemon has none of them: it is compiled with
//! [`Intact`](tiebeam_executor::fault_injection::NoFaults).

use super::clients::USERS;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_executor::fault_injection::{FaultInjector, InjectableExecutorFault};
use tiebeam_executor::job_call_admission::AdmittedJobCall;
use tiebeam_replica::membership::RaftMemberChange;

/// A deliberately injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    /// A log write is acknowledged before it is durable.
    AcknowledgeBeforeSync,
    /// A snapshot says that it is of an older entry than it is.
    ForgetAppliedIndex,
    /// A plan is proposed without its read set, which disables compare-and-set.
    SkipReadsCheck,
    /// Callers are answered before their change is visible in State.
    AnswerBeforeApply,
    /// A request id is used for another call, and the server does not notice.
    ReuseRequestId,
    /// A request id matches jobs of other users.
    ShareRequestIds,
    /// A repeated call travels without its request id.
    DropRequestId,
    /// A record does not reach the history.
    DropRecord,
    /// After a start the log behind the snapshot is skipped.
    RestartWithoutReplay,
    /// The parameters of waiting jobs are not sealed.
    LeaveInputsOpen,
    /// The log goes on after a failed sync as if nothing had happened.
    IgnoreFailedSync,
    /// What a plan decides depends on the wall clock.
    DecideByWallClock,
    /// A waiting job is never scheduled, nor given up.
    ForgetWaitingJobs,
    /// A rollback of users also restores their ability to log in.
    BringLoginsBack,
    /// A proposal's answer is taken from its index, whatever the term there.
    SkipTermCheck,
    /// Any node answers reads from its own applied State.
    ReadWithoutWait,
    /// A node that lacks history may lead.
    LeadWithGap,
    /// A peer corrupts records, and the receiver does not verify the chain.
    SpoilHistory,
    /// A node starts a command again whose journal says that it was started.
    ForgetJournal,
    /// A command with an unknown result is reported as failed.
    GuessTheEnd,
    /// A command that could not be started is reported as failed while it may still be started.
    TellBeforeFence,
    /// The log is compacted up to the newest snapshot, without checking which nodes have its
    /// records.
    DropLogUnasked,
    /// Raft goes on counting a voter that State has removed.
    CountRemoved,
    /// A learner is promoted before it has caught up.
    SeatUnready,
    /// A cancel is acknowledged but never reaches the agents.
    ForgetCancel,
    /// A master does not step down while its disk hangs.
    KeepHangingMaster,
    /// One member is not notified of a commit that no further entries follow.
    ForgetLastMember,
}

/// Makes the executor skip the step that belongs to the injected bug.
#[derive(Clone, Copy, Debug, Default)]
pub struct InjectedFaults(pub Option<InjectedBug>);

impl FaultInjector for InjectedFaults {
    fn should_skip_step(&self, step: InjectableExecutorFault) -> bool {
        self.0.and_then(InjectedBug::step) == Some(step)
    }
}

impl InjectedBug {
    /// Whether nodes other than the master answer reads.
    pub(super) fn reads_anywhere(plant: Option<InjectedBug>) -> bool {
        plant == Some(InjectedBug::ReadWithoutWait)
    }

    /// All of them.
    pub const ALL: [InjectedBug; 27] = [
        InjectedBug::AcknowledgeBeforeSync,
        InjectedBug::ForgetAppliedIndex,
        InjectedBug::SkipReadsCheck,
        InjectedBug::AnswerBeforeApply,
        InjectedBug::ReuseRequestId,
        InjectedBug::ShareRequestIds,
        InjectedBug::DropRequestId,
        InjectedBug::DropRecord,
        InjectedBug::RestartWithoutReplay,
        InjectedBug::LeaveInputsOpen,
        InjectedBug::IgnoreFailedSync,
        InjectedBug::DecideByWallClock,
        InjectedBug::ForgetWaitingJobs,
        InjectedBug::BringLoginsBack,
        InjectedBug::SkipTermCheck,
        InjectedBug::ReadWithoutWait,
        InjectedBug::LeadWithGap,
        InjectedBug::SpoilHistory,
        InjectedBug::ForgetJournal,
        InjectedBug::GuessTheEnd,
        InjectedBug::TellBeforeFence,
        InjectedBug::DropLogUnasked,
        InjectedBug::CountRemoved,
        InjectedBug::SeatUnready,
        InjectedBug::ForgetCancel,
        InjectedBug::KeepHangingMaster,
        InjectedBug::ForgetLastMember,
    ];

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            InjectedBug::AcknowledgeBeforeSync => "acknowledge-before-sync",
            InjectedBug::ForgetAppliedIndex => "forget-applied-index",
            InjectedBug::SkipReadsCheck => "skip-reads-check",
            InjectedBug::AnswerBeforeApply => "answer-before-apply",
            InjectedBug::ReuseRequestId => "reuse-request-id",
            InjectedBug::ShareRequestIds => "share-request-ids",
            InjectedBug::DropRequestId => "drop-request-id",
            InjectedBug::DropRecord => "drop-record",
            InjectedBug::RestartWithoutReplay => "restart-without-replay",
            InjectedBug::LeaveInputsOpen => "leave-inputs-open",
            InjectedBug::IgnoreFailedSync => "ignore-failed-sync",
            InjectedBug::DecideByWallClock => "decide-by-wall-clock",
            InjectedBug::ForgetWaitingJobs => "forget-waiting-jobs",
            InjectedBug::BringLoginsBack => "bring-logins-back",
            InjectedBug::SkipTermCheck => "skip-term-check",
            InjectedBug::ReadWithoutWait => "read-without-wait",
            InjectedBug::LeadWithGap => "lead-with-gap",
            InjectedBug::SpoilHistory => "spoil-history",
            InjectedBug::ForgetJournal => "forget-journal",
            InjectedBug::GuessTheEnd => "guess-the-end",
            InjectedBug::TellBeforeFence => "tell-before-fence",
            InjectedBug::DropLogUnasked => "drop-log-unasked",
            InjectedBug::CountRemoved => "count-removed",
            InjectedBug::SeatUnready => "seat-unready",
            InjectedBug::ForgetCancel => "forget-cancel",
            InjectedBug::KeepHangingMaster => "keep-hanging-master",
            InjectedBug::ForgetLastMember => "forget-last-member",
        }
    }

    /// The step of the executor that it leaves out.
    fn step(self) -> Option<InjectableExecutorFault> {
        Some(match self {
            InjectedBug::SkipReadsCheck => InjectableExecutorFault::SendReads,
            InjectedBug::ReuseRequestId | InjectedBug::ShareRequestIds => {
                InjectableExecutorFault::DigestCall
            }
            InjectedBug::DropRequestId => InjectableExecutorFault::SendRequestId,
            InjectedBug::ForgetWaitingJobs => InjectableExecutorFault::ScheduleWaiting,
            InjectedBug::ForgetJournal => InjectableExecutorFault::ReadJournal,
            InjectedBug::GuessTheEnd => InjectableExecutorFault::AdmitDoubt,
            InjectedBug::TellBeforeFence => InjectableExecutorFault::FenceFirst,
            _ => return None,
        })
    }

    /// Finds a bug by its command-line name.
    pub fn find(name: &str) -> Option<InjectedBug> {
        InjectedBug::ALL.into_iter().find(|plant| plant.name() == name)
    }
}

/// Whether the injected bug makes raft keep counting the member that this change removes.
pub(super) fn counts_removed(plant: Option<InjectedBug>, change: RaftMemberChange) -> bool {
    plant == Some(InjectedBug::CountRemoved) && matches!(change, RaftMemberChange::Remove(_))
}

/// The job that another user made under the request id of this call.
pub(super) fn find_other_users_job(
    call: &AdmittedJobCall<InjectedFaults>,
    state: &State,
) -> Option<String> {
    let made_by = |user: &&str| {
        let mut theirs = call.clone();
        theirs.user = (*user).to_owned();
        theirs.existing_job_id(state)
    };
    USERS.iter().chain(&["admin"]).find_map(made_by)
}

/// Lets a State forget that its running jobs were cancelled.
pub(super) fn forget_cancels(plant: Option<InjectedBug>, applied_state: &mut State) {
    for sequence in
        applied_state.running.clone().iter().filter(|_| plant == Some(InjectedBug::ForgetCancel))
    {
        if let Some(job) = applied_state.jobs.get_mut(sequence) {
            Arc::make_mut(job).cancel = None;
        }
    }
}
