//! Decides which blocks, and which groups of consecutive records, a history search can skip.

use super::block_summary::HistoryBlockSummary;
use super::segment::index_writer::encode_term;
use tiebeam_history::search_filter::{
    HistoryFilter, HistoryRecordTypeFilter, SkippedValueJobs, is_device_job, is_value_job,
    may_match_event_name,
};
use tiebeam_proto::Outcome;

pub(super) fn may_match_block(
    filter: &HistoryFilter,
    summary: &HistoryBlockSummary<'_>,
    visible_to: Option<&str>,
) -> bool {
    let user = |user: &str| summary.users.iter().any(|(own, _)| *own == user);
    let has_team = |team: &String| summary.users.iter().any(|(_, own)| own == team);
    let has_events = match filter.subjects {
        HistoryRecordTypeFilter::Events(words) => {
            summary.names.iter().any(|word| may_match_event_name(words, word))
        }
        _ => true,
    };
    filter.overlaps_time_range(summary.times)
        && has_events
        && filter.name.as_ref().is_none_or(|name| summary.names.contains(&name.as_str()))
        && filter.user.as_ref().is_none_or(|name| user(name))
        && (filter.device.is_none() || summary.names.iter().any(|n| is_device_job(n)))
        && !(filter.skipped_value_jobs == SkippedValueJobs::All
            && summary.names.iter().all(|name| is_value_job(name)))
        && (filter.changed_paths.is_empty()
            || filter.changed_paths.iter().any(|path| summary.changed_paths.may_overlap(path)))
        && (visible_to.is_none_or(user) || filter.teams.iter().any(has_team))
        && filter.node.is_none_or(|node| summary.nodes.iter().any(|set| set.contains(&node)))
}

/// A match has one term of each list.
pub(super) fn required_index_terms(
    filter: &HistoryFilter,
    visible_to: Option<&str>,
) -> Vec<Vec<Vec<u8>>> {
    let text = |field: u8, text: Option<&str>| text.map(|text| encode_term(field, text.as_bytes()));
    let node = filter.node.map(|node| encode_term(b'd', &node.to_be_bytes()));
    let outcome = text(b'o', filter.outcome.map(Outcome::name));
    let name = text(b'n', filter.name.as_deref());
    let user = text(b'u', filter.user.as_deref());
    let teams = filter.teams.iter().map(|team| encode_term(b't', team.as_bytes()));
    let visible = text(b'u', visible_to).map(|own| teams.chain([own]).collect());
    [node, name, user, outcome]
        .into_iter()
        .flatten()
        .map(|term| vec![term])
        .chain(visible)
        .collect()
}
