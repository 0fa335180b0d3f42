//! Teams that run themselves. A group whose permit has `owner` in `may` is such a team, and a user
//! whose entry has `team` is one of its service users.

use super::api_tokens::ApiToken;
use super::credential_expiry::Now;
use super::permits::Permit;
use crate::replicated_state::State;
use tiebeam_proto::path::covers;

/// The entry of `may`.
pub const OWNER: &str = "owner";

const WRITES: [&str; 5] =
    ["config_set", "config_merge", "config_delete", "config_undo", "cluster_apply"];

impl Permit {
    pub fn changes_values(&self) -> bool {
        WRITES.iter().any(|job| self.allows(job))
    }

    /// Whether its `cluster_diff` compares whole clusters, and not a team's definition.
    pub fn compares_clusters(&self) -> bool {
        self.paths.iter().any(|path| path == "app") && !self.allows("cluster_apply")
    }

    /// The group that holds this permit.
    pub fn group(&self) -> Option<&str> {
        self.to.strip_prefix("group:")
    }

    pub fn covers_path(&self, path: &str) -> bool {
        self.paths.iter().any(|own| covers(own, path))
    }

    /// Whether a service user may have `other` while its team has this permit.
    pub fn contains(&self, other: &Permit) -> bool {
        !other.paths.is_empty()
            && other.paths.iter().all(|path| self.covers_path(path))
            && other.may.iter().all(|may| may != OWNER && self.allows(may))
            && (self.reveal || !other.reveal)
            && !other.free
            && (self.compares_clusters()
                || !(other.compares_clusters() && other.allows("cluster_diff")))
    }
}

impl State {
    /// The team of a service user.
    pub fn service_team(&self, user: &str) -> Option<&str> {
        self.config.get_by_segments(&["users", user])?.string_field("team")
    }

    pub fn service_users<'a>(&'a self, team: &'a str) -> impl Iterator<Item = &'a str> {
        let users = self.config.children(&["users"]);
        users.filter(move |(_, it)| it.string_field("team") == Some(team)).map(|(name, _)| &**name)
    }

    /// The team that holds a permit, as a group or through a service user.
    pub fn team_of_permit<'a>(&'a self, permit: &'a Permit) -> Option<&'a str> {
        permit.group().or_else(|| self.service_team(&permit.to))
    }

    pub fn permits_of_group<'a>(
        &'a self,
        group: &str,
        now: Now,
    ) -> impl Iterator<Item = (&'a u64, &'a Permit)> + use<'a> {
        let issued = &self.permits.issued;
        let held = issued.numbers_of(&format!("group:{group}")).map(|id| (id, &issued[id]));
        held.filter(move |(_, permit)| permit.is_valid(now))
    }

    /// Whether the team has all the rights of this permit.
    pub fn team_contains(&self, team: &str, permit: &Permit, now: Now) -> bool {
        self.permits_of_group(team, now).any(|(_, own)| own.contains(permit))
    }

    /// A member whose group LDAP does not show for a moment has not left.
    pub fn is_still_owner(&self, user: &str, team: &str, now: Now) -> bool {
        let is_member = self.is_user_enabled(user) && self.is_in_any_group(user, &[team])
            || self.suspended_groups(user).any(|group| group == team);
        is_member && self.permits_of_group(team, now).any(|(_, permit)| permit.allows(OWNER))
    }

    /// Whether somebody knows this token who may no longer make it.
    pub fn is_token_of_leaver(&self, token: &ApiToken, now: Now) -> bool {
        let team = self.service_team(&token.user);
        token.is_valid(now)
            && token.issuer != token.user
            && !self.keeps_permits_of(&token.issuer)
            && !team.is_some_and(|team| self.is_still_owner(&token.issuer, team, now))
    }
}
