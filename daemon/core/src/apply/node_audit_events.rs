//! Turns the events and logins that nodes have observed into history records, and drops duplicates.

use super::ApplyContext;
use crate::apply_effects::ApplyResult;
use crate::node_audit_events::{
    AuditSpoolCursor, CLOCK_SLACK_US, NodeAuditEvent, NodeAuditEventBatch,
    NodeObservedClusterEvent, SpooledAuditEvent,
};
use crate::replicated_state::State;
use tiebeam_proto::record::{AuditRecord, EventRecord, FORMAT};

impl State {
    pub(super) fn apply_node_audit_events(
        &mut self,
        entry: &mut ApplyContext,
        batch: &NodeAuditEventBatch,
    ) -> ApplyResult {
        if !self.is_audit_trail_enabled() || !self.members.contains_key(&batch.node) {
            return ApplyResult::Done;
        }
        let cursor = self.told.get(&batch.node).filter(|mark| mark.file == batch.file);
        let mut number = cursor.map_or(0, |cursor| cursor.number);
        for row in &batch.rows {
            if row.number > number {
                number = row.number;
                self.archive_node_audit_event(entry, batch, row);
            }
        }
        self.told.insert(batch.node, AuditSpoolCursor { file: batch.file.clone(), number });
        ApplyResult::Done
    }

    fn archive_node_audit_event(
        &mut self,
        entry: &mut ApplyContext,
        batch: &NodeAuditEventBatch,
        row: &SpooledAuditEvent,
    ) {
        let by = batch.node;
        let after = Some(row.after);
        let ahead_us = batch.sent.0.saturating_sub(entry.header.wall.0);
        let clock_offset_us = Some(ahead_us).filter(|us| us.saturating_abs() > CLOCK_SLACK_US);
        match &row.fact {
            NodeAuditEvent::Access(fact) => {
                let by = Some(by);
                let log = Some(entry.index);
                let mut record = AuditRecord { after, by, clock_offset_us, log, ..fact.clone() };
                if self.feature_level < crate::feature_level::SITE_SAFETY {
                    (record.path, record.token) = (None, None);
                }
                self.archive_record(entry, &record, None);
            }
            NodeAuditEvent::Event(
                observed @ NodeObservedClusterEvent {
                    event,
                    node,
                    other,
                    reason,
                    text,
                    problem,
                    time,
                },
            ) => {
                let has_ids = self.feature_level >= crate::feature_level::OPEN_PROBLEMS;
                let record = EventRecord {
                    after,
                    by,
                    clock_offset_us,
                    event: event.clone(),
                    format: FORMAT,
                    log: entry.index,
                    node: *node,
                    other: *other,
                    problem: if has_ids { problem.clone() } else { None },
                    reason: reason.clone(),
                    text: text.clone(),
                    time: *time,
                };
                if record.problem.is_some() {
                    self.open_problems.record(observed);
                }
                self.archive_record(entry, &record, None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;
    use crate::raft_proposal::Body;
    use serde_json::Value;

    fn batch(file: &str, numbers: &[u64]) -> Body {
        let row = |number: &u64| SpooledAuditEvent {
            number: *number,
            after: 0,
            fact: NodeAuditEvent::Event(NodeObservedClusterEvent {
                event: format!("e{number}"),
                ..NodeObservedClusterEvent::default()
            }),
        };
        let rows = numbers.iter().map(row).collect();
        Body::Told(NodeAuditEventBatch {
            node: 11,
            file: file.into(),
            rows,
            sent: Default::default(),
        })
    }

    #[test]
    fn an_access_has_its_path_and_token_from_level_20_on() {
        let (path, token) = (Some("app/a".into()), Some("deploy".into()));
        let fact = AuditRecord { path, token, ..AuditRecord::default() };
        let Body::Told(mut told) = batch("a", &[1]) else { unreachable!() };
        told.rows[0].fact = NodeAuditEvent::Access(fact.clone());
        for (body, level, has_them) in [
            (Body::Told(told.clone()), 19, false),
            (Body::Told(told), 20, true),
            (Body::Audit(vec![fact]), 20, false),
        ] {
            let mut state = State { feature_level: level, ..fixture::single_node_state() };
            let effects = fixture::apply_next_entry(&mut state, body).1;
            let record = &fixture::archived_records(effects)[0].canonical;
            let record: AuditRecord = serde_json::from_slice(record).unwrap();
            assert_eq!([record.path.is_some(), record.token.is_some()], [has_them; 2]);
        }
    }

    #[test]
    fn a_problems_id_is_recorded_and_kept_from_level_23_on() {
        for (level, has_id) in [(22, false), (23, true)] {
            let mut state = State { feature_level: level, ..fixture::single_node_state() };
            for (number, event) in [(1, "problem"), (2, "solved")] {
                let Body::Told(mut told) = batch("a", &[number]) else { unreachable!() };
                told.rows[0].fact = NodeAuditEvent::Event(NodeObservedClusterEvent {
                    event: event.into(),
                    node: Some(11),
                    problem: Some("feed/chat".into()),
                    ..NodeObservedClusterEvent::default()
                });
                let effects = fixture::apply_next_entry(&mut state, Body::Told(told)).1;
                let record = &fixture::archived_records(effects)[0].canonical;
                assert_eq!(String::from_utf8_lossy(record).contains("feed/chat"), has_id);
                assert_eq!(state.open_problems.contains("feed/chat"), has_id && number == 1);
            }
        }
    }

    #[test]
    fn duplicate_rows_are_dropped_per_spool_file() {
        let mut state = fixture::single_node_state();
        let mut events = |body| -> Vec<String> {
            let records = fixture::archived_records(fixture::apply_next_entry(&mut state, body).1);
            let read = |record: &tiebeam_proto::record::Archived| -> Value {
                serde_json::from_slice(&record.canonical).unwrap()
            };
            records.iter().map(|one| read(one)["event"].as_str().unwrap().to_owned()).collect()
        };
        let none: Vec<String> = Vec::new();
        assert_eq!(events(batch("a", &[1, 2])), ["e1", "e2"]);
        assert_eq!(events(batch("a", &[1, 2, 3])), ["e3"]);
        assert_eq!(events(batch("a", &[3])), none);
        assert_eq!(events(batch("b", &[1])), ["e1"]);
        let Body::Told(stranger) = batch("a", &[9]) else { unreachable!() };
        assert_eq!(events(Body::Told(NodeAuditEventBatch { node: 99, ..stranger })), none);
    }
}
