//! Gives the authenticator access to State's users and password hashes.

use crate::auth::{LoginAccount, UserAccountLookup};
use crate::cluster::ClusterHandle;
use crate::engine::login_validity::accepts_client_cert;
use crate::local::cert_parsing::is_user_name;
use crate::state::applied_state_publisher::AppliedStatePublisher;
use std::sync::Arc;
use tiebeam_core::access::credential_expiry::Now;
use tiebeam_core::{State, feature_level};
use tiebeamd_front::service_trait::ClientCertificate;

/// Looks up user accounts and tokens in this node's replicated state.
pub struct ReplicatedUserDirectory {
    applied: Arc<AppliedStatePublisher>,
    cluster: Arc<ClusterHandle>,
    cluster_id: String,
}

impl ReplicatedUserDirectory {
    pub fn new(
        applied: Arc<AppliedStatePublisher>,
        cluster: Arc<ClusterHandle>,
        cluster_id: String,
    ) -> ReplicatedUserDirectory {
        ReplicatedUserDirectory { applied, cluster, cluster_id }
    }
}

/// The user that a certificate identifies, by its `tiebeam://` URI or else by its common name.
fn certificate_user(certificate: &ClientCertificate, cluster_id: &str) -> Option<String> {
    let prefix = format!("tiebeam://{cluster_id}/user/");
    let ours: Vec<&String> =
        certificate.uris.iter().filter(|uri| uri.starts_with("tiebeam://")).collect();
    match ours.as_slice() {
        [] => certificate.common_name.clone(),
        [uri] => uri.strip_prefix(&prefix).filter(|user| is_user_name(user)).map(str::to_owned),
        _ => None,
    }
}

/// Only its source can say who a user from LDAP or OIDC is, and a service user has only API tokens.
fn has_own_logins(state: &State, name: &str) -> bool {
    state.config.get_by_segments(&["users", name, "source"]).is_some()
        || state.service_team(name).is_some()
}

fn load_account(state: &State, name: &str) -> Option<LoginAccount> {
    // Accept only real user names. A bucket's write password belongs to an internal pseudo-user,
    // for which `user_entry_revision` also returns a value. That pseudo-user must not be able to
    // log in by certificate or token.
    let credential_revision = state.user_entry_revision(name).filter(|_| is_user_name(name))?;
    let id = state.config.get_by_segments(&["users", name, "id"]).map(|id| id.to_redacted_value());
    let credential = state.credentials.get(name);
    Some(LoginAccount {
        name: name.to_owned(),
        enabled: state.is_user_enabled(name),
        credential_revision,
        hash: credential.and_then(|credential| credential.hash.clone()),
        needs_code: state.needs_code(name),
        userid: id.and_then(|id| id.as_u64()).and_then(|id| u32::try_from(id).ok()),
    })
}

fn local_account_by_uid(state: &State, userid: u32) -> Option<LoginAccount> {
    let local = state.config.children(&["users"]).filter(|(name, _)| !has_own_logins(state, name));
    let mut accounts = local.filter_map(|(name, _)| load_account(state, name));
    accounts.find(|account| account.userid == Some(userid))
}

impl UserAccountLookup for ReplicatedUserDirectory {
    fn account_by_name(&self, name: &str) -> Option<LoginAccount> {
        load_account(&self.applied.state(), name)
    }

    fn account_by_uid(&self, userid: u32) -> Option<LoginAccount> {
        local_account_by_uid(&self.applied.state(), userid)
    }

    fn certificate_user(&self, certificate: &ClientCertificate) -> Option<String> {
        // Check `ssl.cert_verify` again, because client certificates may have been disabled since
        // the connection was opened.
        let state = self.applied.state();
        let user = certificate_user(certificate, &self.cluster_id)?;
        (accepts_client_cert(&state, &certificate.issuers) && !has_own_logins(&state, &user))
            .then_some(user)
    }

    fn is_token_revoked(&self, id: &str) -> bool {
        crate::auth::bearer_token::is_revoked(&self.applied.state(), id)
    }

    fn ended_token(&self, id: &str) -> Option<tiebeam_core::access::api_tokens::ApiToken> {
        let state = self.applied.state();
        state.ended_tokens.iter().find(|(own, _)| **own == *id).map(|(_, token)| token.clone())
    }

    fn api_token(&self, id: &str) -> Option<tiebeam_core::access::api_tokens::ApiToken> {
        self.applied.state().api_tokens.get(id).cloned()
    }

    fn now(&self) -> Now {
        self.cluster.now_for_expiry()
    }

    fn feature_level(&self) -> u32 {
        self.applied.state().feature_level
    }

    fn immediate_audit_log_index(&self) -> Option<u64> {
        let state = self.applied.state();
        (state.feature_level >= feature_level::RECORDED).then_some(state.applied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::config::path::path;

    #[test]
    fn an_external_user_has_no_login_on_the_socket() {
        let mut state = tiebeam_core::fixture::single_node_state();
        let id = load_account(&state, "admin").unwrap().userid.unwrap();
        assert!(local_account_by_uid(&state, id).is_some());
        let source = path(&["users", "admin", "source"]);
        state.config = state.config.set(&source, &"ldap".into(), 2).unwrap();
        assert!(local_account_by_uid(&state, id).is_none());
    }

    #[test]
    fn a_certificate_names_one_user_of_this_cluster_or_nobody() {
        let named = |uris: &[&str]| {
            let uris = uris.iter().map(|uri| (*uri).to_owned()).collect();
            let common_name = Some("alice".to_owned());
            let certificate = ClientCertificate { common_name, uris, ..Default::default() };
            certificate_user(&certificate, "c1")
        };
        assert_eq!(named(&["https://example.org/"]).as_deref(), Some("alice"));
        assert_eq!(named(&["tiebeam://c1/user/bob"]).as_deref(), Some("bob"));
        for nobody in ["tiebeam://c1/node/11/1", "tiebeam://c2/user/bob", "tiebeam://c1/user/a b"] {
            assert_eq!(named(&[nobody]), None, "{nobody}");
        }
        assert_eq!(named(&["tiebeam://c1/user/bob", "tiebeam://c1/user/eve"]), None);
    }
}
