//! The paths that a new freeze adds to its own. A service that merges its defaults with a frozen
//! environment would otherwise still get changes.

use crate::Run;
use crate::framework::error::list_some;
use std::collections::BTreeSet;
use tiebeam_core::access::permits::Permit;
use tiebeam_core::config::path::{path, without_descendants};
use tiebeam_core::{ConfigPath, schedules, templates};

const NAMED_MAX: usize = 10;

/// Whoever stored a schedule before this rule existed has not asked for more paths.
fn is_run_of_older_schedule(run: &Run) -> bool {
    let (state, job) = (run.state(), run.environment().own_job());
    let trigger = job.as_ref().and_then(|job| job.controls.as_ref()?.scheduled.as_ref());
    trigger.is_some_and(|it| {
        let stored = state.config.revision_at(&path(&[schedules::SECTION, &it.schedule, "params"]));
        stored < Some(state.first_layered_revision)
    })
}

/// What is read together with a frozen path: the same keys of the other layers in its `app/NAME`,
/// and the paths whose use is unknown.
fn siblings(frozen: &[ConfigPath], readers: &BTreeSet<Vec<String>>) -> [BTreeSet<ConfigPath>; 2] {
    let overlaps = |one: &ConfigPath, other: &ConfigPath| one.covers(other) || other.covers(one);
    let [mut near, mut far] = [BTreeSet::new(), BTreeSet::new()];
    for (reads, at) in readers.iter().flat_map(|reads| frozen.iter().map(move |at| (reads, at))) {
        let reads = reads.iter().filter_map(|it| ConfigPath::parse(it).ok());
        let (own, others): (Vec<_>, Vec<_>) =
            reads.filter(|it| it.section() == "app").partition(|it| overlaps(it, at));
        let Some(layer) = own.iter().min_by_key(|it| it.depth()) else { continue };
        // Any part of a whole service may be a layer, and also another environment.
        if layer.depth() <= 2 && !at.covers(layer) {
            far.insert(layer.clone());
        }
        for other in others {
            if other.segments().nth(1) == at.segments().nth(1) {
                // Only layers of one depth are known to have the same keys.
                let keys = at.segments().skip(layer.depth());
                let is_alike = other.depth() == layer.depth();
                near.insert(keys.filter(|_| is_alike).fold(other, |it, key| it.child(&key)));
            } else {
                far.insert(other);
            }
        }
    }
    let frozen = BTreeSet::from_iter(frozen.iter().cloned());
    near.retain(|it| !it.is_within(&frozen));
    far.retain(|it| !it.is_within(&frozen) && !it.is_within(&near));
    [without_descendants(&near), without_descendants(&far)]
}

/// Adds the siblings to `paths`, up to `count_max` in all, and tells the caller. An owner's
/// freeze stays within its `permit`.
pub(super) async fn add_siblings(
    run: &Run,
    paths: &mut Vec<String>,
    count_max: usize,
    permit: Option<&Permit>,
) {
    let state = run.state();
    if state.feature_level < tiebeam_core::feature_level::FROZEN_LAYERS
        || is_run_of_older_schedule(run)
    {
        return;
    }
    let of_nodes = templates::all_templates(&state.config).into_iter().map(|(_, it)| it.reads);
    let mut readers = BTreeSet::from_iter(of_nodes);
    let survey = run.cluster().survey_servers().await;
    readers.extend(survey.servers.iter().map(|it| it.watcher.paths.clone()));
    let frozen = paths.iter().map(|it| ConfigPath::from_unchecked(it));
    let frozen = Vec::from_iter(frozen.filter(|it| it.section() == "app"));
    let [near, far] = siblings(&frozen, &readers).map(|mut paths| {
        paths.retain(|at| permit.is_none_or(|it| it.covers_path(at.as_str())));
        paths
    });
    let mut added = Vec::from_iter(near);
    let mut open = added.split_off(added.len().min(count_max.saturating_sub(paths.len())));
    open.extend(far);
    if !added.is_empty() {
        run.warn(format!(
            "this also freezes {}, which templates read with the frozen paths. `only: true` leaves \
             that out",
            list_some(&added, NAMED_MAX)
        ));
    }
    if !open.is_empty() {
        run.warn(format!(
            "templates read {} with the frozen paths, and that can still change. To freeze it, add \
             it to `paths`",
            list_some(&open, NAMED_MAX)
        ));
    }
    paths.extend(added.iter().map(ConfigPath::to_string));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_read_with_a_frozen_path_is_a_sibling() {
        let frozen = ["app/shop/prod", "app/web/prod/db"].map(ConfigPath::from_unchecked);
        for (reads, near, far) in [
            ("app/shop/base app/shop/prod", "app/shop/base", ""),
            ("app/shop/base app/shop/prod/db app/mail nodes", "app/shop/base", "app/mail"),
            ("app/shop/base app/shop/staging", "", ""),
            ("app/shop/prod app/shop-old/base", "", "app/shop-old/base"),
            ("app/shop app/mail", "", "app/mail app/shop"),
            ("app/web/base app/web/prod", "app/web/base/db", ""),
            ("app/web/base/db app/web/prod", "app/web/base/db", ""),
        ] {
            let readers = BTreeSet::from([Vec::from_iter(reads.split(' ').map(String::from))]);
            let found = siblings(&frozen, &readers)
                .map(|all| Vec::from_iter(all.iter().map(ConfigPath::as_str)).join(" "));
            assert_eq!(found, [near, far], "{reads}");
        }
    }
}
