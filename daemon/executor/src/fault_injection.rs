//! Fault injection: a test can skip one step of this crate, to prove that the simulation notices.
//!
//! A driver chooses the skipped steps by a type. The daemon's is [`NoFaults`], for
//! which the answer is the constant no: a fault is not switched off in it, it was never compiled
//! in. A feature would not do: cargo joins the features of a workspace's crates, the daemon's with
//! them.

/// A step that a test can leave out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkippableStep {
    /// Waiting jobs are scheduled, or given up at their deadline.
    ScheduleWaiting,
    /// A plan travels with what it looked at.
    SendReads,
    /// A call travels with its request id.
    SendRequestId,
    /// A request id is bound to a digest of its call's parameters.
    DigestCall,
    /// The agent reads the journal, so that it starts no command twice.
    ReadJournal,
    /// A command that could not be started is fenced before that is reported.
    FenceFirst,
    /// A command whose end nobody knows is reported as such.
    AdmitDoubt,
}

pub trait FaultInjector: Copy {
    /// Whether `step` is left out.
    fn skips(&self, step: SkippableStep) -> bool;
}

/// No step is left out.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoFaults;

impl FaultInjector for NoFaults {
    fn skips(&self, _: SkippableStep) -> bool {
        false
    }
}
