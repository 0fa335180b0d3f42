//! Asks an LDAP directory who a person is, and whether their password is right.
//!
//! Every connection uses TLS, and no referral is followed. An `Err` is a fault of a server or of
//! the settings, never of the person.

use super::ldap_bind_pause::BindPause;
use crate::local::secret_wrapper::Secret;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use ldap3::{Ldap, LdapError, Scope, SearchEntry, ldap_escape};
use ldap3::{LdapResult, SearchOptions, SearchResult};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tiebeam_jobs::shared::sign_on::{DEEP_FILTER, LdapSettings, is_filter_too_deep};
use tokio_util::task::AbortOnDropHandle;

/// The time for a connection, and for each answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Active Directory runs 20 searches at once.
const SEARCHES_AT_ONCE: usize = 16;

// The result codes are those of RFC 4511, section 4.1.9.
const SIZE_LIMIT_EXCEEDED: u32 = 4;
const UNAVAILABLE_CRITICAL_EXTENSION: u32 = 12;
/// referral, noSuchObject and invalidDNSyntax.
const NO_SUCH_GROUP: [u32; 3] = [10, 32, 34];
/// Servers differ in how they refuse a wrong password, and an entry that is locked or has none.
const BIND_REFUSALS: [u32; 6] = [19, 32, 48, 49, 50, 53];
/// constraintViolation and invalidCredentials. Other refusals do not count towards a lock.
const ACCOUNT_REFUSALS: [u32; 2] = [19, 49];

/// Active Directory's matching rule for members of nested groups. Most other servers ignore the
/// term, but 389 Directory Server refuses it before version 2.4.
const IN_CHAIN: &str = "1.2.840.113556.1.4.1941";
const ANY_ENTRY: &str = "(objectClass=*)";
/// The bit of `userAccountControl` that marks a disabled account.
const ACCOUNT_DISABLED: i64 = 2;
/// `accountExpires` counts steps of 100 ns from the year 1601.
const UNIX_EPOCH_IN_FILETIME: i64 = 116_444_736_000_000_000;

pub struct Person {
    pub dn: String,
    pub subject: String,
    /// The DNs of the mapped groups that have this person, as the settings spell them.
    pub groups: Vec<String>,
    /// The DNs of the mapped groups that the directory does not show.
    pub missing_groups: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("no entry below `base` matches `user_attribute` and `filter`")]
    Unknown,
    #[error("several entries have this name")]
    Ambiguous,
    #[error("the account is disabled or has expired")]
    Disabled,
    #[error("the person is in none of the mapped groups")]
    NoGroup,
    #[error("the directory refuses the password: {0}")]
    WrongPassword(String),
}

pub type Found = Result<Person, Refusal>;

/// One server's answers to some searches for people.
pub struct Report {
    pub missing_groups: Vec<String>,
    pub people: Vec<Found>,
}

pub struct Directory {
    pub settings: LdapSettings,
    pub revision: u64,
    password: Secret<String>,
    tls: Arc<rustls::ClientConfig>,
    last_good: AtomicUsize,
    pub pause: BindPause,
    /// By URL, the time of the last good bind.
    binds: BTreeMap<String, tokio::sync::Mutex<Option<Instant>>>,
}

impl Directory {
    pub fn new(
        settings: LdapSettings,
        revision: u64,
        password: Secret<String>,
    ) -> Result<Directory, String> {
        let tls = super::ldap_tls::config(settings.authority.as_deref())?;
        let binds = settings.urls.iter().map(|url| (url.clone(), None.into())).collect();
        let (last_good, pause) = Default::default();
        Ok(Directory { settings, revision, password, tls, last_good, pause, binds })
    }

    /// The groups are read first, so that nobody can try the passwords of other people here.
    /// `password` must not be empty, because a server may take that for an anonymous bind.
    pub async fn log_in(&self, name: &str, password: &str) -> Result<Found, String> {
        let exchange = |url| async move {
            let mut connection = self.connect(url).await?;
            let found = connection.find_all(&[self.name_filter(name)]).await?.people.pop();
            let person = match found.unwrap_or(Err(Refusal::Unknown)) {
                Ok(person) if person.groups.is_empty() => return Ok(Err(Refusal::NoGroup)),
                Ok(person) => person,
                refused => return Ok(refused),
            };
            let bound = answer(connection.ldap.simple_bind(&person.dn, password)).await?;
            if BIND_REFUSALS.contains(&bound.rc) {
                let text = bound.text.replace(password, "…");
                return Ok(Err(Refusal::WrongPassword(describe(
                    LdapResult { text, ..bound }.into(),
                ))));
            }
            bound.success().map(|_| Ok(person)).map_err(describe)
        };
        self.on_any_server(exchange).await
    }

