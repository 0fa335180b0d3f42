//! The settings of LDAP and OpenID Connect, and the users who come from there.

use crate::schedules::schedule_config::all_schedules;
use crate::{JobError, Run};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use tiebeam_core::State;
use tiebeam_core::config::path::path;
use tiebeam_core::config::tree::TreeNode;
use tiebeam_core::config::validation::is_user_name;
use tiebeam_core::public_url::WebConsolePublicUrl;

pub const SECTION: &str = "sign_on";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    Ldap,
    Oidc,
}

impl Source {
    pub const ALL: [Source; 2] = [Source::Ldap, Source::Oidc];

    /// The subject of a user whom the next login of that name takes over. It has the issuer, so
    /// that a release does not hold for a later one. No subject of a source begins like it.
    pub fn released_subject(self, state: &State, name: &str) -> String {
        let settings = state.config.get_by_segments(&[SECTION, self.name()]);
        let origin = settings.and_then(|it| it.string_field("issuer")).unwrap_or(self.name());
        format!("released {origin} {name}")
    }

    pub fn name(self) -> &'static str {
        match self {
            Source::Ldap => "ldap",
            Source::Oidc => "oidc",
        }
    }

    /// The revision of this source's settings. It is `None` if the cluster has none.
    pub fn revision(self, state: &State) -> Option<u64> {
        state.config.get_by_segments(&[SECTION, self.name()]).map(|node| node.revision())
    }

    pub fn settings<T: DeserializeOwned>(self, state: &State) -> Option<T> {
        state.config.parse(&[SECTION, self.name()])
    }
}

/// Each group of the cluster, with the external groups whose members get it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct GroupMap(pub BTreeMap<String, Vec<String>>);

impl GroupMap {
    /// The cluster's groups for a member of these external groups. A revert may have removed a
    /// group that is mapped.
    pub fn groups_for(&self, state: &State, external: &[String]) -> Vec<String> {
        let exists = |group: &str| state.config.get_by_segments(&["groups", group]).is_some();
        let matching = self.0.iter().filter(|(_, all)| all.iter().any(|it| external.contains(it)));
        matching.map(|(group, _)| group.clone()).filter(|group| exists(group)).collect()
    }
}

/// Fails if the job removes a group that external groups are mapped to.
pub(crate) fn check_mapped_groups_stay(run: &Run) -> Result<(), JobError> {
    let [before, after] = [run.state().config.clone(), run.config()];
    for (name, _) in before.children(&["groups"]) {
        let is_mapped =
            |source: &&str| run.has_config_path(&path(&[SECTION, source, "groups", name]));
        if after.get_by_segments(&["groups", name]).is_none()
            && let Some(source) = Source::ALL.map(Source::name).into_iter().find(is_mapped)
        {
            return Err(JobError::Failed(format!(
                "the group {name} is in `groups` of user_{source}_set"
            )));
        }
    }
    Ok(())
}

/// The entry `sign_on/ldap`, without its secret `password`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LdapSettings {
    pub urls: Vec<String>,
    pub base: String,
    pub bind_dn: String,
    pub user_attribute: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
    pub groups: GroupMap,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
    pub recheck_s: u64,
}

/// The entry `sign_on/oidc`, without its secret `client_secret`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OidcSettings {
    pub issuer: String,
    pub client_id: String,
    pub scopes: Vec<String>,
    pub name_claim: String,
    pub groups_claim: String,
    pub groups: GroupMap,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
}

/// The addresses to which a provider may send a browser back, each with its node. The console's
/// public URL serves all nodes, and has none.
pub fn redirect_uris(state: &State) -> Vec<(Option<u32>, String)> {
    if let Some(public) = WebConsolePublicUrl::from_config(&state.config) {
        return vec![(None, format!("{}/console/", public.base))];
    }
    let of_node = |node: &u32| {
        let address = state.config.get(&State::node_path(*node))?.string_field("address")?;
        Some((Some(*node), format!("https://{address}/console/")))
    };
    state.members.keys().filter_map(of_node).collect()
}

/// What stopped when a user lost rights. State forgets an ended permit, so it is described here.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Stopped {
    pub schedules: Vec<String>,
    pub permits: Vec<String>,
    /// The id of each of `permits`. Releases before 0.3.0 wrote none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub permit_ids: Vec<u64>,
    /// The ids of deferred jobs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<String>,
}

impl Stopped {
    /// The id of each of `permits`. An older entry has it only at the start of the description.
    pub fn ids_of_permits(&self) -> Vec<u64> {
        if self.permit_ids.len() == self.permits.len() {
            return self.permit_ids.clone();
        }
        let id = |text: &String| text.split(' ').next()?.parse().ok();
        self.permits.iter().map(|text| id(text).unwrap_or(0)).collect()
    }
}

