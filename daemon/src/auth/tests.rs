//! Table tests of authentication: accepted and denied logins, and their audit records.

use super::*;
use std::sync::atomic::{AtomicU64, Ordering};
use tiebeam_testkit::PATIENCE as LOGIN_LIMIT;
use zeroize::Zeroizing;

const CRYPT: &str = "$5$saltstring$9QqUIsp6bPD8uX5rHa8zB21q7JTr9i41vD3jA8fwv68";

/// A fixed set of users. Tests can change the credential revision, the time and the revoked tokens.
#[derive(Default)]
struct FakeUserStore {
    hash: String,
    revision: AtomicU64,
    now_us: AtomicU64,
    revoked: Mutex<Vec<String>>,
}

impl UserAccountLookup for FakeUserStore {
    fn account_by_name(&self, name: &str) -> Option<LoginAccount> {
        let account = |enabled, hash: Option<&str>, userid| LoginAccount {
            name: name.to_owned(),
            enabled,
            credential_revision: self.revision.load(Ordering::Relaxed),
            hash: hash.map(str::to_owned),
            userid,
            needs_code: false,
        };
        match name {
            "alice" => Some(account(true, Some(&self.hash), Some(1001))),
            "mallory" => Some(account(false, Some(&self.hash), Some(1002))),
            "newcomer" => Some(account(true, None, None)),
            "migrated" => Some(account(true, Some(CRYPT), None)),
            "root" => Some(account(false, None, Some(0))),
            _ => None,
        }
    }

    fn account_by_uid(&self, userid: u32) -> Option<LoginAccount> {
        ["alice", "mallory", "root"]
            .iter()
            .filter_map(|name| self.account_by_name(name))
            .find(|account| account.userid == Some(userid))
    }

    fn certificate_user(&self, certificate: &ClientCertificate) -> Option<String> {
        certificate.common_name.clone()
    }

    fn is_token_revoked(&self, id: &str) -> bool {
        self.revoked.lock().iter().any(|revoked| revoked == id)
    }

    fn api_token(&self, _: &str) -> Option<tiebeam_core::access::api_tokens::ApiToken> {
        None
    }

    fn feature_level(&self) -> u32 {
        tiebeam_core::feature_level::supported()
    }

    fn now(&self) -> Now {
        Now { clock_us: self.now_us.load(Ordering::Relaxed), wall: Time(0) }
    }

    fn immediate_audit_log_index(&self) -> Option<u64> {
        None
    }
}

async fn new_authenticator() -> (Arc<FakeUserStore>, Authenticator) {
    let passwords = PasswordService::new().expect("passwords");
    let hash = passwords.hash(Arc::new(Secret::new("s3cret".to_owned()))).await.expect("hash");
    let users = Arc::new(FakeUserStore { hash, ..FakeUserStore::default() });
    let keys = Arc::new(ClusterKeyRingHandle::generate().unwrap_or_else(|e| panic!("{e}")));
    let folder = tiebeamd_store::durable_file::scratch::ScratchFolder::new();
    let observations = Arc::new(AuditEventSpool::open(folder.path()));
    let mut auth =
        Authenticator::new(users.clone(), keys, observations).unwrap_or_else(|e| panic!("{e}"));
    auth.os_name = |uid| (uid < 2000).then(|| "alice".to_owned());
    (users, auth)
}

fn basic(user: &str, password: &str) -> RequestCredentials {
    RequestCredentials::Basic {
        user: user.to_owned(),
        password: Zeroizing::new(password.to_owned()),
    }
}

/// Attempts a login and returns the reason for its denial, if any. Retries on `Busy`, which can
/// occur on a loaded machine.
async fn login_denial(
    auth: &Authenticator,
    user: &str,
    password: &str,
    source: &str,
) -> Option<LoginDenied> {
    // `eventually_async` cannot be used here, because callers spawn this future and `AsyncFnMut`
    // does not guarantee a `Send` future.
    let begun = std::time::Instant::now();
    loop {
        let denied = auth.login(basic(user, password), source).await.err();
        if denied != Some(LoginDenied::Busy) {
            return denied;
        }
        assert!(begun.elapsed() < LOGIN_LIMIT, "a login is verified: not within {LOGIN_LIMIT:?}");
        tokio::task::yield_now().await;
    }
}

fn take_audit_records(auth: &Authenticator) -> Vec<(String, Option<String>, u64)> {
    auth.spool_aggregated_audit_records(true);
    let records = auth.observations.next_audit_record_batch();
    auth.observations.drop_replicated_audit_records(&records);
    records.into_iter().map(|(_, r)| (r.audit, r.user, r.count)).collect()
}

