//! The master's deadlines for sessions and lock delays. They are only in its memory, so a renewal
//! adds no entry, and a new master gives everything its full time again.
//!
//! A holder counts its TTL from the moment at which it sent a renewal. That is safe because the
//! master notes a renewal only after a majority has confirmed its lead: every later master begins
//! to count after that.

use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::leases::{Delay, Expiry, Session};

/// The ends in one entry.
const BATCH_MAX: usize = 1000;

#[derive(Default)]
pub struct LeaseTimers {
    term: u64,
    /// The counter of the leases to which the timers belong.
    counter: u64,
    /// By the session's index.
    sessions: BTreeMap<u64, SessionTimer>,
    /// By key and index. The pause of all keys has an empty key.
    delays: BTreeMap<(Arc<str>, u64), u64>,
}

struct SessionTimer {
    id: Arc<str>,
    end_us: u64,
    /// Once its end may have been proposed, it is renewed no more.
    is_ending: bool,
}

/// Consul's sessions last twice their TTL, and Patroni halves its TTL for that reason.
fn lifetime_us(session: &Session) -> u64 {
    match session.terms.ttl_ms {
        0 if session.broken.is_none() => u64::MAX,
        ttl_ms if session.is_native => ttl_ms.saturating_mul(1000),
        ttl_ms => ttl_ms.saturating_mul(2000),
    }
}

impl SessionTimer {
    fn start(id: &Arc<str>, session: &Session, now_us: u64) -> SessionTimer {
        let end_us = now_us.saturating_add(lifetime_us(session));
        SessionTimer { id: id.clone(), end_us, is_ending: false }
    }
}

/// Each call gets the master's newest State, and a time from a clock that never goes back.
impl LeaseTimers {
    fn enter(&mut self, term: u64) {
        if self.term != term {
            *self = LeaseTimers { term, ..LeaseTimers::default() };
        }
    }

    /// Notes a renewal, after a majority has confirmed this master in the State's term. Returns
    /// false if the session has ended or is ending.
    pub fn renew(&mut self, state: &State, id: &str, now_us: u64) -> bool {
        self.enter(state.term);
        let session = state.leases.sessions.get_key_value(id);
        let Some((id, session)) = session.filter(|(_, it)| it.broken.is_none()) else {
            return false;
        };
        if self.sessions.get(&session.index).is_some_and(|timer| timer.is_ending) {
            return false;
        }
        self.sessions.insert(session.index, SessionTimer::start(id, session, now_us));
        true
    }

    fn follow(&mut self, state: &State, now_us: u64) {
        let leases = &state.leases;
        let (mut sessions, mut delays) = (BTreeMap::new(), BTreeMap::new());
        for (id, session) in &leases.sessions {
            // A session without a TTL ends as soon as it is broken.
            let known = self.sessions.remove(&session.index).filter(|it| it.end_us < u64::MAX);
            let timer = known.unwrap_or_else(|| SessionTimer::start(id, session, now_us));
            sessions.insert(session.index, timer);
        }
        let pause = leases.pause.iter().map(|pause| (Arc::from(""), pause));
        for (key, Delay { index, ms, .. }) in
            leases.delays.iter().map(|it| (it.0.clone(), it.1)).chain(pause)
        {
            let known = self.delays.get(&(key.clone(), *index)).copied();
            delays.insert((key, *index), known.unwrap_or(now_us + 1000 * ms));
        }
        (self.counter, self.sessions, self.delays) = (leases.counter, sessions, delays);
    }

    /// What has run out. It stays due until State shows its end.
    pub fn due(&mut self, state: &State, now_us: u64) -> Option<Expiry> {
        self.enter(state.term);
        if self.counter != state.leases.counter {
            self.follow(state, now_us);
        }
        let mut expiry = Expiry { term: self.term, ..Expiry::default() };
        let ended = self.sessions.iter_mut().filter(|(_, timer)| timer.end_us <= now_us);
        for (index, timer) in ended.take(BATCH_MAX) {
            timer.is_ending = true;
            expiry.sessions.push((timer.id.clone(), *index));
        }
        let mut delays = Vec::from_iter(self.delays.iter().filter(|(_, end)| **end <= now_us));
        delays.sort_by_key(|(_, end)| **end);
        for (delay, _) in delays.into_iter().take(BATCH_MAX) {
            match delay {
                (key, _) if key.is_empty() => expiry.ends_pause = true,
                delay => expiry.delays.push(delay.clone()),
            }
        }
        let is_due = expiry.ends_pause || !expiry.sessions.is_empty() || !expiry.delays.is_empty();
        is_due.then_some(expiry)
    }
}
