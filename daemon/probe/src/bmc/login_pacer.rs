//! Paces the logins to one BMC. BMCs lock an account after a few wrong passwords. Some also reject
//! a correct password occasionally, especially after their own restart.

use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tiebeam_devices::check::{DENIED, Failure, FailureKind, TRIED_AGAIN};
use tiebeam_devices::probe_protocol::DeviceCredential;

/// The pause after a denial of a credential that is assumed to be wrong.
pub const PAUSE_AFTER_DENIAL: Duration = Duration::from_secs(600);
/// The pauses after the first, second and third denial in a row, for a credential that has worked
/// before.
const SHORT_PAUSES: [Duration; 3] =
    [Duration::from_secs(1), Duration::from_secs(2), Duration::from_secs(30)];

type BmcCredentialHash = [u8; 32];

fn credential_fingerprint(login: &DeviceCredential, key: &str) -> BmcCredentialHash {
    Sha256::digest([&login.user, &login.secret, key].join("\0")).into()
}

#[derive(Default)]
struct BmcLoginDenialHistory {
    has_worked: bool,
    denials_in_a_row: usize,
    last_denial: Option<(Instant, Failure)>,
}

impl BmcLoginDenialHistory {
    fn backoff_duration(&self) -> Duration {
        let short = SHORT_PAUSES.get(self.denials_in_a_row.saturating_sub(1));
        short.filter(|_| self.has_worked).copied().unwrap_or(PAUSE_AFTER_DENIAL)
    }
}

/// Throttles logins to one BMC. Accepted and denied logins are tracked separately for each revision
/// of the credential and each TLS key of the BMC.
#[derive(Default)]
pub struct BmcLoginPacer {
    histories: BTreeMap<(u64, String), BmcLoginDenialHistory>,
    /// A hash of the last credential that the BMC accepted. If an operator stores the same
    /// credential again, it gets a new revision number. The hash then shows that this credential
    /// has worked before.
    accepted: Option<BmcCredentialHash>,
    /// Whether the credential with which this process starts is known to have worked on this BMC
    /// before. If the BMC denies such a credential, the denial is probably spurious, so the first
    /// retries follow after short pauses.
    pub is_first_proven: bool,
    /// The delay after which the last denied login should be retried once within the same
    /// operation.
    retry_after: Option<Duration>,
}

impl BmcLoginPacer {
    fn login_attempts_mut(
        &mut self,
        login: &DeviceCredential,
        key: &str,
    ) -> &mut BmcLoginDenialHistory {
        let has_worked = self.is_first_proven && self.histories.is_empty()
            || self.accepted == Some(credential_fingerprint(login, key));
        let new = || BmcLoginDenialHistory { has_worked, ..BmcLoginDenialHistory::default() };
        self.histories.entry((login.revision, key.to_owned())).or_insert_with(new)
    }

    /// Fails if the BMC has denied this credential and the waiting time before the next login has
    /// not passed yet. The waiting time is capped at `pause_max`.
    pub fn check_not_paused(
        &mut self,
        login: &DeviceCredential,
        key: &str,
        pause_max: Duration,
    ) -> Result<(), Failure> {
        let history = self.login_attempts_mut(login, key);
        match &history.last_denial {
            Some((when, failure)) if when.elapsed() < history.backoff_duration().min(pause_max) => {
                Err(failure.clone())
            }
            _ => Ok(()),
        }
    }

    pub fn record_accepted(&mut self, login: &DeviceCredential, key: &str) {
        *self.login_attempts_mut(login, key) =
            BmcLoginDenialHistory { has_worked: true, ..BmcLoginDenialHistory::default() };
        self.accepted = Some(credential_fingerprint(login, key));
    }

    /// Records that the BMC denied a login, and blocks further logins with this credential for a
    /// while. `detail` is empty, or describes the BMC's response for the error message.
    pub fn record_denied(&mut self, login: &DeviceCredential, key: &str, detail: &str) -> Failure {
        let history = self.login_attempts_mut(login, key);
        history.denials_in_a_row += 1;
        let pause = history.backoff_duration();
        let remedy = match pause {
            PAUSE_AFTER_DENIAL => "credential_set ends the pause of 10 minutes".to_owned(),
            _ => format!("{TRIED_AGAIN} after {} s", pause.as_secs()),
        };
        let detail = if detail.is_empty() { String::new() } else { format!(" ({detail})") };
        let failure = FailureKind::Refused.into_failure(format!("{DENIED}{detail}; {remedy}"));
        history.last_denial = Some((Instant::now(), failure.clone()));
        self.accepted.take_if(|_| pause == PAUSE_AFTER_DENIAL);
        self.retry_after = (pause == SHORT_PAUSES[0]).then_some(pause);
        failure
    }

    /// Returns and clears the delay after which a denied login should be retried without reporting
    /// the denial. A delay is set only if the last denial was probably spurious.
    pub fn take_retry_delay(&mut self) -> Option<Duration> {
        self.retry_after.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pauses_s(pacer: &mut BmcLoginPacer, revision: u64) -> Vec<u64> {
        let login = DeviceCredential { revision, ..DeviceCredential::default() };
        let deny = |_| {
            assert!(pacer.record_denied(&login, "key", "").is_login_denied());
            assert!(pacer.check_not_paused(&login, "key", PAUSE_AFTER_DENIAL).is_err());
            assert!(pacer.check_not_paused(&login, "key", Duration::ZERO).is_ok());
            pacer.login_attempts_mut(&login, "key").backoff_duration().as_secs()
        };
        (0..5).map(deny).collect()
    }

    #[test]
    fn only_a_proven_credential_gets_short_pauses() {
        let mut pacer = BmcLoginPacer::default();
        assert_eq!(pauses_s(&mut pacer, 1), [600; 5]);
        pacer.record_accepted(
            &DeviceCredential { revision: 1, ..DeviceCredential::default() },
            "key",
        );
        assert_eq!(pauses_s(&mut pacer, 1), [1, 2, 30, 600, 600]);

        assert_eq!(pauses_s(&mut pacer, 2), [600; 5]);
        pacer.record_accepted(
            &DeviceCredential { revision: 2, ..DeviceCredential::default() },
            "key",
        );
        assert_eq!(pauses_s(&mut pacer, 3), [1, 2, 30, 600, 600], "stored again, unchanged");

        let mut restarted = BmcLoginPacer { is_first_proven: true, ..BmcLoginPacer::default() };
        assert_eq!(pauses_s(&mut restarted, 1), [1, 2, 30, 600, 600]);
        assert_eq!(pauses_s(&mut restarted, 2), [600; 5]);
    }
}