/// The fields of a user's entry that sign-on reads.
#[derive(Clone, Debug, Deserialize)]
pub struct ExternalUser {
    #[serde(skip)]
    pub name: String,
    pub source: Source,
    pub subject: String,
    /// An administrator has disabled the user.
    #[serde(default)]
    pub locked: bool,
    /// The source no longer admits the user.
    #[serde(default)]
    pub left: bool,
    #[serde(default)]
    pub stopped: Stopped,
    /// The groups that the user gets back when the directory shows a missing group again.
    #[serde(default)]
    pub suspended: Vec<String>,
    /// The claim in which the provider has last sent the person's groups.
    pub groups_claim: Option<String>,
}

impl ExternalUser {
    fn from_entry(name: &str, entry: &TreeNode) -> Option<ExternalUser> {
        entry.string_field("source")?;
        let user = entry.parse()?;
        Some(ExternalUser { name: name.to_owned(), ..user })
    }

    pub fn named(state: &State, name: &str) -> Option<ExternalUser> {
        ExternalUser::from_entry(name, state.config.get_by_segments(&["users", name])?)
    }

    /// The external users whose entry passes `is_wanted`, which spares parsing the others.
    pub fn all(state: &State, is_wanted: impl Fn(&TreeNode) -> bool) -> Vec<ExternalUser> {
        let wanted = state.config.children(&["users"]).filter(|(_, it)| is_wanted(it));
        wanted.filter_map(|(name, entry)| ExternalUser::from_entry(name, entry)).collect()
    }

    pub fn is_released(&self, state: &State) -> bool {
        self.subject == self.source.released_subject(state, &self.name)
    }

    /// The entry of somebody who has left keeps its last groups, which do not count.
    fn groups<'a>(&self, state: &'a State) -> Vec<&'a str> {
        state.groups_of(&self.name).filter(|_| !self.left).collect()
    }

    /// Whether an earlier login had `claim`, the present `groups_claim`. An older version has not
    /// noted the claim, but created a user only from a login that had it.
    pub fn has_had_claim(&self, state: &State, claim: &str) -> bool {
        let revision = |names: &[&str]| state.config.revision_at(&path(names));
        match &self.groups_claim {
            _ if self.is_released(state) => false,
            Some(own) => own == claim,
            None => {
                revision(&[SECTION, "oidc", "groups_claim"])
                    < revision(&["users", &self.name, "subject"])
            }
        }
    }

    /// The users of a source who have not left it for good.
    pub fn present(state: &State, source: Source) -> Vec<ExternalUser> {
        let mut users = ExternalUser::all(state, |_| true);
        users.retain(|user| user.source == source && (!user.left || !user.suspended.is_empty()));
        users
    }
}

/// What a directory or a provider says about a person.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Identity {
    pub source: Source,
    pub subject: String,
    /// The name for a new user. A person who was renamed keeps their user.
    pub username: String,
    /// The cluster's groups. Somebody who has left has none.
    pub groups: Vec<String>,
    /// The revision of the settings by which the person was looked up.
    pub revision: u64,
    /// The cluster's groups that are mapped to a group which the directory does not show.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// The claim that had the groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups_claim: Option<String>,
}

impl Identity {
    pub fn user(&self, state: &State) -> Option<ExternalUser> {
        let has_subject = |entry: &TreeNode| entry.string_field("subject") == Some(&self.subject);
        let released =
            ExternalUser::named(state, &self.username).filter(|it| it.is_released(state));
        let mut users = ExternalUser::all(state, has_subject).into_iter().chain(released);
        users.find(|user| user.source == self.source)
    }

    /// The user's present and suspended groups that the source does not confirm.
    fn unconfirmed_groups(&self, user: &ExternalUser, state: &State) -> Vec<String> {
        let had = user.groups(state).into_iter().map(str::to_owned).chain(user.suspended.clone());
        had.filter(|group| !self.groups.contains(group)).collect()
    }

    pub fn suspended_groups(&self, user: &ExternalUser, state: &State) -> Vec<String> {
        let unconfirmed = self.unconfirmed_groups(user, state);
        self.missing.iter().filter(|group| unconfirmed.contains(group)).cloned().collect()
    }

    /// Whether the user would lose a group, or a suspended one for good.
    pub fn takes_rights_from(&self, user: &ExternalUser, state: &State) -> bool {
        let stays_suspended =
            |group: &String| user.suspended.contains(group) && self.missing.contains(group);
        !self.unconfirmed_groups(user, state).iter().all(stays_suspended)
    }

    /// Whether `user_sync` would write the person's entry.
    pub fn differs(&self, state: &State) -> bool {
        match self.user(state) {
            None => self.refusal(state).is_none(),
            Some(user) => self.differs_from(&user, state),
        }
    }

