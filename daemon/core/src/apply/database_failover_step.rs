//! Applies the failover steps of databases, and archives their events.

use super::ApplyContext;
use crate::apply_effects::ApplyResult;
use crate::database_failover::{
    DatabaseFailoverState, DatabaseFailoverStep, DatabaseFailoverStepProposal, SECTION,
};
use crate::feature_level;
use crate::replicated_state::State;
use serde_json::Value;
use tiebeam_proto::record::{EventRecord, FORMAT};

impl State {
    /// Applies one step of a database's failover. Returns [`ApplyResult::Stale`] if the step is not
    /// allowed in the database's current state, or if it was decided in another epoch. The epoch is
    /// the number of the database's latest election of a primary.
    pub(super) fn apply_database_failover_step(
        &mut self,
        entry: &mut ApplyContext,
        proposal: &DatabaseFailoverStepProposal,
    ) -> ApplyResult {
        let DatabaseFailoverStepProposal { name, id, epoch, step } = proposal;
        let config = self.config.get_by_segments(&[SECTION, name]);
        let Some(config) = config.filter(|config| config.string_field("id") == Some(id)) else {
            return ApplyResult::Stale;
        };
        let is_running = config.leaf_child_value("running") == Some(&Value::Bool(true));
        let before = self.databases.get(id).cloned();
        let current_epoch = before.as_ref().map_or(0, |before| before.epoch);
        let needed_level = match step {
            DatabaseFailoverStep::Restart { .. } => feature_level::DATABASE_CHANGES,
            DatabaseFailoverStep::Seeded { .. } if before.is_some() => {
                feature_level::DATABASE_CHANGES
            }
            _ => feature_level::DATABASES,
        };
        if self.feature_level < needed_level || *epoch != current_epoch {
            return ApplyResult::Stale;
        }
        match (before, step) {
            (None, DatabaseFailoverStep::Seeded { node, timeline, job }) => {
                let mut seeded =
                    DatabaseFailoverState::for_new_database(*node, *timeline, job, entry.index);
                seeded.unwritable_since_us = self.clock_us;
                self.databases.insert(id.clone(), seeded);
            }
            (Some(before), DatabaseFailoverStep::Seeded { node, timeline, job })
                if !is_running && (!before.held || self.may_end_hold(job)) =>
            {
                let mut seeded = before.after_data_reset(*node, *timeline, job, entry.index);
                if self.feature_level >= feature_level::BACKUPS {
                    seeded.why = format!("job {job} replaced its data");
                }
                seeded.unwritable_since_us = self.clock_us;
                self.databases.insert(id.clone(), seeded);
            }
            (Some(before), DatabaseFailoverStep::Deleted) if !is_running || before.held => {
                self.databases.remove(id);
            }
            (Some(before), step) => {
                let mut after = before.clone();
                if !after.apply_step(step, entry.index) {
                    return ApplyResult::Stale;
                }
                if before.writable && !after.writable {
                    after.unwritable_since_us = self.clock_us;
                }
                self.archive_database_events(entry, name, &before, &after);
                self.databases.insert(id.clone(), after);
            }
            (None, _) => return ApplyResult::Stale,
        }
        ApplyResult::Done
    }

    /// A job from before the recovery has checked a database that was not held.
    fn may_end_hold(&self, job: &str) -> bool {
        self.feature_level >= feature_level::SITE_SAFETY
            && self.live_job(job).is_some_and(|job| job.sequence > self.recovery.job)
    }

    fn archive_database_events(
        &mut self,
        entry: &mut ApplyContext,
        name: &str,
        before: &DatabaseFailoverState,
        after: &DatabaseFailoverState,
    ) {
        let primary = self.node_name(after.last);
        let mut events = Vec::new();
        if after.writable && !before.writable {
            let tenths = self.clock_us.saturating_sub(after.unwritable_since_us) / 100_000;
            let seconds = format!("{}.{}", tenths / 10, tenths % 10);
            let text = format!("{}; {primary} takes writes after {seconds} s", after.why);
            events.push(("database_primary", before.previous, text));
        }
        if after.quorum.is_empty() && !before.quorum.is_empty() {
            events.push(("database_unprotected", None, format!("commits are on {primary} alone")));
        }
        if before.quorum.is_empty() && !after.quorum.is_empty() {
            let standbys = Vec::from_iter(after.quorum.iter().map(|node| self.node_name(*node)));
            let text = format!("commits wait for {}", standbys.join(" or "));
            events.push(("database_protected", None, text));
        }
        for (event, other, text) in events {
            let record = EventRecord {
                by: entry.header.proposer,
                event: event.to_owned(),
                format: FORMAT,
                log: entry.index,
                node: Some(after.last),
                other,
                reason: Some(name.to_owned()),
                text: Some(format!("{name}: {text}")),
                time: entry.header.wall,
                ..EventRecord::default()
            };
            self.archive_record(entry, &record, None);
        }
    }

