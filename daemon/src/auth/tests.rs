//! Tables of logins: who is let in, who is not, and what is kept of it.

use super::*;
use std::sync::atomic::{AtomicU64, Ordering};
use tiebeam_testkit::PATIENCE as LOGIN_LIMIT;
use zeroize::Zeroizing;

const CRYPT: &str = "$5$saltstring$9QqUIsp6bPD8uX5rHa8zB21q7JTr9i41vD3jA8fwv68";

/// A few users, with one dial each for what tests change.
#[derive(Default)]
struct Village {
    hash: String,
    revision: AtomicU64,
    now_us: AtomicU64,
    revoked: Mutex<Vec<String>>,
}

impl Users for Village {
    fn account(&self, name: &str) -> Option<Account> {
        let account = |enabled, hash: Option<&str>, userid| Account {
            name: name.to_owned(),
            enabled,
            credential_revision: self.revision.load(Ordering::Relaxed),
            hash: hash.map(str::to_owned),
            userid,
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

    fn by_userid(&self, userid: u32) -> Option<Account> {
        ["alice", "mallory", "root"]
            .iter()
            .filter_map(|name| self.account(name))
            .find(|account| account.userid == Some(userid))
    }

    fn named_by(&self, certificate: &ClientCertificate) -> Option<String> {
        certificate.common_name.clone()
    }

    fn token_revoked(&self, id: &str) -> bool {
        lock(&self.revoked).iter().any(|revoked| revoked == id)
    }

    fn feature_level(&self) -> u32 {
        tiebeam_core::level::SUPPORTED
    }

    fn now(&self) -> Now {
        Now { clock_us: self.now_us.load(Ordering::Relaxed), wall: Time(0) }
    }

    fn applied(&self) -> Option<u64> {
        None
    }
}

async fn auth() -> (Arc<Village>, Authenticator) {
    let passwords = Passwords::new().expect("passwords");
    let hash = passwords.hash(Arc::new(Secret::new("s3cret".to_owned()))).await.expect("hash");
    let village = Arc::new(Village { hash, ..Village::default() });
    let keys = Arc::new(ClusterKeys::generate().unwrap_or_else(|e| panic!("{e}")));
    let folder = tiebeamd_store::durable::scratch::Folder::new();
    let observations = Arc::new(ObservationSpool::open(folder.path()));
    let mut auth =
        Authenticator::new(village.clone(), keys, observations).unwrap_or_else(|e| panic!("{e}"));
    auth.os_name = |uid| (uid < 2000).then(|| "alice".to_owned());
    (village, auth)
}

fn basic(user: &str, password: &str) -> Credentials {
    Credentials::Basic { user: user.to_owned(), password: Zeroizing::new(password.to_owned()) }
}

/// Why a login is refused, once it was verified: on a loaded machine it may find no room first.
async fn denied(auth: &Authenticator, user: &str, password: &str, source: &str) -> Option<Denied> {
    // Not `eventually_async`: callers spawn this, and `AsyncFnMut` promises no `Send` future.
    let begun = std::time::Instant::now();
    loop {
        let denied = auth.login(basic(user, password), source).await.err();
        if denied != Some(Denied::Busy) {
            return denied;
        }
        assert!(begun.elapsed() < LOGIN_LIMIT, "a login is verified: not within {LOGIN_LIMIT:?}");
        tokio::task::yield_now().await;
    }
}

fn facts(auth: &Authenticator) -> Vec<(String, Option<String>, u64)> {
    auth.collect_audit(true);
    let records = auth.observations.first_access();
    auth.observations.forget_access(&records);
    records.into_iter().map(|(_, r)| (r.audit, r.user, r.count)).collect()
}

#[tokio::test]
async fn whoever_fails_gets_the_same_answer_by_the_same_path() {
    let (_, auth) = auth().await;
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
            tokio::spawn(async move { denied(&auth, user, password, &source).await })
        })
        .collect();
    for call in calls {
        assert_eq!(call.await.expect("a call"), Some(Denied::Credentials));
    }
    let facts = facts(&auth);
    assert_eq!(facts.len(), table.len());
    assert!(facts.iter().all(|(audit, _, count)| audit == "login_failed" && *count == 1));
    assert!(facts.iter().all(|(_, user, _)| user.as_deref().is_none_or(is_user_name)));
}