    /// Finds the person of each filter on one server. One failed search fails them all.
    pub async fn find_all(&self, filters: &[String]) -> Result<Report, String> {
        self.on_any_server(|url| async move { self.connect(url).await?.find_all(filters).await })
            .await
    }

    /// Binds even during a pause. Without a name, the search is for anybody.
    pub async fn test(&self, url: &str, name: Option<&str>) -> Result<Report, String> {
        let exchange = async {
            let mut connection = self.open(url).await?;
            connection.bind().await?;
            let base = &self.settings.base;
            if has_matched(connection.read(base.clone(), ANY_ENTRY).await?)? != Some(true) {
                return Err(format!("`bind_dn` sees no entry {base}: check `base`"));
            }
            let anybody = format!("({}=*)", self.settings.user_attribute);
            connection.find_all(&[name.map_or(anybody, |name| self.name_filter(name))]).await
        };
        catch_panic(exchange).await
    }

    pub fn name_filter(&self, name: &str) -> String {
        format!("({}={})", self.settings.user_attribute, ldap_escape(name))
    }

    fn mapped_groups(&self) -> BTreeSet<String> {
        self.settings.groups.0.values().flatten().cloned().collect()
    }

    async fn on_any_server<'a, T, F>(&'a self, ask: impl Fn(&'a str) -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, String>>,
    {
        self.pause.check(Instant::now())?;
        let urls = &self.settings.urls;
        let first = self.last_good.load(Relaxed);
        let mut errors = Vec::new();
        for at in (first..urls.len()).chain(0..first) {
            match catch_panic(ask(&urls[at])).await {
                Ok(answer) => {
                    self.last_good.store(at, Relaxed);
                    return Ok(answer);
                }
                Err(error) => errors.push(format!("{}: {error}", urls[at])),
            }
            if self.pause.check(Instant::now()).is_err() {
                // This server may be the only one that refuses, so the next goes first then.
                self.last_good.store((at + 1) % urls.len(), Relaxed);
                break;
            }
        }
        Err(errors.join("; "))
    }

    async fn open(&self, url: &str) -> Result<Connection<'_>, String> {
        let (ldap, driver) = answer(super::ldap_transport::connect(url, self.tls.clone())).await?;
        Ok(Connection { directory: self, ldap, takes_in_chain: true, _driver: driver })
    }

    /// Logins that come together wait for the first one's bind, so that only one can fail.
    async fn connect(&self, url: &str) -> Result<Connection<'_>, String> {
        let mut connection = self.open(url).await?;
        let arrived = Instant::now();
        let last_bind = answer(self.binds[url].lock().map(Ok)).await?;
        self.pause.check(Instant::now())?;
        let turn = Some(last_bind).filter(|it| it.is_none_or(|at| at < arrived));
        connection.bind().await?;
        self.pause.end();
        if let Some(mut last_bind) = turn {
            *last_bind = Some(Instant::now());
        }
        Ok(connection)
    }
}

struct Connection<'a> {
    directory: &'a Directory,
    ldap: Ldap,
    takes_in_chain: bool,
    _driver: AbortOnDropHandle<()>,
}

