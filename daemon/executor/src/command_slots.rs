//! The limits on the commands that a node runs at once. The master lets further ones wait.

use tiebeam_core::State;

const COMMANDS_MAX: usize = 256;
const DEVICE_REQUESTS_MAX: usize = 128;
const RESERVED: usize = 32;
/// A node refuses commands above this number. It is higher than the master's limit, because the
/// master does not count processes that are just ending, or whose job has ended in doubt.
pub const NODE_LIMIT: usize = COMMANDS_MAX + 2 * RESERVED;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotClass {
    pub is_device_request: bool,
    /// Whether the command may take a reserved slot, as rollouts do.
    pub is_urgent: bool,
}

/// `proposed` is the number of this node's commands that are on their way into the log.
pub fn has_free_slot(state: &State, node: u32, class: SlotClass, proposed: usize) -> bool {
    let (mut commands, mut requests) = (proposed, proposed);
    let open = state.running.iter().flat_map(|job| state.jobs[job].unfinished_commands());
    for command in open.filter(|it| it.node == node) {
        commands += 1;
        requests += usize::from(command.terms.expires || command.terms.counts);
    }
    commands < COMMANDS_MAX + if class.is_urgent { RESERVED } else { 0 }
        && (!class.is_device_request || requests < DEVICE_REQUESTS_MAX)
}
