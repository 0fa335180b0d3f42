//! Asks an LDAP directory who a person is, and whether their password is right.
//!
//! Every connection uses TLS, and no referral is followed. An `Err` is a fault of a server or of
//! the settings, never of the person.

use crate::local::secret_wrapper::Secret;
use futures_util::FutureExt;
use ldap3::{Ldap, LdapError, Scope, SearchEntry, ldap_escape};
use ldap3::{SearchOptions, SearchResult};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tiebeam_jobs::shared::sign_on::{DEEP_FILTER, LdapSettings, is_filter_too_deep};
use tokio_util::task::AbortOnDropHandle;

const TIMEOUT: Duration = Duration::from_secs(5);

// The result codes are those of RFC 4511, section 4.1.9.
const SIZE_LIMIT_EXCEEDED: u32 = 4;
/// referral, noSuchObject and invalidDNSyntax.
const NO_SUCH_GROUP: [u32; 3] = [10, 32, 34];
/// Servers differ in how they refuse a wrong password, and an entry that is locked or has none.
const BIND_REFUSALS: [u32; 6] = [19, 32, 48, 49, 50, 53];

/// Active Directory's matching rule for members of nested groups. Other servers ignore the term.
const IN_CHAIN: &str = "1.2.840.113556.1.4.1941";
/// The bit of `userAccountControl` that marks a disabled account.
const ACCOUNT_DISABLED: i64 = 2;
/// `accountExpires` counts steps of 100 ns from the year 1601.
const UNIX_EPOCH_IN_FILETIME: i64 = 116_444_736_000_000_000;

pub struct Person {
    pub dn: String,
    pub subject: String,
    /// The DNs of the mapped groups that have this person, as the settings spell them.
    pub groups: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("no entry below `base` matches `user_attribute` and `filter`")]
    Unknown,
    #[error("several entries have this name")]
    Ambiguous,
    #[error("the account is disabled or has expired")]
    Disabled,
    #[error("the person is in none of the mapped groups")]
    NoGroup,
    #[error("the directory refuses the password")]
    WrongPassword,
}

pub type Found = Result<Person, Refusal>;

/// One server's answer to a test.
pub struct Report {
    pub missing_groups: Vec<String>,
    pub person: Option<Found>,
}

pub struct Directory {
    pub settings: LdapSettings,
    pub revision: u64,
    password: Secret<String>,
    tls: Arc<rustls::ClientConfig>,
    last_good: AtomicUsize,
}

impl Directory {
    pub fn new(
        settings: LdapSettings,
        revision: u64,
        password: Secret<String>,
    ) -> Result<Directory, String> {
        let tls = tls_config(settings.authority.as_deref())?;
        Ok(Directory { settings, revision, password, tls, last_good: AtomicUsize::new(0) })
    }

    /// The groups are read first, so that nobody can try the passwords of other people here.
    /// `password` must not be empty, because a server may take that for an anonymous bind.
    pub async fn log_in(&self, name: &str, password: &str) -> Result<Found, String> {
        let exchange = |url| async move {
            let mut connection = self.connect(url).await?;
            let person = match connection.find(&self.name_filter(name)).await? {
                Ok(person) if person.groups.is_empty() => return Ok(Err(Refusal::NoGroup)),
                Ok(person) => person,
                refused => return Ok(refused),
            };
            let bound =
                connection.ldap.simple_bind(&person.dn, password).await.map_err(describe)?;
            if BIND_REFUSALS.contains(&bound.rc) {
                return Ok(Err(Refusal::WrongPassword));
            }
            bound.success().map(|_| Ok(person)).map_err(describe)
        };
        self.on_any_server(|url| guarded(exchange(url))).await
    }

    /// Looks each subject up on one server. One failed search fails them all.
    pub async fn find_all(&self, subjects: &[&str]) -> Result<Vec<Found>, String> {
        let exchange = |url| async move {
            let mut connection = guarded(self.connect(url)).await?;
            let mut people = Vec::new();
            for subject in subjects {
                people.push(guarded(connection.find(&format!("({subject})"))).await?);
            }
            Ok(people)
        };
        self.on_any_server(exchange).await
    }

    pub async fn test(&self, url: &str, name: Option<&str>) -> Result<Report, String> {
        let exchange = async {
            let mut connection = self.connect(url).await?;
            let base = &self.settings.base;
            if !connection.matches(base, "(objectClass=*)").await? {
                return Err(format!("`bind_dn` sees no entry {base}: check `base`"));
            }
            let existing = connection.groups_matching("(objectClass=*)").await?;
            let missing = self.mapped_groups().into_iter().filter(|dn| !existing.contains(dn));
            let person = match name {
                Some(name) => Some(connection.find(&self.name_filter(name)).await?),
                None => None,
            };
            Ok(Report { missing_groups: missing.collect(), person })
        };
        guarded(exchange).await
    }

    fn name_filter(&self, name: &str) -> String {
        format!("({}={})", self.settings.user_attribute, ldap_escape(name))
    }

