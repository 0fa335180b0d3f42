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

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tiebeam_core::fixture::{
        apply_next_entry, command_intent_entry, config_set_submission, single_node_state,
    };
    use tiebeam_core::job::live::NodeCommand;
    use tiebeam_core::raft_proposal::{Body, StartWaitingJobProposal};
    use tiebeam_proto::time::Time;

    type Edit = fn(&mut NodeCommand);

    fn state_with_commands(count: usize, edit: Edit) -> State {
        let mut state = single_node_state();
        let submit = Body::Submit(Box::new(config_set_submission(&state)));
        let start = Body::Schedule(StartWaitingJobProposal { job: 1, time: Time(1) });
        for body in [submit, start, command_intent_entry(11)] {
            apply_next_entry(&mut state, body);
        }
        let job = Arc::make_mut(state.jobs.get_mut(&1).unwrap());
        edit(&mut job.commands[0]);
        job.commands = vec![job.commands[0].clone(); count];
        state
    }

    #[test]
    fn each_class_of_command_has_its_limit() {
        // The open commands, the proposed ones, and whether there is a slot for a request to a
        // device, for a command and for an urgent command.
        let table: [(usize, Edit, usize, [bool; 3]); 11] = [
            (255, |_| {}, 0, [true, true, true]),
            (256, |_| {}, 0, [false, false, true]),
            (255, |_| {}, 1, [false, false, true]),
            (287, |_| {}, 0, [false, false, true]),
            (288, |_| {}, 0, [false, false, false]),
            (288, |it| it.ended = true, 0, [true, true, true]),
            (288, |it| it.node = 12, 0, [true, true, true]),
            (127, |it| it.terms.expires = true, 0, [true, true, true]),
            (127, |it| it.terms.expires = true, 1, [false, true, true]),
            (128, |it| it.terms.expires = true, 0, [false, true, true]),
            (128, |it| it.terms.counts = true, 0, [false, true, true]),
        ];
        let classes = [(true, false), (false, false), (false, true)]
            .map(|(is_device_request, is_urgent)| SlotClass { is_device_request, is_urgent });
        for (row, (open, edit, proposed, expected)) in table.into_iter().enumerate() {
            let state = state_with_commands(open, edit);
            let free = classes.map(|class| has_free_slot(&state, 11, class, proposed));
            assert_eq!(free, expected, "row {row}");
        }
    }
}
