//! Looks the cluster's users up in the LDAP directory.

use super::sign_on::ldap_identity;
use crate::auth::ldap::{Directory, Found, Report};
use tiebeam_core::State;
use tiebeam_jobs::shared::sign_on::{ExternalUser, Identity, Source};

const TEST_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);

pub struct Lookup {
    pub missing_groups: Vec<String>,
    /// One for each user, with the reason for a job that writes it.
    pub identities: Vec<(Identity, String)>,
}

pub async fn look_up(
    state: &State,
    directory: &Directory,
    users: &[ExternalUser],
) -> Result<Lookup, String> {
    let filters = users.iter().map(|user| match user.is_released(state) {
        true => directory.name_filter(&user.name),
        false => format!("({})", user.subject),
    });
    let Report { missing_groups, people } = directory.find_all(&Vec::from_iter(filters)).await?;
    let identities =
        users.iter().zip(&people).map(|(user, it)| identity(state, directory, user, it));
    Ok(Lookup { missing_groups, identities: identities.collect() })
}

/// A warning that names the users whom a check would take rights from.
pub(super) async fn describe_losses(state: &State, directory: &Directory) -> Option<String> {
    let users = ExternalUser::present(state, Source::Ldap);
    users.first()?;
    let identities =
        match tokio::time::timeout(TEST_TIMEOUT, look_up(state, directory, &users)).await {
            Ok(Ok(lookup)) => lookup.identities,
            Ok(Err(why)) => return Some(format!("the present users were not looked up: {why}")),
            Err(_) => return Some("the present users were not looked up in time".to_owned()),
        };
    let losers =
        users.iter().zip(identities).filter(|(user, (it, _))| it.takes_rights_from(user, state));
    let names = Vec::from_iter(losers.map(|(user, _)| user.name.as_str())).join(", ");
    (!names.is_empty()).then(|| format!("these settings will disable or demote: {names:.2000}"))
}

fn identity(
    state: &State,
    directory: &Directory,
    user: &ExternalUser,
    found: &Found,
) -> (Identity, String) {
    match found {
        Ok(person) => {
            let identity = ldap_identity(state, directory, &user.name, person);
            let reason = match identity.suspended_groups(user, state).first() {
                Some(group) => {
                    format!("the LDAP directory does not show a group that gives {group}")
                }
                None => "the groups in the LDAP directory have changed".to_owned(),
            };
            (Identity { subject: user.subject.clone(), ..identity }, reason)
        }
        Err(refusal) => {
            let identity = Identity {
                source: Source::Ldap,
                subject: user.subject.clone(),
                username: user.name.clone(),
                groups: Vec::new(),
                revision: directory.revision,
                missing: Vec::new(),
                groups_claim: None,
            };
            (identity, format!("the person has left the LDAP directory: {refusal}"))
        }
    }
}
