//! Fault injection: a test can skip one step of this crate's logic, to prove that the cluster
//! simulation detects the resulting bug.
//!
//! The program that uses this crate selects the skipped steps with a type parameter. The daemon
//! passes [`NoFaults`], which skips nothing, so the faults are compiled out. A cargo feature would
//! not work, because cargo unifies features across the workspace and would enable it in the daemon
//! too.

/// A step that a test can leave out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectableExecutorFault {
    /// Waiting jobs are scheduled, or time out at their deadline.
    ScheduleWaiting,
    /// A job's proposed result includes the paths that the job read, for conflict detection.
    SendReads,
    /// A call is proposed together with its request id.
    SendRequestId,
    /// A request id is bound to a digest of its call's parameters.
    DigestCall,
    /// The agent reads the journal, so that it starts no command twice.
    ReadJournal,
    /// A command that failed to start is fenced (barred from ever starting) before the failure is
    /// reported.
    FenceFirst,
    /// A command with an unknown result is reported as indeterminate.
    AdmitDoubt,
}

pub trait FaultInjector: Copy {
    /// Whether `step` is left out.
    fn should_skip_step(&self, step: InjectableExecutorFault) -> bool;
}

/// The production fault injector, which never skips a step.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoFaults;

impl FaultInjector for NoFaults {
    fn should_skip_step(&self, _: InjectableExecutorFault) -> bool {
        false
    }
}
