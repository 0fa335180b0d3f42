//! Permits, which authorize specific jobs on specific devices or paths of the configuration.
//!
//! The master finds the permits that authorize a call before it proposes the call, and stores them
//! in the call's [`PermitsCoveringJob`]. The actions and devices of a permit never change, but a
//! permit can expire or run out of uses. The state machine therefore checks that one of those
//! permits is still valid when it applies the log entry, and counts one use of it. Two masters thus
//! cannot both spend a permit's last use.

use super::api_tokens::expires_soon;
use super::credential_expiry::Now;
use super::permit_index::IssuedPermits;
use crate::device_action_state::PermitsCoveringJob;
use crate::replicated_state::State;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use tiebeam_proto::time::Time;

/// The groups whose members issue permits and may run device actions without a permit.
pub const ISSUERS: &[&str] = &["root", "exaadm"];

/// A right to perform specific actions on specific devices.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    /// The permit's holder: a user name, or `group:` followed by a group name.
    pub to: String,
    /// The allowed jobs, each with an optional verb, such as `device_power/cycle`.
    pub may: Vec<String>,
    /// Selectors of devices.
    pub devices: Vec<String>,
    /// The configuration paths below `app` that the permit covers. A permit lists either paths or
    /// devices, never both.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
    /// The values that the parameters of a plug-in's job must have. From feature level 24 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub r#where: BTreeMap<String, Vec<String>>,
    /// Whether the group's members may cancel and confirm each other's jobs, and pause their
    /// schedules. A permit from below feature level 24 gives only sight.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub manages: bool,
    /// Whether the holder may read the secrets at those paths.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reveal: bool,
    /// Whether the calls that it covers need no approval. From feature level 22 on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub free: bool,
    /// The user who issued the permit.
    pub by: String,
    /// The permit's expiry in microseconds of cluster time, the monotonic clock that the raft log
    /// carries. While the permit is only proposed, this field holds its lifetime instead. The state
    /// machine converts the lifetime to an expiry when it stores the permit.
    pub expires_us: Option<u64>,
    /// The expiry time by the wall clock.
    pub until: Option<Time>,
    /// The number of remaining uses. An action on one device is one use.
    pub uses: Option<u64>,
    /// The size to which the holder may grow the values at `paths`, all together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_max: Option<u64>,
    /// `None` for a permit from below feature level 20.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<Time>,
}

/// The permits of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Permits {
    /// The number of the last issued permit. Numbers are never reused, because records refer to
    /// them.
    pub last: u64,
    pub issued: IssuedPermits,
}

impl Permits {
    pub(crate) fn never_had_any(&self) -> bool {
        self.last == 0
    }

    /// Stores a new permit.
    pub(crate) fn issue(&mut self, id: u64, permit: &Permit, clock_us: u64) -> Result<(), String> {
        if id <= self.last {
            return Err("another permit was issued at the same moment; call again".to_owned());
        }
        let expires_us = permit.expires_us.map(|lasts| clock_us.saturating_add(lasts));
        self.issued.insert(id, Permit { expires_us, ..permit.clone() });
        self.last = id;
        Ok(())
    }

    pub(crate) fn set_issuer(&mut self, id: u64, user: &str) {
        if let Some(permit) = self.issued.get(&id).cloned() {
            self.issued.insert(id, Permit { by: user.to_owned(), ..permit });
        }
    }

    /// Subtracts one from the remaining uses of the permit `id`, if its uses are limited.
    pub(crate) fn consume_use(&mut self, id: u64) {
        if let Some(permit @ Permit { uses: Some(left), .. }) = self.issued.get(&id) {
            let used = Permit { uses: Some(left.saturating_sub(1)), ..permit.clone() };
            self.issued.insert(id, used);
        }
    }
}

impl Permit {
    /// Whether the permit is neither expired nor used up.
    pub fn is_valid(&self, now: Now) -> bool {
        self.uses != Some(0)
            && self.expires_us.is_none_or(|end| now.is_before_expiry(end, self.until))
    }

    /// Whether `may` has exactly this entry.
    pub fn allows(&self, job: &str) -> bool {
        self.may.iter().any(|may| may == job)
    }

    /// Whether this is a permit for paths that gets the warning of an API token.
    pub fn expires_soon(&self, now: Time) -> bool {
        let until = self.until.filter(|_| !self.paths.is_empty());
        until.is_some_and(|until| expires_soon(self.created.unwrap_or_default(), until, now))
    }

    /// The configuration path of the user or group that holds the permit, as section and name.
    pub fn holder_config_path(&self) -> [&str; 2] {
        self.to.strip_prefix("group:").map_or(["users", &self.to], |group| ["groups", group])
    }
}

impl State {
    /// Whether a user may issue permits and run device actions without a permit.
    pub fn may_issue_permits(&self, user: &str) -> bool {
        self.is_user_enabled(user) && (user == "root" || self.is_in_any_group(user, ISSUERS))
    }

    /// What administrators have issued to themselves must end with their rights.
    pub fn depends_on_issuer(&self, permit: &Permit) -> bool {
        self.feature_level < crate::feature_level::TEAMS || permit.to == permit.by
    }

    /// Whether the permit does not work for now, because its issuer is suspended.
    pub fn is_permit_suspended(&self, permit: &Permit) -> bool {
        self.depends_on_issuer(permit) && self.is_issuer_suspended(&permit.by)
    }

    /// Whether the permit outlasts what has become of its issuer.
    pub fn keeps_permit(&self, permit: &Permit) -> bool {
        !self.depends_on_issuer(permit) || self.keeps_permits_of(&permit.by)
    }

    /// The valid permits of a user, in the order of their numbers.
    pub fn valid_user_permits<'a>(
        &'a self,
        user: &str,
        now: Now,
    ) -> impl Iterator<Item = (&'a u64, &'a Permit)> {
        let issued = &self.permits.issued;
        let mut numbers = Vec::from_iter(issued.numbers_of(user));
        for group in self.groups_of(user) {
            numbers.extend(issued.numbers_of(&format!("group:{group}")));
        }
        numbers.sort_unstable();
        numbers.dedup();
        let held = numbers.into_iter().map(|id| (id, &issued[id]));
        let team = self.service_team(user);
        held.filter(move |(_, one)| {
            one.is_valid(now)
                && !self.is_permit_suspended(one)
                && team.is_none_or(|team| self.team_contains(team, one, now))
        })
    }

    /// The permit that allows a call. Unlimited permits are preferred, to save the uses of limited
    /// ones.
    pub(crate) fn find_covering_permit(
        &self,
        user: &str,
        scope: &PermitsCoveringJob,
    ) -> Option<u64> {
        let covering = self.valid_user_permits(user, self.last_entry_time());
        let covering = covering.filter(|(id, _)| scope.permits.contains(id));
        scope.paid.or(covering.min_by_key(|(_, permit)| permit.uses.is_some()).map(|(id, _)| *id))
    }

    /// Removes permits that are expired or used up, or whose holder is gone. A later user with the
    /// same name must not inherit a permit.
    pub(crate) fn prune_permits(&mut self) {
        // Check expiry by cluster time only, so that a wall clock that is briefly ahead cannot
        // cause a valid permit to be deleted.
        let now = Now::from_cluster_time(self.clock_us);
        let mut kept = self.permits.issued.clone();
        kept.retain(|permit| {
            let has_holder = self.config.get_by_segments(&permit.holder_config_path()).is_some();
            permit.is_valid(now) && has_holder && self.keeps_permit(permit)
        });
        self.permits.issued = kept;
    }
}
