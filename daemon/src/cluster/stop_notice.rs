//! Stop notices. Just before a member's daemon exits, it sends the other members a notice that says
//! whether it was shut down normally or hit a fatal error.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tiebeam_proto::time::Time;

/// The notice of a fatal error is valid for this long.
const FAILURE_TTL: Duration = Duration::from_secs(60);
/// The time for which a member's notice of a normal shutdown stays valid. After this time, the
/// member has either exited or restarted.
const SHUTDOWN_TTL: Duration = Duration::from_millis(1_500);
/// The size limit of the error text in a member's stop notice. The text is kept short because it is
/// stored in a history record.
const TEXT_BYTES_MAX: usize = 300;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerShutdownNotice {
    /// The time of the stop, by the sender's wall clock.
    pub time: Time,
    /// The fatal error; empty after a normal stop.
    pub why: String,
}

impl PeerShutdownNotice {
    /// Serializes the notice as the payload of a peer frame.
    pub fn encode(&self) -> Vec<u8> {
        let end = self.why.floor_char_boundary(TEXT_BYTES_MAX);
        [&self.time.0.to_le_bytes(), &self.why.as_bytes()[..end]].concat()
    }

    /// Decodes a frame. Returns `None` if it is malformed.
    pub fn decode(frame: &[u8]) -> Option<PeerShutdownNotice> {
        let (time, why) = frame.split_first_chunk::<8>()?;
        let why = std::str::from_utf8(why).ok().filter(|why| why.len() <= TEXT_BYTES_MAX)?;
        let why = why.chars().filter(|c| !c.is_control()).collect();
        Some(PeerShutdownNotice { time: Time(i64::from_le_bytes(*time)), why })
    }
}

/// The members' stop notices, by raft id.
#[derive(Default)]
pub struct PeerStopNotices(Mutex<BTreeMap<u64, (Instant, PeerShutdownNotice)>>);

impl PeerStopNotices {
    /// Stores a member's stop notice, and drops expired ones.
    pub fn insert(&self, from: u64, notice: PeerShutdownNotice) {
        let mut notices = self.0.lock();
        notices.retain(|_, (at, _)| at.elapsed() < FAILURE_TTL);
        notices.insert(from, (Instant::now(), notice));
    }

    /// A member's stop notice, if it is recent.
    pub fn get(&self, member: u64) -> Option<PeerShutdownNotice> {
        let notices = self.0.lock();
        let (at, notice) = notices.get(&member)?;
        let ttl = if notice.why.is_empty() { SHUTDOWN_TTL } else { FAILURE_TTL };
        (at.elapsed() < ttl).then(|| notice.clone())
    }

    /// Drops the stop notices of members that have restarted. A member has restarted if it made
    /// contact well after sending its notice.
    pub fn remove_stale(&self, silence: impl Fn(u64) -> Duration) {
        let mut notices = self.0.lock();
        notices.retain(|member, (at, _)| {
            at.elapsed() < FAILURE_TTL.min(silence(*member) + SHUTDOWN_TTL)
        });
    }

    /// Removes and returns the notices of members that stopped with a fatal error.
    pub fn take_fatal_error_notices(&self) -> Vec<(u64, PeerShutdownNotice)> {
        let mut notices = self.0.lock();
        let failed = notices.extract_if(.., |_, (_, notice)| !notice.why.is_empty());
        failed.map(|(member, (_, notice))| (member, notice)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_notice_round_trips_and_is_truncated() {
        let notice = PeerShutdownNotice { time: Time(7), why: "é".repeat(400) };
        let decoded = PeerShutdownNotice::decode(&notice.encode()).unwrap();
        assert_eq!((decoded.time, decoded.why.len()), (Time(7), 300));
        assert_eq!(PeerShutdownNotice::decode(b"short"), None);
        assert_eq!(
            PeerShutdownNotice::decode(&[&[0; 8][..], b"a\x1bb"].concat()).unwrap().why,
            "ab"
        );
    }

    #[test]
    fn failures_are_taken_once_and_normal_stops_remain() {
        let notices = PeerStopNotices::default();
        notices.insert(1, PeerShutdownNotice { time: Time(1), why: String::new() });
        notices.insert(2, PeerShutdownNotice { time: Time(2), why: "disk".into() });
        assert_eq!(notices.get(2).map(|notice| notice.why).as_deref(), Some("disk"));
        assert_eq!(notices.take_fatal_error_notices().len(), 1);
        assert!(notices.take_fatal_error_notices().is_empty() && notices.get(1).is_some());
    }
}