    fn mapped_groups(&self) -> BTreeSet<String> {
        self.settings.groups.0.values().flatten().cloned().collect()
    }

    async fn on_any_server<'a, T, F>(&'a self, ask: impl Fn(&'a str) -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, String>>,
    {
        let urls = &self.settings.urls;
        let first = self.last_good.load(Relaxed);
        let mut errors = Vec::new();
        for at in (first..urls.len()).chain(0..first) {
            match ask(&urls[at]).await {
                Ok(answer) => {
                    self.last_good.store(at, Relaxed);
                    return Ok(answer);
                }
                Err(error) => errors.push(format!("{}: {error}", urls[at])),
            }
        }
        Err(errors.join("; "))
    }

    async fn connect(&self, url: &str) -> Result<Connection<'_>, String> {
        let (mut ldap, driver) =
            super::ldap_transport::connect(url, self.tls.clone()).await.map_err(describe)?;
        let bound = ldap.simple_bind(&self.settings.bind_dn, self.password.expose()).await;
        let bound = bound.map_err(describe)?.success();
        bound.map_err(|error| {
            format!("`bind_dn` or its password is refused: {}", describe(error))
        })?;
        Ok(Connection { directory: self, ldap, _driver: driver })
    }
}

/// A connection that is bound as `bind_dn`.
struct Connection<'a> {
    directory: &'a Directory,
    ldap: Ldap,
    _driver: AbortOnDropHandle<()>,
}

impl Connection<'_> {
    async fn find(&mut self, term: &str) -> Result<Found, String> {
        let settings = &self.directory.settings;
        let name = settings.user_attribute.as_str();
        // An earlier release may have stored such a filter.
        if settings.filter.as_deref().is_some_and(is_filter_too_deep) {
            return Err(DEEP_FILTER.to_owned());
        }
        let filter = format!("(&{term}{})", settings.filter.as_deref().unwrap_or_default());
        let wanted = [name, "entryUUID", "objectGUID", "userAccountControl", "accountExpires"];
        let search = self.ldap.with_search_options(SearchOptions::new().sizelimit(2));
        let found = search.search(&settings.base, Scope::Subtree, &filter, wanted).await;
        let SearchResult(mut entries, result) = found.map_err(describe)?;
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
        let dn = ldap_escape(&entry.dn);
        let mut filter = format!("(|(member={dn})(uniqueMember={dn})(member:{IN_CHAIN}:={dn})");
        for name in values(&entry, name) {
            filter += &format!("(memberUid={})", ldap_escape(String::from_utf8_lossy(name)));
        }
        let groups = self.groups_matching(&(filter + ")")).await?;
        Ok(Ok(Person { dn: entry.dn, subject, groups }))
    }

    /// The server compares the DNs, because it alone knows their matching rules.
    async fn groups_matching(&mut self, filter: &str) -> Result<Vec<String>, String> {
        let mut groups = Vec::new();
        for dn in self.directory.mapped_groups() {
            if self.matches(&dn, filter).await? {
                groups.push(dn);
            }
        }
        Ok(groups)
    }

    async fn matches(&mut self, dn: &str, filter: &str) -> Result<bool, String> {
        // The attribute `1.1` asks for none.
        let found = self.ldap.search(dn, Scope::Base, filter, ["1.1"]).await.map_err(describe)?;
        if NO_SUCH_GROUP.contains(&found.1.rc) {
            return Ok(false);
        }
        found.success().map(|(entries, _)| !entries.is_empty()).map_err(describe)
    }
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

/// Active Directory still lists such an account, with all its groups.
fn is_disabled(entry: &SearchEntry, now_us: i64) -> bool {
    let number = |name| str::from_utf8(values(entry, name).first()?).ok()?.parse::<i64>().ok();
    let has_passed = |end: i64| end > 0 && (end - UNIX_EPOCH_IN_FILETIME) / 10 <= now_us;
    number("userAccountControl").is_some_and(|flags| flags & ACCOUNT_DISABLED != 0)
        || number("accountExpires").is_some_and(has_passed)
}

/// Ends an exchange in time. The library also panics on a malformed answer.
async fn guarded<T>(exchange: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    match tokio::time::timeout(TIMEOUT, AssertUnwindSafe(exchange).catch_unwind()).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err("the answer is malformed".to_owned()),
        Err(_) => Err(format!("no answer within {} s", TIMEOUT.as_secs())),
    }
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
        _ => text,
    }
}

fn tls_config(authority: Option<&str>) -> Result<Arc<rustls::ClientConfig>, String> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(
        match authority.map(|it| tiebeam_proto::pem::text(it.as_bytes())) {
            Some(pem) => CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect(),
            None => rustls_native_certs::load_native_certs().certs,
        },
    );
    if roots.is_empty() && authority.is_some() {
        return Err("`authority` has no certificate that can be read".to_owned());
    }
    let provider = Arc::new(crate::local::cert_parsing::crypto_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().map_err(|it| it.to_string())?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()))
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