#[tokio::test]
async fn all_failed_logins_get_the_same_error_and_audit_record() {
    let (_, auth) = new_authenticator().await;
    let auth = Arc::new(auth);
    let table = [
        ("alice", "wrong"),
        ("nobody", "s3cret"),
        ("mallory", "s3cret"),
        ("newcomer", ""),
        ("newcomer", "s3cret"),
        ("Al:ice\0", "s3cret"),
        ("", ""),
    ];
    let calls: Vec<_> = (1..)
        .zip(table)
        .map(|(n, (user, password))| {
            let auth = Arc::clone(&auth);
            let source = format!("10.0.{n}.7:5{n}");
            tokio::spawn(async move { login_denial(&auth, user, password, &source).await })
        })
        .collect();
    for call in calls {
        assert_eq!(call.await.expect("a call"), Some(LoginDenied::Credentials));
    }
    let facts = take_audit_records(&auth);
    assert_eq!(facts.len(), table.len());
    assert!(facts.iter().all(|(audit, _, count)| audit == "login_failed" && *count == 1));
    assert!(facts.iter().all(|(_, user, _)| user.as_deref().is_none_or(is_user_name)));
}

#[tokio::test]
async fn every_password_in_a_burst_of_guesses_is_verified() {
    let (_, auth) = new_authenticator().await;
    let auth = Arc::new(auth);
    let calls: Vec<_> = (0..10)
        .map(|n| {
            let auth = Arc::clone(&auth);
            let guess = format!("guess {n}");
            tokio::spawn(async move { login_denial(&auth, "alice", &guess, "10.0.0.7:1").await })
        })
        .collect();
    for call in calls {
        assert_eq!(call.await.expect("a call"), Some(LoginDenied::Credentials));
    }
    let alice = Some("alice".to_owned());
    assert_eq!(take_audit_records(&auth), [("login_failed".to_owned(), alice, 10)]);
}

#[tokio::test]
async fn a_correct_password_is_cached_until_the_revision_changes() {
    let (users, auth) = new_authenticator().await;
    for _ in 0..3 {
        let login = auth.login(basic("alice", "s3cret"), "10.0.0.7:1").await.expect("alice");
        assert_eq!((login.caller.user.as_str(), &login.caller.via), ("alice", &AuthMethod::Basic));
        assert!(login.rehash.is_none() && login.caller.expires_us.is_none());
    }
    assert_eq!(take_audit_records(&auth), [("login".to_owned(), Some("alice".to_owned()), 1)]);
    users.revision.store(1, Ordering::Relaxed);
    let login = auth.login(basic("alice", "s3cret"), "10.0.0.7:1").await.expect("alice");
    assert_eq!(login.caller.credential_revision, 1);
    assert_eq!(take_audit_records(&auth).len(), 1, "verified again under the new revision");
}

#[tokio::test]
async fn a_changed_password_is_not_accepted_from_the_cache() {
    let (_, auth) = new_authenticator().await;
    let key = auth.cache.derive_cache_key("alice", "old password", 0);
    auth.cache.insert(key, auth.now_ms());
    assert!(auth.login(basic("alice", "old password"), "10.0.0.7:1").await.is_ok());
    let (users, auth) = self::new_authenticator().await;
    let key = auth.cache.derive_cache_key("alice", "old password", 0);
    auth.cache.insert(key, auth.now_ms());
    users.revision.store(1, Ordering::Relaxed);
    let denied = auth.login(basic("alice", "old password"), "10.0.0.7:1").await;
    assert_eq!(denied.err(), Some(LoginDenied::Credentials));
}

#[tokio::test]
async fn a_migrated_hash_is_accepted_and_rehashed() {
    let (_, auth) = new_authenticator().await;
    let login = auth.login(basic("migrated", "s3cret"), "10.0.0.7:1").await.expect("migrated");
    let rehash = login.rehash.expect("a hash of ours");
    assert_eq!(check_imported_hash(rehash.expose()), Ok(()));
    assert!(rehash.expose().starts_with("$argon2id$"));
    let again = auth.login(basic("migrated", "s3cret"), "10.0.0.7:1").await.expect("migrated");
    assert!(again.rehash.is_none(), "once is enough");
}