#[tokio::test]
async fn a_burst_of_guesses_is_verified_guess_by_guess() {
    let (_, auth) = auth().await;
    let auth = Arc::new(auth);
    let calls: Vec<_> = (0..10)
        .map(|n| {
            let auth = Arc::clone(&auth);
            let guess = format!("guess {n}");
            tokio::spawn(async move { denied(&auth, "alice", &guess, "10.0.0.7:1").await })
        })
        .collect();
    for call in calls {
        assert_eq!(call.await.expect("a call"), Some(Denied::Credentials));
    }
    let alice = Some("alice".to_owned());
    assert_eq!(facts(&auth), [("login_failed".to_owned(), alice, 10)]);
}

#[tokio::test]
async fn a_right_password_is_hashed_once_and_forgotten_with_the_revision() {
    let (village, auth) = auth().await;
    for _ in 0..3 {
        let login = auth.login(basic("alice", "s3cret"), "10.0.0.7:1").await.expect("alice");
        assert_eq!((login.caller.user.as_str(), &login.caller.via), ("alice", &AuthMethod::Basic));
        assert!(login.rehash.is_none() && login.caller.expires_us.is_none());
    }
    assert_eq!(facts(&auth), [("login".to_owned(), Some("alice".to_owned()), 1)]);
    village.revision.store(1, Ordering::Relaxed);
    let login = auth.login(basic("alice", "s3cret"), "10.0.0.7:1").await.expect("alice");
    assert_eq!(login.caller.credential_revision, 1);
    assert_eq!(facts(&auth).len(), 1, "verified again under the new revision");
}

#[tokio::test]
async fn a_password_that_was_changed_is_not_taken_from_memory() {
    let (_, auth) = auth().await;
    let key = auth.cache.key("alice", "old password", 0);
    auth.cache.remember(key, auth.now_ms());
    assert!(auth.login(basic("alice", "old password"), "10.0.0.7:1").await.is_ok());
    let (village, auth) = self::auth().await;
    let key = auth.cache.key("alice", "old password", 0);
    auth.cache.remember(key, auth.now_ms());
    village.revision.store(1, Ordering::Relaxed);
    let denied = auth.login(basic("alice", "old password"), "10.0.0.7:1").await;
    assert_eq!(denied.err(), Some(Denied::Credentials));
}

#[tokio::test]
async fn a_migrated_hash_is_taken_and_to_be_replaced() {
    let (_, auth) = auth().await;
    let login = auth.login(basic("migrated", "s3cret"), "10.0.0.7:1").await.expect("migrated");
    let rehash = login.rehash.expect("a hash of ours");
    assert_eq!(check_ready_hash(rehash.expose()), Ok(()));
    assert!(rehash.expose().starts_with("$argon2id$"));
    let again = auth.login(basic("migrated", "s3cret"), "10.0.0.7:1").await.expect("migrated");
    assert!(again.rehash.is_none(), "once is enough");
}

