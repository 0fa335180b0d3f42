//! The position in the history up to which each notification feed has delivered records. Cursors
//! require feature level [`crate::feature_level::FEEDS`].

use crate::apply_effects::ApplyResult;
use crate::replicated_state::State;
use serde::{Deserialize, Serialize};

/// The configuration section that defines the feeds.
pub const SECTION: &str = "feeds";

/// The master's report that a feed's receiver has accepted records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceFeedCursorProposal {
    /// The feed's name.
    pub feed: String,
    /// The index of the last history record that the feed has delivered.
    pub cursor: u64,
}

impl State {
    /// The feeds that a restore has paused, and that nobody has set since.
    pub fn paused_feeds(&self) -> Vec<String> {
        let is_paused = |name: &String| self.config.get_by_segments(&[SECTION, name, "paused"]);
        let names = self.config.children(&[SECTION]).map(|(name, _)| name.to_string());
        names.filter(|name| is_paused(name).is_some()).collect()
    }

    /// The history index after which a notification feed continues to deliver records. It is the
    /// higher of the feed's stored cursor and its configured starting point (`after`). The stored
    /// cursor can be the lower one if it is left over from a deleted feed of the same name.
    pub fn feed_cursor(&self, feed: &str) -> u64 {
        let after = self
            .config
            .get_by_segments(&[SECTION, feed, "after"])
            .and_then(|n| n.to_redacted_value().as_u64());
        after.max(self.fed.get(feed).copied()).unwrap_or(0)
    }

    pub(crate) fn apply_advance_feed_cursor(
        &mut self,
        AdvanceFeedCursorProposal { feed, cursor }: &AdvanceFeedCursorProposal,
    ) -> ApplyResult {
        let all = self.fed.update(feed.clone(), self.feed_cursor(feed).max(*cursor)).into_iter();
        self.fed = all
            .filter(|(name, _)| self.config.get_by_segments(&[SECTION, name]).is_some())
            .collect();
        ApplyResult::Done
    }
}