#[tokio::test]
async fn a_token_is_valid_until_expiry_revocation_or_a_credential_change() {
    let (users, auth) = new_authenticator().await;
    let login = auth.login(basic("alice", "s3cret"), "10.0.0.7:1").await.expect("alice");
    let (token, claims) = auth.issue_token(&login, Some(60)).expect("a token");
    let bearer = || RequestCredentials::Bearer(Zeroizing::new(token.expose().clone()));
    let by_token = auth.login(bearer(), "10.0.0.8:1").await.expect("alice");
    let by_this = AuthMethod::Bearer { token_id: claims.id.clone(), key: Some(1) };
    assert_eq!((by_token.caller.via, by_token.caller.expires_us), (by_this, Some(60_000_000)));
    assert_eq!(auth.decode_token_claims(&token).expect("ours"), claims);

    let denied = |result: Result<AuthenticatedLogin, LoginDenied>| {
        result.err() == Some(LoginDenied::Credentials)
    };
    users.revision.store(1, Ordering::Relaxed);
    assert!(denied(auth.login(bearer(), "10.0.0.8:1").await), "the user changed");
    users.revision.store(0, Ordering::Relaxed);
    users.now_us.store(60_000_000, Ordering::Relaxed);
    assert!(denied(auth.login(bearer(), "10.0.0.8:1").await), "it expired");
    users.now_us.store(0, Ordering::Relaxed);
    users.revoked.lock().push(claims.id);
    assert!(denied(auth.login(bearer(), "10.0.0.8:1").await), "it was ended");
    let foreign = RequestCredentials::Bearer(Zeroizing::new("tb1.1.x.y".to_owned()));
    assert!(denied(auth.login(foreign, "10.0.0.8:1").await));
    assert_eq!(take_audit_records(&auth).iter().filter(|fact| fact.0 == "login_failed").count(), 2);
}

#[tokio::test]
async fn a_certificate_authenticates_the_user_that_it_names() {
    let (_, auth) = new_authenticator().await;
    let certificate_for = |common_name: Option<&str>| {
        let common_name = common_name.map(str::to_owned);
        let subject = "CN=x".to_owned();
        let shown = ClientCertificate { subject, common_name, ..Default::default() };
        RequestCredentials::Certificate(Arc::new(shown))
    };
    for _ in 0..3 {
        let login = auth.login(certificate_for(Some("alice")), "10.0.0.7:1").await.expect("alice");
        assert_eq!(
            login.caller.via,
            AuthMethod::Certificate { subject: "CN=x".to_owned(), issuers: Vec::new() }
        );
    }
    for credentials in
        [certificate_for(Some("mallory")), certificate_for(Some("nobody")), certificate_for(None)]
    {
        let denied = auth.login(credentials, "10.0.0.7:1").await;
        assert_eq!(denied.err(), Some(LoginDenied::Credentials));
    }
    let logins = take_audit_records(&auth).into_iter().filter(|fact| fact.0 == "login").count();
    assert_eq!(logins, 1, "one login, not one per request");
}

#[tokio::test]
async fn a_socket_login_needs_the_same_name_in_the_os_and_the_cluster() {
    let (_, auth) = new_authenticator().await;
    let login = |uid| auth.login(RequestCredentials::Unix { uid, pid: 77 }, "unix:11:0:77");
    assert_eq!(login(0).await.expect("root").caller.user, "root");
    assert_eq!(login(1001).await.expect("alice").caller.user, "alice");
    // Denied: a disabled user, a uid with no cluster user, and a uid with no name on this machine.
    for uid in [1002, 1003, 2001] {
        assert_eq!(login(uid).await.err(), Some(LoginDenied::NoUser), "{uid}");
    }
    let (_, mut auth) = self::new_authenticator().await;
    auth.os_name = |_| Some("bob".to_owned());
    let denied =
        auth.login(RequestCredentials::Unix { uid: 1001, pid: 77 }, "unix:11:1001:77").await;
    assert_eq!(denied.err(), Some(LoginDenied::NoUser));
}

#[tokio::test]
async fn a_hung_directory_server_blocks_at_most_two_threads() {
    static ASKED: AtomicU64 = AtomicU64::new(0);
    let (_, mut auth) = new_authenticator().await;
    auth.os_name = |_| {
        ASKED.fetch_add(1, Ordering::Relaxed);
        std::thread::sleep(NAME_LOOKUP_TIMEOUT * 2);
        None
    };
    let call = || auth.login(RequestCredentials::Unix { uid: 1001, pid: 77 }, "unix:11:1001:77");
    let (one, two, three) = tokio::join!(call(), call(), call());
    for late in [one, two, three] {
        assert_eq!(late.err(), Some(LoginDenied::Busy));
    }
    assert_eq!(ASKED.load(Ordering::Relaxed), 2);
    let unknown =
        auth.login(RequestCredentials::Unix { uid: 2001, pid: 77 }, "unix:11:2001:77").await;
    assert_eq!(unknown.err(), Some(LoginDenied::NoUser), "nobody is asked for who is no user here");
}

#[tokio::test]
async fn os_name_resolves_real_uids() {
    assert_eq!(os_user_name(0).as_deref(), Some("root"));
    assert_eq!(os_user_name(4_000_000_001), None);
}