impl Connection<'_> {
    async fn bind(&mut self) -> Result<(), String> {
        let Directory { settings, password, pause, .. } = self.directory;
        let bound = answer(self.ldap.simple_bind(&settings.bind_dn, password.expose())).await?;
        let is_refused = ACCOUNT_REFUSALS.contains(&bound.rc);
        let Err(error) = bound.success() else { return Ok(()) };
        let why = format!("`bind_dn` or its password is refused: {}", describe(error));
        if is_refused {
            pause.begin(why.clone(), Instant::now());
        }
        Err(why)
    }

    async fn find_all(&mut self, filters: &[String]) -> Result<Report, String> {
        let (shown, _) = self.sort_groups(self.read_groups(ANY_ENTRY).await?)?;
        let mapped = self.directory.mapped_groups().into_iter();
        let missing_groups = Vec::from_iter(mapped.filter(|dn| !shown.contains(dn)));
        let mut people = Vec::new();
        for filter in filters {
            let mut found = self.find(filter).await?;
            // Some servers answer for a hidden group as for one that lacks the person.
            if let Ok(person) = &mut found {
                person.missing_groups.extend_from_slice(&missing_groups);
            }
            people.push(found);
        }
        Ok(Report { missing_groups, people })
    }

    async fn find(&mut self, term: &str) -> Result<Found, String> {
        let settings = &self.directory.settings;
        let name = settings.user_attribute.as_str();
        // An earlier release may have stored such a filter.
        if settings.filter.as_deref().is_some_and(is_filter_too_deep) {
            return Err(DEEP_FILTER.to_owned());
        }
        let filter = format!("(&{term}{})", settings.filter.as_deref().unwrap_or_default());
        let wanted = [
            name,
            "uid",
            "entryUUID",
            "objectGUID",
            "nsAccountLock",
            "userAccountControl",
            "accountExpires",
        ];
        let search = self.ldap.with_search_options(SearchOptions::new().sizelimit(2));
        let found = search.search(&settings.base, Scope::Subtree, &filter, wanted);
        let SearchResult(mut entries, result) = answer(found).await?;
        if entries.len() > 1 || result.rc == SIZE_LIMIT_EXCEEDED {
            return Ok(Err(Refusal::Ambiguous));
        }
        result.success().map_err(describe)?;
        let Some(entry) = entries.pop().map(SearchEntry::construct) else {
            return Ok(Err(Refusal::Unknown));
        };
        if is_disabled(&entry, crate::local::wall_clock::wall_now().0) {
            return Ok(Err(Refusal::Disabled));
        }
        let subject = subject(&entry).ok_or("`bind_dn` sees neither entryUUID nor objectGUID")?;
        let mut answers = self.read_groups(&self.member_filter(&entry)).await?;
        if answers.iter().any(|it| it.1.rc == UNAVAILABLE_CRITICAL_EXTENSION) {
            self.takes_in_chain = false;
            answers = self.read_groups(&self.member_filter(&entry)).await?;
        }
        let (groups, missing_groups) = self.sort_groups(answers)?;
        Ok(Ok(Person { dn: entry.dn, subject, groups, missing_groups }))
    }

    /// The server compares the DNs, because it alone knows their matching rules.
    fn member_filter(&self, person: &SearchEntry) -> String {
        let dn = ldap_escape(&person.dn);
        let mut terms = format!("(member={dn})(uniqueMember={dn})");
        if self.takes_in_chain {
            terms += &format!("(member:{IN_CHAIN}:={dn})");
        }
        // RFC 2307 has the `uid` in `memberUid`, whatever name people log in with.
        let names = [&self.directory.settings.user_attribute, "uid"].map(|it| values(person, it));
        for name in BTreeSet::from_iter(names.concat()) {
            terms += &format!("(memberUid={})", ldap_escape(String::from_utf8_lossy(name)));
        }
        format!("(|{terms})")
    }

    async fn read(&self, dn: String, filter: &str) -> Result<SearchResult, String> {
        // The attribute `1.1` asks for none.
        answer(self.ldap.clone().search(&dn, Scope::Base, filter, ["1.1"])).await
    }

    /// One answer for each mapped group.
    async fn read_groups(&self, filter: &str) -> Result<Vec<SearchResult>, String> {
        let groups = self.directory.mapped_groups().into_iter();
        let searches = Vec::from_iter(groups.map(|dn| self.read(dn, filter)));
        stream::iter(searches).buffered(SEARCHES_AT_ONCE).try_collect().await
    }

    /// Returns the mapped groups that have matched, and those that are not there.
    fn sort_groups(
        &self,
        answers: Vec<SearchResult>,
    ) -> Result<(Vec<String>, Vec<String>), String> {
        let mut matching = Vec::new();
        let mut missing = Vec::new();
        for (dn, found) in self.directory.mapped_groups().into_iter().zip(answers) {
            match has_matched(found)? {
                Some(true) => matching.push(dn),
                Some(false) => {}
                None => missing.push(dn),
            }
        }
        Ok((matching, missing))
    }
}

/// `None` if the entry is not there.
fn has_matched(found: SearchResult) -> Result<Option<bool>, String> {
    if NO_SUCH_GROUP.contains(&found.1.rc) {
        return Ok(None);
    }
    found.success().map(|(entries, _)| Some(!entries.is_empty())).map_err(describe)
}

