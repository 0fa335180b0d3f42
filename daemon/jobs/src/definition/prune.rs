//! Removes what a definition no longer lists, and says what stays. Devices, permits and schemas
//! have their own removal.

use super::apply::Apply;
use super::document::{Entry, Section};
use super::ownership::{Owners, warn_by_text};
use super::{export, permits};
use crate::JobError;
use crate::shared::template_changes::{dropped_files, warn_that_files_stay};
use std::collections::BTreeSet;
use tiebeam_core::config::path::path;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_core::{ConfigPath, ConfigTree};

const NAMED_PER_SECTION: usize = 5;

/// Those of the `unlisted` entries that the definition prunes. Warns of those that must stay.
pub(super) fn select<'a>(
    apply: &Apply<'_>,
    section: Section,
    unlisted: impl Iterator<Item = &'a str>,
) -> Vec<String> {
    if !apply.definition.prunes(section) {
        return Vec::new();
    }
    let state = apply.run.state();
    let owners = Owners::read(&state.config, apply.definition.name, section);
    let mut pruned = Vec::new();
    let mut kept = Vec::new();
    for name in unlisted.filter(|it| apply.definition.name.is_none() || owners.own.contains_key(it))
    {
        match owners.obstacle(name) {
            Some(why) => kept.push((format!("these are not pruned, because {why}"), name)),
            None => pruned.push(name.to_owned()),
        }
    }
    warn_by_text(apply.run, section, kept);
    pruned
}

/// Removals come first, so that a new entry can take an old one's id or files. A reference to a
/// removed entry fails where it is checked.
pub(super) fn remove_entries(apply: &Apply<'_>) -> Result<(), JobError> {
    use Section::{Feeds, Groups, Schedules, Templates, Users};
    let run = apply.run;
    for section in [Users, Groups, Templates, Feeds, Schedules] {
        let listed = apply.definition.entries(section).iter().map(|entry| &entry.name);
        for name in apply.unlisted(section, listed) {
            run.remove_config(&section.stored_path(&name))?;
            if section == Users {
                run.add_state_write(PlannedStateWrite::CredentialRemove { user: name });
            } else if section == Templates {
                warn_that_files_stay(
                    run,
                    &name,
                    &dropped_files(&run.state(), &apply.staged(), &name),
                );
                if run.state().retractions.contains_key(&name) {
                    run.add_state_write(PlannedStateWrite::DropRetractions { template: name });
                }
            }
        }
    }
    remove_values(apply)
}

struct ListedPaths {
    paths: BTreeSet<ConfigPath>,
    /// The maps on the way to those paths, and `app`.
    parents: BTreeSet<ConfigPath>,
}

impl ListedPaths {
    fn of(apply: &Apply<'_>) -> ListedPaths {
        let entries = apply.definition.entries(Section::Values);
        let paths = BTreeSet::from_iter(entries.iter().map(Entry::stored_path));
        let parents =
            paths.iter().flat_map(ConfigPath::ancestors).chain([path(&["app"])]).collect();
        ListedPaths { paths, parents }
    }

    /// The largest parts of the value at `at` that have no listed path.
    fn unlisted_parts(&self, config: &ConfigTree, at: ConfigPath) -> Vec<ConfigPath> {
        let Some(node) = config.get(&at).filter(|_| !at.is_within(&self.paths)) else {
            return Vec::new();
        };
        match node.as_map().filter(|_| self.parents.contains(&at)) {
            Some(map) => map
                .iter()
                .flat_map(|(name, _)| self.unlisted_parts(config, at.child(name)))
                .collect(),
            None => vec![at],
        }
    }
}

fn remove_values(apply: &Apply<'_>) -> Result<(), JobError> {
    let run = apply.run;
    let listed = ListedPaths::of(apply);
    let parts = |name: &str| listed.unlisted_parts(&run.config(), ConfigPath::from_unchecked(name));
    let unlisted = apply.definition.applied_paths.iter().filter(|name| !parts(name).is_empty());
    for name in select(apply, Section::Values, unlisted.map(String::as_str)) {
        for mut at in parts(&name) {
            // A parent that has nothing else came with this path, and goes with it.
            while let Some(parent) = at.ancestors().max().filter(|it| !listed.parents.contains(it))
                && run
                    .config()
                    .get(&parent)
                    .and_then(|it| it.as_map())
                    .is_some_and(|it| it.len() == 1)
            {
                at = parent;
            }
            run.depend_on(&at);
            run.remove_config(&at)?;
        }
    }
    Ok(())
}

/// Without a name, a prune cannot know what an earlier commit has added.
pub(super) fn warn_of_what_stays(apply: &Apply<'_>) {
    let definition = apply.definition;
    if !definition.prune || definition.name.is_some() {
        return;
    }
    let state = apply.staged();
    let mut labels = Vec::new();
    for section in Section::all().filter(|it| !definition.prunes(*it)) {
        let mut names: Vec<String> = match section {
            Section::Values => {
                let parts = ListedPaths::of(apply).unlisted_parts(&state.config, path(&["app"]));
                parts.iter().map(ConfigPath::to_string).collect()
            }
            Section::Permits => permits::holders(&state).into_iter().collect(),
            _ => {
                export::entries(&state.config, section).into_iter().map(|(name, _)| name).collect()
            }
        };
        // What a reverted commit has added is likely to be the newest.
        names.sort_by_cached_key(|it| {
            std::cmp::Reverse(state.config.revision_at(&section.stored_path(it)))
        });
        labels.extend(names.iter().take(NAMED_PER_SECTION).map(|name| section.label(name)));
        let more = names.len().saturating_sub(NAMED_PER_SECTION);
        labels.extend((more > 0).then(|| format!("{more} more in {}", section.name())));
    }
    if !labels.is_empty() {
        apply.run.warn(format!(
            "a definition without a `name` prunes no values, and no section that it lacks. These \
             stay: {}",
            labels.join(", ")
        ));
    }
}
