//! Whether the two frame streams between this node and a peer are up.
//!
//! Raft needs both streams. That bytes arrive from a peer proves only one direction: a node behind
//! a closed port still dials out, and is heard.

use std::io;
use std::time::{Duration, Instant};

/// A stream may be down this long before that counts as a fault, so that a redial goes unnoticed.
pub const GRACE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// The stream that this node dials.
    Outgoing,
    /// The stream that the peer dials.
    Incoming,
}

#[derive(Clone, Debug)]
pub struct LinkStatus {
    outgoing: bool,
    incoming: bool,
    /// The last time that a stream came up or went down.
    changed: Instant,
    /// The time at which a working link broke, unless it timed out or a dial has failed since.
    broke: Option<Instant>,
    dial_error: Option<String>,
}

impl LinkStatus {
    pub fn new(now: Instant) -> LinkStatus {
        LinkStatus { outgoing: false, incoming: false, changed: now, broke: None, dial_error: None }
    }

    pub(super) fn set_stream(&mut self, direction: Direction, is_up: bool, now: Instant) {
        if self.is_two_way() {
            self.broke = Some(now);
        }
        match direction {
            Direction::Outgoing => (self.outgoing, self.dial_error) = (is_up, None),
            Direction::Incoming => self.incoming = is_up,
        }
        self.changed = now;
    }

    pub(super) fn record_failed_dial(&mut self, error: String) {
        (self.broke, self.dial_error) = (None, Some(error));
    }

    /// A stream that has timed out was already silent for as long as the grace lasts.
    pub(super) fn record_stream_error(&mut self, error: &io::Error) {
        self.broke.take_if(|_| error.kind() == io::ErrorKind::TimedOut);
    }

    fn is_two_way(&self) -> bool {
        self.outgoing && self.incoming
    }

    /// Whether both streams are up, or have broken only just now and no dial has failed.
    pub fn works(&self, now: Instant) -> bool {
        self.is_two_way() || self.broke.is_some_and(|at| now - at < GRACE)
    }

    /// Whether both streams have been up for at least `GRACE`.
    pub fn is_steady(&self, now: Instant) -> bool {
        self.is_two_way() && now - self.changed >= GRACE
    }

    /// The stream that is down while the other one is up.
    pub fn missing_direction(&self) -> Option<Direction> {
        match (self.outgoing, self.incoming) {
            (false, true) => Some(Direction::Outgoing),
            (true, false) => Some(Direction::Incoming),
            _ => None,
        }
    }

    /// Whether a stream is down, and nothing has changed for at least `GRACE`.
    pub fn has_lasting_fault(&self, now: Instant) -> bool {
        !self.is_two_way() && now - self.changed >= GRACE
    }

    /// The error of the last dial, with the address, while the outgoing stream is down.
    pub fn dial_error(&self) -> Option<&str> {
        self.dial_error.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::Direction::{Incoming, Outgoing};
    use super::*;

    fn connected(now: Instant) -> LinkStatus {
        let mut link = LinkStatus::new(now);
        link.set_stream(Outgoing, true, now);
        link.set_stream(Incoming, true, now);
        link
    }

    #[test]
    fn one_stream_is_no_link() {
        let now = Instant::now();
        for (up, missing) in [(Incoming, Outgoing), (Outgoing, Incoming)] {
            let mut link = LinkStatus::new(now);
            link.set_stream(up, true, now);
            assert!(!link.works(now) && !link.has_lasting_fault(now));
            assert!(link.has_lasting_fault(now + GRACE));
            assert_eq!(link.missing_direction(), Some(missing));
        }
    }

    #[test]
    fn a_broken_link_works_until_the_grace_ends_or_a_dial_fails() {
        let now = Instant::now();
        let mut link = connected(now);
        assert!(!link.is_steady(now) && link.is_steady(now + GRACE));
        link.set_stream(Outgoing, false, now);
        assert!(link.works(now + GRACE / 2) && !link.works(now + GRACE));
        link.record_failed_dial("refused".to_owned());
        assert_eq!((link.works(now), link.dial_error()), (false, Some("refused")));
        link.set_stream(Outgoing, true, now);
        assert_eq!((link.works(now + GRACE), link.dial_error()), (true, None));
        link.set_stream(Incoming, false, now);
        link.record_stream_error(&io::ErrorKind::UnexpectedEof.into());
        assert!(link.works(now));
        link.record_stream_error(&io::ErrorKind::TimedOut.into());
        assert!(!link.works(now));
    }
}
