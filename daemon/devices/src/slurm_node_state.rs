//! Interprets Slurm's node states and reasons, as `sinfo -o %T` prints them.

use crate::probe_action_request::{DRAIN_REASON_PREFIX, NOT_RESPONDING};

/// The flags that may follow a state, such as `*` for a node that does not respond.
const STATE_FLAGS: [char; 9] = ['*', '~', '#', '!', '%', '$', '@', '^', '-'];
/// The reasons that Slurm sets by itself when a machine restarts.
const RESTART_REASONS: [&str; 2] = [NOT_RESPONDING, "Node unexpectedly rebooted"];
/// The suffixes that Slurm appends to a reason during a restart, each after ` : `.
const RESTART_ADDITIONS: [&str; 3] = ["Reboot ASAP", "reboot issued", "reboot timed out"];
const FORMER_REASON_PREFIX: &str = " (was: ";

fn strip_state_flags(state: &str) -> &str {
    state.trim_end_matches(STATE_FLAGS).trim_end_matches('+')
}

/// Whether the Slurm node state indicates running jobs. Other states may hide jobs. For example, an
/// `idle` node may have a suspended job.
pub fn indicates_running_jobs(state: &str) -> bool {
    ["alloc", "mix", "completing", "draining", "failing"].iter().any(|word| state.contains(word))
}

/// Whether the controller has lost contact with the node.
pub fn is_not_responding(state: &str) -> bool {
    state.contains('*')
}

/// Whether Slurm has the node as powered down, or on its way down or up. These flags hide `*`.
pub fn is_saving_power(state: &str) -> bool {
    state.ends_with(['~', '#', '%'])
}

/// Whether the Slurm node is definitely not drained. Slurm may still show a reason text for such a
/// node.
pub fn is_in_service(state: &str) -> bool {
    ["allocated", "completing", "idle", "mixed", "planned", "reserved"]
        .contains(&strip_state_flags(state))
}

/// Whether Slurm has a node back after a resume. It sets `*` at a resume, until slurmd answers.
pub fn has_returned(state: &str) -> bool {
    let is_reserved = ["maint", "blocked"].contains(&strip_state_flags(state));
    (is_in_service(state) || is_reserved) && !is_not_responding(state)
}

/// Whether the node definitely gets no new job. States such as `reboot` and `maint` do not show
/// whether it is drained.
pub fn is_out_of_service(state: &str) -> bool {
    ["down", "drained", "draining", "fail", "failing", "inval"].contains(&strip_state_flags(state))
}

/// Builds Tiebeam's drain reason for a Slurm node that already had a reason. The former reason is
/// preserved in the string.
pub fn append_former_reason(ours: &str, former: &str) -> String {
    format!("{ours}{FORMER_REASON_PREFIX}{former})")
}

/// Power saving hides `*`, so a node that is out of service and asleep counts too.
fn seems_dead(state: &str) -> bool {
    is_not_responding(state) || is_saving_power(state) && is_out_of_service(state)
}

/// Notes in Tiebeam's reason if the node is dead already, so that a later rollout does not take it
/// for one that this job has broken.
pub fn drain_reason(ours: &str, state: &str) -> String {
    match seems_dead(state) {
        true => append_former_reason(ours, NOT_RESPONDING),
        false => ours.to_owned(),
    }
}

/// Whether the node did not respond when a job drained it, and still does not.
pub fn is_still_dead(state: &str, reason: &str) -> bool {
    seems_dead(state) && reason.contains(&append_former_reason("", NOT_RESPONDING))
}

/// Extracts the job id from a Slurm drain reason that Tiebeam set; `None` if someone has edited the
/// reason since.
pub fn parse_drain_job_id(reason: &str) -> Option<&str> {
    // Some of Slurm's programs end a reason with its author and time: ` [root@2026-12-26T01:00]`.
    let stamp = reason
        .rsplit_once(" [")
        .filter(|(_, stamp)| stamp.ends_with(']') && stamp.contains('@') && !stamp.contains(' '));
    let marked = stamp.map_or(reason, |(text, _)| text).strip_prefix(DRAIN_REASON_PREFIX)?;
    let (job, mut rest) = marked.split_at(marked.find(' ').unwrap_or(marked.len()));
    tiebeam_core::job::live::parse_job_id(job)?;
    if let Some(former) = rest.strip_prefix(FORMER_REASON_PREFIX) {
        rest = former.rsplit_once(')')?.1;
    }
    let mut parts = rest.split(" : ");
    parts.next().filter(|before| before.is_empty())?;
    let is_slurms =
        |part: &str| RESTART_REASONS.contains(&part) || RESTART_ADDITIONS.contains(&part);
    parts.all(is_slurms).then_some(job)
}

/// Whether a Slurm node's drain reason was caused by a restart of the machine. Such a reason may be
/// cleared when the node is returned to service.
pub fn is_restart_drain_reason(reason: &str) -> bool {
    parse_drain_job_id(reason).is_some() || RESTART_REASONS.contains(&reason)
}

/// Whether a person or a health check keeps the node out of service. Slurm may still show an old
/// reason for a node that is in service.
pub fn is_put_aside(state: &str, reason: &str) -> bool {
    !is_in_service(state) && !is_restart_drain_reason(reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unedited_reason_is_cleared() {
        for (reason, is_lifted) in [
            ("tiebeam job 1.5", true),
            ("tiebeam job 1.5 : Not responding", true),
            ("tiebeam job 1.5 : reboot issued [root@2026-12-26T01:00:00]", true),
            ("tiebeam job 1.5 (was: new kernel) : reboot issued", true),
            ("tiebeam job 1.5 (was: new kernel), bad DIMM", false),
            ("Not responding", true),
            ("tiebeam job 1.5 failed twice, bad DIMM", false),
            ("tiebeam job 1.5 [bad DIMM]", false),
            ("tiebeam job 1.5 : Low RealMemory", false),
            ("tiebeam job failed", false),
        ] {
            assert_eq!(is_restart_drain_reason(reason), is_lifted, "{reason}");
        }
    }

    #[test]
    fn a_node_is_still_dead_only_if_it_was_so_before_its_drain() {
        for (before, now, is_dead) in [
            ("down*", "drained*", true),
            ("idle*", "drained*", true),
            ("down*", "drained~", true),
            ("down~", "drained~", true),
            ("down*", "drained", false),
            ("idle", "drained*", false),
            ("idle~", "drained~", false),
        ] {
            let reason = drain_reason("tiebeam job 1.5", before);
            assert_eq!(is_still_dead(now, &reason), is_dead, "{before}, then {now}");
            assert_eq!(parse_drain_job_id(&reason), Some("1.5"));
        }
    }

    #[test]
    fn a_state_says_that_a_node_is_drained_that_it_is_not_or_neither() {
        for (state, takes, is_out) in [
            ("allocated@", true, false),
            ("allocated+", true, false),
            ("idle*", true, false),
            ("draining@", false, true),
            ("down*", false, true),
            ("reboot^", false, false),
            ("maint", false, false),
        ] {
            assert_eq!(
                (is_in_service(state), is_out_of_service(state)),
                (takes, is_out),
                "{state}"
            );
        }
    }
}
