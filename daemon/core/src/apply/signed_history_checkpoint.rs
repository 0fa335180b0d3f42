//! Applies a signed checkpoint, which becomes an event in the history. The master has checked the
//! signatures.

use super::ApplyContext;
use crate::apply_effects::ApplyResult;
use crate::feature_level;
use crate::replicated_state::State;
use crate::signed_history_checkpoints::LastSignedHistoryCheckpoint;
use serde_json::json;
use std::sync::Arc;
use tiebeam_proto::checkpoint::{self, SignedCheckpoint};
use tiebeam_proto::record::FORMAT;

impl State {
    pub(super) fn apply_checkpoint(
        &mut self,
        entry: &mut ApplyContext,
        signed: &SignedCheckpoint,
    ) -> ApplyResult {
        let is_newer = (self.signed_to() + 1..=self.chain.index).contains(&signed.checkpoint.index);
        if self.feature_level < feature_level::CHECKPOINTS || !is_newer {
            return ApplyResult::Stale;
        }
        // History records must be canonical JSON, whose keys are sorted as strings. The
        // checkpoint's maps sort their node ids as numbers, so convert them to a
        // `serde_json::Value`, which sorts them as strings.
        let event = json!({
            "by": entry.header.proposer,
            "checkpoint": signed.checkpoint,
            "event": checkpoint::EVENT,
            "format": FORMAT,
            "log": entry.index,
            "signatures": signed.signatures,
            "time": entry.header.wall,
        });
        self.archive_record(entry, &event, None);
        let checkpoint = signed.checkpoint.clone();
        let last = LastSignedHistoryCheckpoint { checkpoint, clock_us: self.clock_us };
        self.last_checkpoint = Some(Arc::new(last));
        ApplyResult::Done
    }
}