    /// A caller that has the person's user spares the search through all users.
    pub fn differs_from(&self, user: &ExternalUser, state: &State) -> bool {
        let has_new_claim =
            self.groups_claim.as_ref().is_some_and(|it| !user.has_had_claim(state, it));
        user.groups(state) != self.groups
            || user.suspended != self.suspended_groups(user, state)
            || !self.groups.is_empty() && (user.subject != self.subject || has_new_claim)
    }

    /// Why the person may not log in, although the source has confirmed who they are.
    pub fn refusal(&self, state: &State) -> Option<String> {
        let name = &self.username;
        match self.user(state) {
            _ if self.groups.is_empty() => Some("you are in none of the mapped groups".to_owned()),
            Some(user) => user.locked.then(|| format!("an administrator has locked {}", user.name)),
            None if !is_user_name(name) => {
                Some("a user's name has up to 64 letters, digits, _, -, . and @".to_owned())
            }
            None => state.user_entry_revision(name).map(|_| {
                let release = match ExternalUser::named(state, name) {
                    Some(_) => {
                        format!(", or `release` of user_{}_set hands it over", self.source.name())
                    }
                    None => String::new(),
                };
                format!(
                    "the name {name} belongs to somebody else, until user_delete frees it{release}"
                )
            }),
        }
    }
}

/// The problem for those who may not see the names of [`stopped_work`].
pub const STOPPED_WORK: &str = "deferred jobs, schedules or permits have stopped, because a user \
    from LDAP or OIDC has lost rights. `tiebeam status` names them to an administrator";

/// One problem for each external user whose loss of rights still stops something.
pub fn stopped_work(state: &State) -> Vec<String> {
    let has_stopped =
        |entry: &TreeNode| entry.as_map().is_some_and(|it| it.get("stopped").is_some());
    let describe = |user: ExternalUser| {
        let mut schedules = all_schedules(state);
        schedules.retain(|(name, it)| {
            user.stopped.schedules.contains(name) && it.is_owned_by(state, &user.name) && !it.paused
        });
        let schedules = Vec::from_iter(schedules.into_iter().map(|(name, _)| name));
        let mut parts = Vec::new();
        if !schedules.is_empty() {
            let remedy = "Keep each by schedule_resume with `take_over: true`, or remove it";
            parts.push(format!("These schedules are declined: {}. {remedy}", schedules.join(", ")));
        }
        let permits = user.stopped.ids_of_permits().into_iter().zip(&user.stopped.permits);
        let (kept, ended): (Vec<_>, Vec<_>) =
            permits.partition(|(id, _)| state.permits.issued.contains_key(id));
        for (permits, fate, remedy) in [
            (kept, "still work", "Revoke those that you do not want"),
            (ended, "have ended", "Issue them again if needed"),
        ] {
            if !permits.is_empty() {
                let permits =
                    Vec::from_iter(permits.into_iter().map(|(_, it)| it.as_str())).join(", ");
                parts.push(format!(
                    "These permits {fate}: {permits}. {remedy}. user_modify or user_delete \
                     clears this"
                ));
            }
        }
        if !user.stopped.jobs.is_empty() {
            let remedy = "Call them again if needed. user_modify or user_delete clears this";
            let jobs = user.stopped.jobs.join(", ");
            parts.push(format!("These deferred jobs are declined: {jobs}. {remedy}"));
        }
        let change = match user.left {
            _ if !user.suspended.is_empty() => "suspended",
            true => "disabled",
            false => "changed the groups of",
        };
        let source = user.source.name().to_uppercase();
        (!parts.is_empty())
            .then(|| format!("{source} has {change} {}. {}", user.name, parts.join(". ")))
    };
    ExternalUser::all(state, has_stopped).into_iter().filter_map(describe).collect()
}

pub const DEEP_FILTER: &str = "`filter` nests more than 64 levels: set a flatter one";

/// The LDAP library parses and encodes a filter by recursion, so a deep one overflows the stack.
pub fn is_filter_too_deep(filter: &str) -> bool {
    let mut depth = 0;
    filter.bytes().any(|byte| {
        depth += i32::from(byte == b'(') - i32::from(byte == b')');
        depth > 64
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_permit_has_its_id_in_a_field_or_else_in_its_description() {
        for (stored, ids) in [
            (r#"{"schedules": [], "permits": ["for bob"], "permit_ids": [7]}"#, &[7][..]),
            (r#"{"schedules": [], "permits": ["7 for bob (config_get)", "12 for ann"]}"#, &[7, 12]),
        ] {
            assert_eq!(serde_json::from_str::<Stopped>(stored).unwrap().ids_of_permits(), ids);
        }
    }
}
