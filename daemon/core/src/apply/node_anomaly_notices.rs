//! Turns a node's notices about its wall clock and about hand-edited configuration files into
//! events, one for each change.

use super::ApplyContext;
use crate::apply_effects::{ApplyResult, ClusterEventBody};
use crate::node_anomaly_notices::{NodeClockOrConfigEditNotice, NodeClockSkewStatus};
use crate::replicated_state::State;

/// The maximum length of the file name in a `hand_edit` event. The file is the saved copy of a
/// hand-edited configuration.
const NAME_CHARS_MAX: usize = 64;

impl State {
    pub(super) fn apply_clock_or_edit_notice(
        &mut self,
        entry: &mut ApplyContext,
        notice: &NodeClockOrConfigEditNotice,
    ) -> ApplyResult {
        let node = notice.node();
        if !self.members.contains_key(&node) {
            return ApplyResult::Done;
        }
        match notice {
            NodeClockOrConfigEditNotice::Clock { off_s, right, .. } => {
                let before = self.clocks.get(&node).copied().unwrap_or_default();
                let accepted_us = before.accepted_us.filter(|_| !right);
                self.set_clock_offsets(
                    node,
                    NodeClockSkewStatus { suspect_s: *off_s, accepted_us },
                );
                match (before.suspect_s, off_s) {
                    (None, Some(off_s)) => {
                        let text = format!("its wall clock is off by {off_s} s");
                        entry.emit_event(ClusterEventBody::node_event(
                            node,
                            "clock_suspect",
                            Some(text),
                        ));
                    }
                    (Some(_), None) => {
                        entry.emit_event(ClusterEventBody::node_event(node, "clock_trusted", None))
                    }
                    _ => {}
                }
            }
            NodeClockOrConfigEditNotice::HandEdit { revision, kept, paths, .. } => {
                let mut text = match kept {
                    Some(name) => {
                        let name: String = name.chars().take(NAME_CHARS_MAX).collect();
                        format!("the file of revision {revision}, kept as {name}")
                    }
                    None => format!("the file of revision {revision} was gone"),
                };
                if self.feature_level >= crate::feature_level::ACCOUNTS && !paths.is_empty() {
                    text = format!("{text}; it differs at {}", paths.join(", "));
                }
                entry.emit_event(ClusterEventBody::node_event(node, "hand_edit", Some(text)));
            }
        }
        ApplyResult::Done
    }

    fn set_clock_offsets(&mut self, node: u32, note: NodeClockSkewStatus) {
        match note == NodeClockSkewStatus::default() {
            true => self.clocks.remove(&node),
            false => self.clocks.insert(node, note),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::validation::Phase;
    use crate::fixture;
    use crate::raft_proposal::{Body, PlannedStateWrite};

    fn notice_events(state: &mut State, notice: NodeClockOrConfigEditNotice) -> Vec<String> {
        let (_, effects) = fixture::apply_next_entry(state, Body::Notice(notice));
        let events = effects.into_iter().filter_map(|effect| match effect {
            crate::RaftApplyEffect::Event(event) => Some(event.to_json()),
            _ => None,
        });
        events.map(|event| format!("{} {}", event["change"], event["detail"])).collect()
    }

    #[test]
    fn clock_is_reported_once_and_hand_edit_each_time() {
        let mut state = fixture::single_node_state();
        let clock = |off_s| NodeClockOrConfigEditNotice::Clock { node: 11, off_s, right: false };
        let suspect = notice_events(&mut state, clock(Some(90)));
        assert_eq!(suspect, ["\"clock_suspect\" \"its wall clock is off by 90 s\""]);
        assert!(notice_events(&mut state, clock(Some(91))).is_empty());
        assert_eq!(notice_events(&mut state, clock(None)), ["\"clock_trusted\" null"]);
        assert!(notice_events(&mut state, clock(None)).is_empty());
        assert!(state.clocks.is_empty(), "nothing is kept of a clock that agrees");
        let stranger =
            NodeClockOrConfigEditNotice::Clock { node: 99, off_s: Some(90), right: false };
        assert!(notice_events(&mut state, stranger).is_empty());
        let kept = Some("edited-7.yaml".into());
        let edit = NodeClockOrConfigEditNotice::HandEdit {
            node: 11,
            revision: 4,
            kept,
            paths: vec!["app/a".into()],
        };
        assert!(notice_events(&mut state, edit.clone())[0].ends_with("; it differs at app/a\""));
        state.feature_level = crate::feature_level::MAKERS;
        for _ in 0..2 {
            let text = "\"hand_edit\" \"the file of revision 4, kept as edited-7.yaml\"";
            assert_eq!(notice_events(&mut state, edit.clone()), [text]);
        }
    }

    #[test]
    fn accepted_offset_lasts_until_the_clock_is_right() {
        let mut state = fixture::single_node_state();
        let accept = |node| [PlannedStateWrite::ClockAccept { node, off_us: 90_000_000 }];
        assert!(
            state.stage_and_validate_writes(&accept(99), Phase::Apply).is_err(),
            "that is no member"
        );
        let tried = state
            .stage_and_validate_writes(&accept(11), Phase::Apply)
            .expect("nothing speaks against it");
        assert_eq!(state.commit_writes(&tried), None, "it is no configuration");
        let accepted_after = |state: &mut State, right| {
            notice_events(
                state,
                NodeClockOrConfigEditNotice::Clock { node: 11, off_s: None, right },
            );
            state.clocks.get(&11).and_then(|note| note.accepted_us)
        };
        assert_eq!(accepted_after(&mut state, false), Some(90_000_000), "believed, and still off");
        assert_eq!(
            accepted_after(&mut state, true),
            None,
            "off by as much again, it is suspect again"
        );
        assert!(state.clocks.is_empty());
    }
}
