//! Decides which of a user's tokens, permits and deferred jobs outlast a change of their entry.

use super::permits::ISSUERS;
use crate::config::tree::ConfigTree;
use crate::feature_level::LIFECYCLE;
use crate::replicated_state::State;
use serde_json::Value;
use std::sync::Arc;

/// The fields of a user's entry that neither give nor take a right.
const NOTES: [&str; 3] = ["groups_claim", "stopped", "suspended"];

/// Whether a change of the user's entry does no more than add groups.
fn only_adds_groups(before: &ConfigTree, after: &ConfigTree, user: &str) -> bool {
    let split = |config: &ConfigTree| {
        let mut entry = config.get_by_segments(&["users", user])?.to_redacted_value();
        let fields = entry.as_object_mut()?;
        let mut groups = fields.remove("additional_groups")?.as_array()?.clone();
        groups.extend(fields.remove("group"));
        fields.retain(|name, _| !NOTES.contains(&name.as_str()));
        Some((groups, entry))
    };
    split(before).zip(split(after)).is_some_and(|((had, old), (has, new))| {
        old == new && had.iter().all(|group| has.contains(group))
    })
}

impl State {
    /// The groups that a user lacks only because the LDAP directory does not show a mapped group.
    /// A locked user has none.
    pub(super) fn suspended_groups(&self, user: &str) -> impl Iterator<Item = &str> {
        let entry = self.config.get_by_segments(&["users", user]);
        let entry = entry.filter(|it| {
            self.feature_level >= LIFECYCLE && it.leaf_child_value("locked").is_none()
        });
        let groups = entry.and_then(|it| it.leaf_child_value("suspended")?.as_array());
        groups.into_iter().flatten().filter_map(Value::as_str)
    }

    /// A suspended user's tokens are kept, although no login takes them.
    pub fn keeps_tokens_of(&self, user: &str) -> bool {
        self.is_user_enabled(user) || self.suspended_groups(user).next().is_some()
    }

    /// Whether the permits of this issuer are kept, but allow nothing.
    pub fn is_issuer_suspended(&self, user: &str) -> bool {
        self.suspended_groups(user).any(|group| ISSUERS.contains(&group))
    }

    pub fn keeps_permits_of(&self, issuer: &str) -> bool {
        self.may_issue_permits(issuer) || self.is_issuer_suspended(issuer)
    }

    /// Whether the user's deferred jobs outlast the change from `before` to this configuration.
    pub fn keeps_deferred_jobs_of(&self, before: &ConfigTree, user: &str) -> bool {
        self.feature_level >= LIFECYCLE && only_adds_groups(before, &self.config, user)
    }

    /// Binds the deferred jobs that outlast a change to their user's new entry.
    pub(crate) fn renew_deferred_jobs(&mut self, before: &ConfigTree) {
        for sequence in Vec::from_iter(self.jobs_bound_to_user().map(|job| job.sequence)) {
            let job = &self.jobs[&sequence];
            let user = &job.record.user;
            let old = before.get_by_segments(&["users", user]).map(|entry| entry.revision());
            let new = self.user_entry_revision(user);
            if old != new
                && job.start.is_some_and(|start| start.credential_revision == old)
                && self.keeps_deferred_jobs_of(before, user)
                && let Some(job) = self.jobs.get_mut(&sequence)
                && let Some(start) = &mut Arc::make_mut(job).start
            {
                start.credential_revision = new;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::path::path;
    use crate::config::tree::merge_patch;
    use serde_json::json;

    #[test]
    fn only_more_groups_keep_deferred_jobs() {
        let entry = json!({"id": 7, "group": "b", "additional_groups": [], "login_enabled": true});
        let config = |patch: &Value| {
            let entry = merge_patch(Some(entry.clone()), patch);
            ConfigTree::new().set(&path(&["users", "ann"]), &entry, 1).unwrap()
        };
        for (patch, expected) in [
            (json!({"group": "a", "additional_groups": ["b"]}), true),
            (json!({"groups_claim": "roles"}), true),
            (json!({"group": "a"}), false),
            (json!({"additional_groups": ["c"], "credential": 1}), false),
            (json!({"login_enabled": false}), false),
            (json!({"id": 8}), false),
        ] {
            assert_eq!(
                only_adds_groups(&config(&json!({})), &config(&patch), "ann"),
                expected,
                "{patch}"
            );
        }
    }
}