/// The library files an attribute as text whenever its bytes are UTF-8, which a GUID's may be.
fn values<'a>(entry: &'a SearchEntry, name: &str) -> Vec<&'a [u8]> {
    let texts = entry.attrs.iter().filter(|(key, _)| key.eq_ignore_ascii_case(name));
    let bytes = entry.bin_attrs.iter().filter(|(key, _)| key.eq_ignore_ascii_case(name));
    let texts = texts.flat_map(|(_, all)| all).map(String::as_bytes);
    texts.chain(bytes.flat_map(|(_, all)| all).map(Vec::as_slice)).collect()
}

/// A subject is the term of a filter that finds its entry again.
fn subject(entry: &SearchEntry) -> Option<String> {
    if let Some(guid) = values(entry, "objectGUID").first() {
        let escaped = String::from_iter(guid.iter().map(|byte| format!("\\{byte:02x}")));
        return Some(format!("objectGUID={escaped}"));
    }
    let uuid = String::from_utf8_lossy(values(entry, "entryUUID").first()?);
    Some(format!("entryUUID={}", ldap_escape(uuid)))
}

/// Active Directory and 389 Directory Server still list such an account, with all its groups.
fn is_disabled(entry: &SearchEntry, now_us: i64) -> bool {
    let number = |name| str::from_utf8(values(entry, name).first()?).ok()?.parse::<i64>().ok();
    let has_passed = |end: i64| end > 0 && (end - UNIX_EPOCH_IN_FILETIME) / 10 <= now_us;
    number("userAccountControl").is_some_and(|flags| flags & ACCOUNT_DISABLED != 0)
        || number("accountExpires").is_some_and(has_passed)
        || values(entry, "nsAccountLock").iter().any(|it| it.eq_ignore_ascii_case(b"true"))
}

async fn answer<T>(request: impl Future<Output = Result<T, LdapError>>) -> Result<T, String> {
    let late = |_| format!("no answer within {} s", TIMEOUT.as_secs());
    tokio::time::timeout(TIMEOUT, request).await.map_err(late)?.map_err(describe)
}

/// The library panics on a malformed answer.
async fn catch_panic<T>(exchange: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    AssertUnwindSafe(exchange).catch_unwind().await.map_err(|_| "the answer is malformed")?
}

fn describe(error: LdapError) -> String {
    let text = match error {
        LdapError::LdapResult { result } => result.to_string(),
        LdapError::Io { source } => source.to_string(),
        LdapError::FilterParsing => "`filter` is not valid by RFC 4515".to_owned(),
        LdapError::OpSend { .. } | LdapError::ResultRecv { .. } | LdapError::EndOfStream => {
            "the connection has ended, or its answer is malformed".to_owned()
        }
        other => other.to_string(),
    };
    let text = String::from_iter(text.chars().filter(|c| !c.is_control()).take(300));
    match text {
        _ if text.contains("subjectAltName") => {
            text + ". Give the server a certificate with its name among the alternative names"
        }
        _ if text.contains("UnknownIssuer") => text + ". Give its CA certificate as `authority`",
        _ if text.contains("CaUsedAsEndEntity") => text + ". Give that certificate as `authority`",
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(name: &str, value: &str) -> SearchEntry {
        let attrs = [(name.to_owned(), vec![value.to_owned()])].into();
        SearchEntry { dn: String::new(), attrs, bin_attrs: Default::default() }
    }

    #[test]
    fn disabled_and_expired_accounts_are_recognised() {
        let in_2020_us = 1_577_836_800_000_000;
        for (name, value, expected) in [
            ("userAccountControl", "512", false),
            ("useraccountcontrol", "514", true),
            ("nsAccountLock", "TRUE", true),
            ("nsAccountLock", "false", false),
            ("accountExpires", "0", false),
            ("accountExpires", "9223372036854775807", false),
            ("accountExpires", "132223103990000000", true),
            ("accountExpires", "132223104010000000", false),
        ] {
            assert_eq!(is_disabled(&entry(name, value), in_2020_us), expected, "{name} {value}");
        }
    }

    #[test]
    fn a_guid_that_happens_to_be_text_is_still_escaped() {
        assert_eq!(subject(&entry("objectGUID", "a*\0")).unwrap(), r"objectGUID=\61\2a\00");
    }
}
