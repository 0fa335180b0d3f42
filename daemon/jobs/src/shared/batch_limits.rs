//! How many nodes or devices a job takes at once, and after how many failures it stops.

use crate::Run;
use crate::framework::error::invalid_param;
use crate::framework::params::params;
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::{Param, ParamType, Params};
use tiebeam_proto::RpcError;
use tiebeam_proto::batch::parse_size;

/// The most child jobs that run at once. The scheduler examines only the first 1,000 waiting jobs,
/// and one job's children must not keep the others from that.
pub(crate) const DEVICES_AT_ONCE_MAX: usize = 200;
const DEFAULT_BATCH_MAX: usize = 50;
const DEFAULT_FAILURES_MAX: usize = 5;

pub(crate) const BATCH: Param = Param::optional(
    "batch",
    ParamType::IntOrLine,
    "how many nodes to run on at once, one group after another: a number or \"20%\" (default: \
        all)",
);
pub(crate) const STOP_AFTER_FAILURES: Param = Param::optional(
    "stop_after_failures",
    ParamType::Int,
    "start no more groups after this many nodes have failed; the remaining nodes are `not_run` \
        (default: 1, but no limit in a job that only reads)",
)
.with_minimum(1);

params! { struct SharedArgs<'a> {
    batch: Option<&'a str> = BATCH;
    stop_after_failures: Option<usize> = STOP_AFTER_FAILURES;
}}

pub(crate) fn check_batch_params(params: &Params) -> Result<(), RpcError> {
    if SharedArgs::read(params).batch.is_some_and(|text| parse_size(text, 1).is_none()) {
        return Err(invalid_param(
            "batch",
            "`batch` must be a number of nodes or a share: 3 or \"20%\"",
        ));
    }
    Ok(())
}

/// What a job does to each node or device.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Work {
    Read,
    Command,
    ServiceRestart,
    MachineRestart,
    Program,
    PowerOn,
    PowerOff,
    Firmware,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchLimits {
    pub size: usize,
    /// The number of failures after which nothing more is started.
    pub failures_max: usize,
    /// Whether the limit is only there to bound the harm that the job does. A node or device that
    /// the job cannot have harmed then does not count, so that a dead one stops no nightly job.
    pub counts_only_harm: bool,
}

/// Whether the job began when all nodes had today's defaults. Another master may continue it.
pub(crate) fn has_safe_defaults(run: &Run) -> bool {
    let own = run.environment().own_job().and_then(|job| job.level);
    own.unwrap_or_else(|| run.state().feature_level) >= feature_level::SAFE_ROLLOUTS
}

impl BatchLimits {
    pub const ONE_BY_ONE: BatchLimits =
        BatchLimits { size: 1, failures_max: 1, counts_only_harm: false };

    /// The limits for `count` nodes or devices. `usual` is the `batch` of a call that gives none,
    /// if a plug-in or a setting has one.
    pub fn of(run: &Run, work: Work, count: usize, usual: Option<&str>) -> BatchLimits {
        let args = SharedArgs::read(run.params());
        let batch = args.batch.or(usual).and_then(|text| parse_size(text, count));
        let is_safe = has_safe_defaults(run);
        let tenth = count.div_ceil(10).clamp(1, DEFAULT_BATCH_MAX);
        let (all, never) = (usize::MAX, usize::MAX);
        let (size, failures_max) = match (work, batch) {
            (Work::Firmware, _) => (1, 1),
            (Work::Read, _) => (all, never),
            (Work::MachineRestart, _) if !is_safe && count > 10 => {
                (DEFAULT_BATCH_MAX, DEFAULT_FAILURES_MAX)
            }
            (Work::Command | Work::ServiceRestart, _) if !is_safe => (all, never),
            _ if !is_safe => (DEFAULT_BATCH_MAX, never),
            (Work::PowerOff, _) => (all, never),
            (_, Some(size)) => (size, 1),
            (Work::Command, None) => (all, never),
            (Work::ServiceRestart | Work::MachineRestart, None) => {
                (tenth, tenth.min(DEFAULT_FAILURES_MAX))
            }
            (Work::Program, None) => (DEFAULT_BATCH_MAX, DEFAULT_FAILURES_MAX),
            (Work::PowerOn, None) => (DEFAULT_BATCH_MAX, never),
        };
        BatchLimits {
            size: batch.unwrap_or(size),
            failures_max: args.stop_after_failures.unwrap_or(failures_max),
            counts_only_harm: is_safe
                && work != Work::Firmware
                && args.stop_after_failures.is_none()
                && failures_max != never,
        }
    }
}
