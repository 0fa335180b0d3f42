//! The beginning and the end of a session, and the locks of Tiebeam's own clients.

use super::{Access, Cause, Delay, Draft, Expiry, Leases, LockKey, Refusal, Session, Shown};
use crate::replicated_state::State;
use std::sync::Arc;
use tiebeam_proto::limits::{LOCK_TTL_S, SESSIONS_MAX};
use tiebeam_proto::locks::name_of;

/// The flags by which Consul's Go client knows a lock.
const LOCK_FLAGS: u64 = 0x2ddc_cbc0_58a5_0c18;

impl Session {
    pub(super) fn check_unbroken(&self) -> Result<(), Refusal> {
        self.broken.as_ref().map_or(Ok(()), |_| Err(Cause::NoSession.because("it was broken")))
    }
}

impl Leases {
    pub(super) fn edit_session(&mut self, id: &str, edit: impl FnOnce(&mut Session)) {
        if let Some(session) = self.sessions.get_mut(id) {
            edit(Arc::make_mut(session));
        }
    }

    /// The session's locks pass on when its time ends, because its holder may still be at work.
    pub(crate) fn break_session(&mut self, id: &str, by: &str) {
        if self.sessions.get(id).is_some_and(|it| it.broken.is_none()) {
            self.edit_session(id, |session| session.broken = Some(format!("broken by {by}")));
            self.counter = self.index() + 1;
        }
    }

    /// A later user of the same name must not inherit them.
    pub(crate) fn break_sessions_of(&mut self, user: &str) {
        for (id, _) in self.sessions.clone().iter().filter(|(_, it)| *it.user == *user) {
            self.break_session(id, "the deletion of its user");
        }
    }

    /// How many more native sessions may take this key now.
    ///
    /// # Errors
    /// None may, or the key is used in another way.
    pub fn free_slots(&self, name: &str, slots: u32) -> Result<usize, Refusal> {
        let (key, shown) = (self.keys.get(name), name_of(name));
        let held = key.map_or(0, |it| it.holders.len());
        match key {
            Some(key) if key.flags != LOCK_FLAGS => Err(Cause::Invalid.because(format!(
                "{name} is in use as a semaphore or value of Consul's API: choose another name"
            ))),
            Some(key) if held > 0 && key.slots.max(1) != slots => Err(Cause::Invalid.because(
                format!("{shown} is held by up to {} at once: ask for as many", key.slots.max(1)),
            )),
            _ if held >= slots as usize => Err(Cause::Unmet.because(self.describe_holders(name))),
            _ => self.check_undelayed(name).map(|()| slots as usize - held),
        }
    }
}

impl Draft {
    pub(super) fn create(
        &mut self,
        access: &Access<'_>,
        id: &str,
        session: Session,
    ) -> Result<(), Refusal> {
        access.check_sessions()?;
        if self.leases.sessions.contains_key(id) {
            return Err(Cause::Invalid.because("a session has this id already"));
        }
        for (who, usage, limit) in [
            ("you have", self.usage_of(access.user), SESSIONS_MAX.0),
            ("the cluster has", self.leases.total, SESSIONS_MAX.1),
        ] {
            if usage.sessions >= limit {
                return Err(Cause::Full.because(format!("{who} {limit} sessions: end some")));
            }
        }
        self.count(&session.user, |usage| usage.sessions += 1);
        self.leases.sessions.insert(id.into(), Arc::new(Session { index: self.index, ..session }));
        Ok(())
    }

    fn end(&mut self, id: &str, why: &str) {
        let Some(session) = self.leases.sessions.get(id).cloned() else { return };
        for name in &session.keys {
            let mut key = self.key(name).unwrap_or_default();
            self.remove_holder(name, &mut key, id, why);
            let is_unheld = key.holders.is_empty();
            key.slots = if is_unheld { 0 } else { key.slots };
            let goes = session.terms.deletes || session.is_native && is_unheld && key.bytes == 0;
            self.put(name, (!goes).then_some(key));
            if session.terms.delay_ms > 0 {
                let (ms, user) = (session.terms.delay_ms, session.user.clone());
                self.put_delay(name, Some(Delay { index: self.index, ms, user }));
            }
        }
        self.leases.sessions.remove(id);
        self.count(&session.user, |usage| usage.sessions -= 1);
    }