#[tokio::test]
async fn a_token_lets_in_until_it_dies() {
    let (village, auth) = auth().await;
    let login = auth.login(basic("alice", "s3cret"), "10.0.0.7:1").await.expect("alice");
    let (token, claims) = auth.issue_token(&login, Some(60)).expect("a token");
    let bearer = || Credentials::Bearer(Zeroizing::new(token.expose().clone()));
    let by_token = auth.login(bearer(), "10.0.0.8:1").await.expect("alice");
    let by_this = AuthMethod::Bearer { token_id: claims.id.clone() };
    assert_eq!((by_token.caller.via, by_token.caller.expires_us), (by_this, Some(60_000_000)));
    assert_eq!(auth.read_token(&token).expect("ours"), claims);

    let denied = |result: Result<Login, Denied>| result.err() == Some(Denied::Credentials);
    village.revision.store(1, Ordering::Relaxed);
    assert!(denied(auth.login(bearer(), "10.0.0.8:1").await), "the user changed");
    village.revision.store(0, Ordering::Relaxed);
    village.now_us.store(60_000_000, Ordering::Relaxed);
    assert!(denied(auth.login(bearer(), "10.0.0.8:1").await), "it expired");
    village.now_us.store(0, Ordering::Relaxed);
    lock(&village.revoked).push(claims.id);
    assert!(denied(auth.login(bearer(), "10.0.0.8:1").await), "it was ended");
    let foreign = Credentials::Bearer(Zeroizing::new("tb1.1.x.y".to_owned()));
    assert!(denied(auth.login(foreign, "10.0.0.8:1").await));
    assert_eq!(facts(&auth).iter().filter(|fact| fact.0 == "login_failed").count(), 2);
}

#[tokio::test]
async fn certificates_let_in_the_user_whom_they_name() {
    let (_, auth) = auth().await;
    let of = |common_name: Option<&str>| {
        let common_name = common_name.map(str::to_owned);
        let subject = "CN=x".to_owned();
        let shown = ClientCertificate { subject, common_name, ..Default::default() };
        Credentials::Certificate(Arc::new(shown))
    };
    for _ in 0..3 {
        let login = auth.login(of(Some("alice")), "10.0.0.7:1").await.expect("alice");
        assert_eq!(login.caller.via, AuthMethod::Certificate { subject: "CN=x".to_owned() });
    }
    for credentials in [of(Some("mallory")), of(Some("nobody")), of(None)] {
        let denied = auth.login(credentials, "10.0.0.7:1").await;
        assert_eq!(denied.err(), Some(Denied::Credentials));
    }
    let logins = facts(&auth).into_iter().filter(|fact| fact.0 == "login").count();
    assert_eq!(logins, 1, "one login, not one per request");
}

#[tokio::test]
async fn the_socket_lets_in_whom_both_sides_know_by_one_name() {
    let (_, auth) = auth().await;
    let login = |uid| auth.login(Credentials::Unix { uid, pid: 77 }, "unix:11:0:77");
    assert_eq!(login(0).await.expect("root").caller.user, "root");
    assert_eq!(login(1001).await.expect("alice").caller.user, "alice");
    // Disabled; the same uid but another name; known to nobody; no name on this machine.
    for uid in [1002, 1003, 2001] {
        assert_eq!(login(uid).await.err(), Some(Denied::NoUser), "{uid}");
    }
    let (_, mut auth) = self::auth().await;
    auth.os_name = |_| Some("bob".to_owned());
    let denied = auth.login(Credentials::Unix { uid: 1001, pid: 77 }, "unix:11:1001:77").await;
    assert_eq!(denied.err(), Some(Denied::NoUser));
}

#[tokio::test]
async fn a_directory_server_that_hangs_takes_two_threads() {
    static ASKED: AtomicU64 = AtomicU64::new(0);
    let (_, mut auth) = auth().await;
    auth.os_name = |_| {
        ASKED.fetch_add(1, Ordering::Relaxed);
        std::thread::sleep(NAME_WAIT * 2);
        None
    };
    let call = || auth.login(Credentials::Unix { uid: 1001, pid: 77 }, "unix:11:1001:77");
    let (one, two, three) = tokio::join!(call(), call(), call());
    for late in [one, two, three] {
        assert_eq!(late.err(), Some(Denied::Busy));
    }
    assert_eq!(ASKED.load(Ordering::Relaxed), 2);
    let unknown = auth.login(Credentials::Unix { uid: 2001, pid: 77 }, "unix:11:2001:77").await;
    assert_eq!(unknown.err(), Some(Denied::NoUser), "nobody is asked for who is no user here");
}

#[tokio::test]
async fn the_socket_knows_real_users_of_the_machine() {
    assert_eq!(os_name(0).as_deref(), Some("root"));
    assert_eq!(os_name(4_000_000_001), None);
}
