//! Who may do what with lock keys. For permits, the key `locks/a` is the path `app/locks/a`.

use super::{Cause, Leases, LockKey, Refusal, Session};
use crate::access::credential_expiry::Now;
use crate::config::keys::{extends, is_matched};
use crate::config::path::ConfigPath;
use crate::replicated_state::State;
use std::sync::Arc;
use tiebeam_proto::keys::{path_of_key, rule_of_prefix};
use tiebeam_proto::path::covers;

/// The entry of a permit's `may`.
pub const RIGHT: &str = "lock";
const KEY_BYTES_MAX: usize = 1024;

type Entry<'a> = (&'a Arc<str>, &'a Arc<LockKey>);

/// One user's rights to lock keys.
pub struct Access<'a> {
    pub(super) user: &'a str,
    prefixes: Vec<String>,
    is_administrator: bool,
    lockable: Vec<&'a str>,
    /// These include the lockable paths.
    readable: Vec<&'a str>,
}

impl State {
    pub fn lease_access<'a>(&'a self, user: &'a str, now: Now) -> Access<'a> {
        let (mut lockable, mut readable) = (Vec::new(), Vec::new());
        let permits = self.valid_user_permits(user, now).filter(|_| self.is_user_enabled(user));
        for (_, permit) in permits {
            let paths = permit.paths.iter().map(String::as_str);
            if permit.allows(RIGHT) {
                lockable.extend(paths.clone());
            }
            if permit.allows(RIGHT) || permit.reveal {
                readable.extend(paths);
            }
        }
        let (prefixes, is_administrator) = (self.lock_prefixes(), self.may_issue_permits(user));
        Access { user, prefixes, is_administrator, lockable, readable }
    }
}

fn denial(key: &str) -> Refusal {
    let path = path_of_key(key.strip_suffix("/.lock").unwrap_or(key));
    Cause::Forbidden.because(format!("you need a permit with `{RIGHT}` in `may` for {path}"))
}

impl Access<'_> {
    fn has(&self, paths: &[&str], key: &str) -> bool {
        self.is_administrator || {
            let path = path_of_key(key);
            paths.iter().any(|own| covers(own, &path))
        }
    }

    pub fn may_lock(&self, key: &str) -> bool {
        self.has(&self.lockable, key)
    }

    pub fn may_read(&self, key: &str) -> bool {
        self.has(&self.readable, key)
    }

    /// Its own user sees a session, and so does whoever may lock all of its keys.
    pub fn may_see(&self, session: &Session) -> bool {
        self.is_administrator
            || *session.user == *self.user
            || !session.keys.is_empty() && session.keys.iter().all(|key| self.may_lock(key))
    }

    pub(super) fn check_sessions(&self) -> Result<(), Refusal> {
        if self.is_administrator || !self.lockable.is_empty() {
            return Ok(());
        }
        Err(Cause::Forbidden.because(format!("a session needs a permit with `{RIGHT}` in `may`")))
    }

    fn check_name(&self, key: &str) -> Result<(), Refusal> {
        if key.len() > KEY_BYTES_MAX || key.contains(char::is_control) {
            let why = format!("a key has at most {KEY_BYTES_MAX} bytes, and no control character");
            return Err(Cause::Invalid.because(why));
        }
        if self.prefixes.iter().any(|prefix| key.starts_with(prefix)) {
            return Ok(());
        }
        let first = key.split('/').next().unwrap_or_default();
        Err(Cause::Invalid.because(format!(
            "{key} is below no lock prefix: add {first}/ to the general setting locks.prefixes"
        )))
    }

    /// # Errors
    /// The key is no lock key, or the user may not take and write it.
    pub fn check_lock(&self, key: &str) -> Result<(), Refusal> {
        self.check_name(key)?;
        if self.may_lock(key) { Ok(()) } else { Err(denial(key)) }
    }

    /// # Errors
    /// The key is no lock key, or the user may not read it.
    pub fn check_read(&self, key: &str) -> Result<(), Refusal> {
        self.check_name(key)?;
        if self.may_read(key) { Ok(()) } else { Err(denial(key)) }
    }

    /// The keys with this prefix that the user may read.
    ///
    /// # Errors
    /// The prefix matches none of the user's paths, by the same rules as for values.
    pub fn list<'l>(&self, leases: &'l Leases, prefix: &'l str) -> Result<Vec<Entry<'l>>, Refusal> {
        self.check_name(prefix)?;
        let path = ConfigPath::from_unchecked(&path_of_key(prefix));
        let is_near = |own: &&str| {
            let own = ConfigPath::from_unchecked(own);
            is_matched(&own, &path, rule_of_prefix(prefix))
                || extends(&path, &own) && leases.keys_below(prefix).next().is_none()
        };
        if !self.may_read(prefix) && !self.readable.iter().any(is_near) {
            return Err(denial(prefix));
        }
        Ok(leases.keys_below(prefix).filter(|(name, _)| self.may_read(name)).collect())
    }

    /// The user's session with this id.
    pub(super) fn own_session<'l>(
        &self,
        leases: &'l Leases,
        id: &str,
    ) -> Result<&'l Session, Refusal> {
        match leases.sessions.get(id) {
            None => Err(Cause::NoSession.because("it has ended")),
            Some(session) if *session.user == *self.user => Ok(session),
            Some(_) => Err(Cause::Forbidden.because("this session is another user's")),
        }
    }

    /// # Errors
    /// It has ended or is broken, it is another user's, or the right to one of its keys is gone.
    pub fn renewable<'l>(&self, leases: &'l Leases, id: &str) -> Result<&'l Session, Refusal> {
        let session = self.own_session(leases, id)?;
        session.check_unbroken()?;
        match session.keys.iter().find(|key| !self.may_lock(key)) {
            Some(key) => Err(denial(key)),
            None => Ok(session),
        }
    }
}
