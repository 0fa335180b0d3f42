//! Stop reasons, which a member sends to the others in its last frame.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use tiebeam_proto::time::Time;

/// A member's stop reason is valid for this long.
const KEPT_FOR: Duration = Duration::from_secs(60);
/// A normal stop notice is valid for this long. By then the member is gone or back.
const STOPS_FOR: Duration = Duration::from_millis(1_500);
/// Bytes of a reason: it becomes a record.
const TEXT_BYTES_MAX: usize = 300;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopNotice {
    /// When, by its own clock.
    pub time: Time,
    /// The fatal error; empty after a normal stop.
    pub why: String,
}

impl StopNotice {
    /// The frame's bytes.
    pub fn encode(&self) -> Vec<u8> {
        let end = self.why.floor_char_boundary(TEXT_BYTES_MAX);
        [&self.time.0.to_le_bytes(), &self.why.as_bytes()[..end]].concat()
    }

    /// Reads a frame; `None` if it is none.
    pub fn decode(frame: &[u8]) -> Option<StopNotice> {
        let (time, why) = frame.split_first_chunk::<8>()?;
        let why = std::str::from_utf8(why).ok().filter(|why| why.len() <= TEXT_BYTES_MAX)?;
        let why = why.chars().filter(|c| !c.is_control()).collect();
        Some(StopNotice { time: Time(i64::from_le_bytes(*time)), why })
    }
}

/// The members' stop notices, by raft id.
#[derive(Default)]
pub struct StopNotices(Mutex<BTreeMap<u64, (Instant, StopNotice)>>);

impl StopNotices {
    /// Keeps what a member said.
    pub fn note(&self, from: u64, words: StopNotice) {
        let mut heard = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        heard.retain(|_, (at, _)| at.elapsed() < KEPT_FOR);
        heard.insert(from, (Instant::now(), words));
    }

    /// A member's stop notice, if it is recent.
    pub fn of(&self, member: u64) -> Option<StopNotice> {
        let heard = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (at, words) = heard.get(&member)?;
        let lasts = if words.why.is_empty() { STOPS_FOR } else { KEPT_FOR };
        (at.elapsed() < lasts).then(|| words.clone())
    }

    /// Forgets the words of members that were heard well after them: those run again.
    pub fn forget_outlived(&self, silence: impl Fn(u64) -> Duration) {
        let mut heard = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        heard.retain(|member, (at, _)| at.elapsed() < KEPT_FOR.min(silence(*member) + STOPS_FOR));
    }

    /// The members that could not go on; each is given once.
    pub fn take_failed(&self) -> Vec<(u64, StopNotice)> {
        let mut heard = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let failed = heard.extract_if(.., |_, (_, words)| !words.why.is_empty());
        failed.map(|(member, (_, words))| (member, words)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_survive_their_frame_and_are_never_too_many() {
        let words = StopNotice { time: Time(7), why: "é".repeat(400) };
        let heard = StopNotice::decode(&words.encode()).unwrap();
        assert_eq!((heard.time, heard.why.len()), (Time(7), 300));
        assert_eq!(StopNotice::decode(b"short"), None);
        assert_eq!(StopNotice::decode(&[&[0; 8][..], b"a\x1bb"].concat()).unwrap().why, "ab");
    }

    #[test]
    fn who_failed_is_told_once_and_who_was_stopped_tells_it_himself() {
        let heard = StopNotices::default();
        heard.note(1, StopNotice { time: Time(1), why: String::new() });
        heard.note(2, StopNotice { time: Time(2), why: "disk".into() });
        assert_eq!(heard.of(2).map(|words| words.why).as_deref(), Some("disk"));
        assert_eq!(heard.take_failed().len(), 1);
        assert!(heard.take_failed().is_empty() && heard.of(1).is_some());
    }
}
