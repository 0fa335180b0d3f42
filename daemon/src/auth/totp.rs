//! Time-based one-time passwords (RFC 6238): SHA-1, six digits, and steps of 30 seconds.

use data_encoding::BASE32_NOPAD;
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use subtle::ConstantTimeEq;
use tiebeam_proto::time::Time;
use zeroize::Zeroizing;

const STEP_US: i64 = 30_000_000;
/// The length that RFC 4226 recommends.
const SECRET_BYTES: usize = 20;

/// A new shared secret in Base32. `None` if the system's random source fails.
pub fn new_secret() -> Option<String> {
    let mut bytes = Zeroizing::new([0; SECRET_BYTES]);
    SystemRandom::new().fill(&mut *bytes).ok()?;
    Some(BASE32_NOPAD.encode(&*bytes))
}

pub struct Key(hmac::Key);

impl Key {
    /// `None` unless the secret has the form of [`new_secret`].
    pub fn parse(secret: &str) -> Option<Key> {
        let bytes = Zeroizing::new(BASE32_NOPAD.decode(secret.as_bytes()).ok()?);
        let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, &bytes);
        (bytes.len() == SECRET_BYTES).then_some(Key(key))
    }

    fn code(&self, step: u64) -> String {
        let tag = hmac::sign(&self.0, &step.to_be_bytes());
        let offset = usize::from(tag.as_ref()[SECRET_BYTES - 1] & 0xf);
        let word = tag.as_ref()[offset..].first_chunk().map_or(0, |it| u32::from_be_bytes(*it));
        format!("{:06}", (word & 0x7fff_ffff) % 1_000_000)
    }

    /// The step whose code this is: that of `now`, or one beside it. Apps show a blank in a code.
    pub fn step_of(&self, code: &str, now: Time) -> Option<u64> {
        let code = code.replace(char::is_whitespace, "");
        let step = u64::try_from(now.0 / STEP_US).ok()?;
        let mut near = step.saturating_sub(1)..=step + 1;
        near.find(|step| self.code(*step).as_bytes().ct_eq(code.as_bytes()).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_codes_are_those_of_rfc_6238_appendix_b() {
        let key = Key::parse(&BASE32_NOPAD.encode(b"12345678901234567890")).unwrap();
        for (seconds, code) in
            [(1_111_111_109, "081 804"), (1_234_567_890, "005924"), (20_000_000_000, "353130")]
        {
            let found = [-60, -30, 0, 30, 60]
                .map(|off: i64| key.step_of(code, Time((seconds + off) * 1_000_000)));
            let step = Some(seconds as u64 / 30);
            assert_eq!(found, [None, step, step, step, None], "{code}");
        }
        assert!(Key::parse("JBSWY3DPEHPK3PXP").is_none() && key.step_of("", Time(0)).is_none());
    }
}