    pub(super) fn destroy(&mut self, access: &Access<'_>, id: &str) -> Result<(), Refusal> {
        access.check_sessions()?;
        match self.leases.sessions.get(id) {
            None => {}
            Some(session) if !access.may_see(session) => {
                let why = "this session is another user's, and you may not lock its keys";
                return Err(Cause::Forbidden.because(why));
            }
            Some(session) if session.is_native => self.leases.break_session(id, access.user),
            Some(_) => self.end(id, &format!("destroyed by {}", access.user)),
        }
        Ok(())
    }

    pub(super) fn acquire(
        &mut self,
        access: &Access<'_>,
        (id, session): (&str, Session),
        name: &str,
        slots: u32,
    ) -> Result<Shown, Refusal> {
        access.check_lock(name)?;
        let is_repeated = |it: &Arc<Session>| it.is_native && it.keys.contains(name);
        if self.leases.sessions.get(id).is_some_and(is_repeated) {
            return access.renewable(&self.leases, id).map(|_| self.shown(name, false));
        }
        self.leases.free_slots(name, slots)?;
        let new = LockKey { flags: LOCK_FLAGS, user: session.user.clone(), ..LockKey::default() };
        let mut key = LockKey { slots, ..self.key(name).unwrap_or(new) };
        self.create(access, id, Session { is_native: true, ..session })?;
        self.add_holder(name, &mut key, id);
        self.put_if_room(name, key)?;
        Ok(self.shown(name, false))
    }

    /// It needs no permit, so a holder that has lost its right frees the lock at once too.
    pub(super) fn release(&mut self, access: &Access<'_>, id: &str) -> Result<(), Refusal> {
        let Some(session) = self.leases.sessions.get(id).cloned() else { return Ok(()) };
        if *session.user != *access.user || !session.is_native {
            return Err(Cause::Forbidden.because("only its holder releases a lock"));
        }
        self.end(id, session.broken.as_deref().unwrap_or("released"));
        Ok(())
    }

    pub(super) fn expire(&mut self, expiry: &Expiry) {
        self.leases.counter = self.index;
        for (name, index) in &expiry.delays {
            if self.leases.delays.get(name).is_some_and(|it| it.index == *index) {
                self.put_delay(name, None);
            }
        }
        self.leases.pause.take_if(|_| expiry.ends_pause);
        for (id, index) in &expiry.sessions {
            if let Some(session) = self.leases.sessions.get(id).filter(|it| it.index == *index) {
                let why = session.broken.clone();
                self.end(id, why.as_deref().unwrap_or("expired"));
            }
        }
    }
}

impl State {
    /// Holders that this State does not know may be at work, for at most the longest native TTL.
    pub(crate) fn leases_after_recovery(&self, drops_keys: bool) -> Draft {
        let mut draft = Draft::of(self);
        draft.leases.continue_from(self.wall);
        draft.index = draft.leases.index() + 1;
        draft.leases.counter = draft.index;
        self.leases.sessions.keys().for_each(|id| draft.end(id, "ended by a restore or recovery"));
        // Each key gets a new index, so that no `cas` of a lost value passes.
        for (name, key) in draft.leases.keys.clone() {
            draft.put(&name, (!drops_keys).then(|| LockKey::clone(&key)));
        }
        draft.leases.delays.clone().keys().for_each(|name| draft.put_delay(name, None));
        draft.leases.pause =
            Some(Delay { index: draft.index, ms: 1000 * LOCK_TTL_S.1, user: "".into() });
        draft
    }
}
