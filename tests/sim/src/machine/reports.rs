//! A simulated node's handling of its peers' progress reports, and the log compaction that they
//! allow.

use super::*;

impl Simulation {
    /// Handles a member's progress report.
    pub(super) fn on_report(&mut self, at: usize, from: usize, report: Report) -> Result<(), Halt> {
        self.machines[at].held.insert(from, report.held);
        self.update_durable_ranges(at)?;
        let new = self.machines[at].pipeline.record_progress(from, report);
        if new && self.machines[at].process.as_ref().is_some_and(Process::is_master) {
            self.poll_waiting_calls(at)?;
        }
        Ok(())
    }

    /// Passes the members' durable history ranges to a node, which may then compact its log.
    pub(super) fn update_durable_ranges(&mut self, at: usize) -> Result<(), Halt> {
        let machine = &mut self.machines[at];
        let Some(process) = &mut machine.process else { return Ok(()) };
        machine.held.insert(at, process.archive.durable_range());
        let raft = |at: &usize| self.machines[*at].identity.raft;
        let held = self.machines[at].held.iter().map(|(at, held)| (raft(at), *held)).collect();
        let result = self.machines[at]
            .process
            .as_mut()
            .map_or(Ok(()), |process| process.update_durable_ranges(held));
        self.check_compaction(at)?;
        self.drive_replica(at);
        result
    }

    /// Checks that the records compacted from a node's log are in the histories of a majority.
    pub(super) fn check_compaction(&mut self, at: usize) -> Result<(), Halt> {
        for machine in &self.machines {
            if let Some(process) = &machine.process {
                self.ledger
                    .record_durable_range(machine.identity.raft, process.archive.durable_range());
            }
        }
        let Some(process) = &mut self.machines[at].process else { return Ok(()) };
        let Some(record) = process.dropped.take() else { return Ok(()) };
        let own = process.identity.raft;
        let voters = &process.membership().voters;
        Ok(invariants::what_is_dropped_is_in_histories(&self.ledger, own, voters, record)?)
    }
}