    /// Puts every database on hold, so that no node changes its PostgreSQL instance until a new
    /// primary is elected. This is needed after a cluster recovery or restore, because the
    /// instances' data may be newer than the recovered failover state.
    pub(super) fn hold_databases_after_recovery(&mut self) {
        let hold = |(id, state)| (id, DatabaseFailoverState { held: true, ..state });
        self.databases = self.databases.clone().into_iter().map(hold).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::path::path;
    use crate::fixture::{apply_next_entry, archived_records, single_node_state};
    use crate::raft_proposal::Body;
    use serde_json::json;

    fn state_with_running_database() -> State {
        let mut state = single_node_state();
        let entry = json!({"id": "a", "running": true});
        state.config = state.config.set(&path(&[SECTION, "shop"]), &entry, 1).unwrap();
        state
    }

    fn proposal(id: &str, epoch: u32, step: DatabaseFailoverStep) -> Body {
        Body::Database(DatabaseFailoverStepProposal {
            name: "shop".into(),
            id: id.into(),
            epoch,
            step,
        })
    }

    fn seeded() -> DatabaseFailoverStep {
        DatabaseFailoverStep::Seeded { node: 11, timeline: 1, job: "11.1".into() }
    }

    #[test]
    fn a_step_needs_the_level_the_id_and_the_epoch() {
        for (level, id, epoch, expected) in [
            (feature_level::DATABASES, "a", 0, ApplyResult::Done),
            (feature_level::DATABASES - 1, "a", 0, ApplyResult::Stale),
            (feature_level::DATABASES, "b", 0, ApplyResult::Stale),
            (feature_level::DATABASES, "a", 1, ApplyResult::Stale),
        ] {
            let mut state = State { feature_level: level, ..state_with_running_database() };
            let (result, _) = apply_next_entry(&mut state, proposal(id, epoch, seeded()));
            assert_eq!(state.databases.is_empty(), expected == ApplyResult::Stale);
            assert_eq!(result, expected);
        }
    }

    #[test]
    fn a_running_database_is_neither_seeded_again_nor_deleted_unless_it_is_held() {
        let mut state = state_with_running_database();
        state.feature_level = feature_level::DATABASE_CHANGES;
        apply_next_entry(&mut state, proposal("a", 0, seeded()));
        let confirmed = DatabaseFailoverStep::Confirmed { generation: 1 };
        let (_, effects) = apply_next_entry(&mut state, proposal("a", 2, confirmed));
        assert_eq!(archived_records(effects).len(), 1);
        for step in [seeded(), DatabaseFailoverStep::Deleted] {
            assert_eq!(apply_next_entry(&mut state, proposal("a", 2, step)).0, ApplyResult::Stale);
        }
        state.hold_databases_after_recovery();
        apply_next_entry(&mut state, proposal("a", 2, DatabaseFailoverStep::Deleted));
        assert!(state.databases.is_empty());
    }

    #[test]
    fn restart_and_reset_need_their_level_and_apply_once() {
        let restart =
            DatabaseFailoverStep::Restart { node: 11, number: 1, prefer: None, why: String::new() };
        for step in [restart, seeded()] {
            let mut state = single_node_state();
            let stopped = json!({"id": "a", "running": false});
            state.config = state.config.set(&path(&[SECTION, "shop"]), &stopped, 1).unwrap();
            state.feature_level = feature_level::DATABASES;
            apply_next_entry(&mut state, proposal("a", 0, seeded()));
            for (level, expected) in [
                (feature_level::DATABASES, ApplyResult::Stale),
                (feature_level::DATABASE_CHANGES, ApplyResult::Done),
                (feature_level::DATABASE_CHANGES, ApplyResult::Stale),
            ] {
                state.feature_level = level;
                let (result, _) = apply_next_entry(&mut state, proposal("a", 2, step.clone()));
                assert_eq!(result, expected, "{step:?}");
            }
        }
    }
}
