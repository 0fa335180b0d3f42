//! A user's second factor, and the replicated rules against replayed and guessed codes.

use crate::config::general_settings::names_setting;
use crate::replicated_state::State;
use serde::{Deserialize, Serialize};

/// How long a code lets its session start the jobs that need one.
const FRESH_US: u64 = 5 * 60 * 1_000_000;
/// All the codes of that time. The highest alone would lock a user out after a clock was ahead.
const USED_MAX: usize = 12;
const WRONG_MAX: u32 = 5;
const PAUSE_US: (u64, u64) = (60 * 1_000_000, 3600 * 1_000_000);
/// Each further session takes a right code, so a thief of sessions cannot push his own count out.
const SESSIONS_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecondFactor {
    /// The shared secret, sealed with the cluster key.
    pub sealed: String,
    used: Vec<UsedCode>,
    /// The wrong codes of logins since the last right one, or the last new password.
    wrong: u32,
    /// In cluster time.
    paused_until_us: u64,
    wrong_by_session: Vec<(String, u32)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct UsedCode {
    step: u64,
    session: String,
    at_us: u64,
}

/// The master's verdict on a code. Only its entry decides, so codes that are sent at once, or to
/// two masters, are still taken one at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CodeAttempt {
    pub user: String,
    /// The id of the session's token, which a login has not handed out yet.
    pub session: String,
    pub is_login: bool,
    /// The time step of RFC 6238; `None` for a wrong code.
    pub step: Option<u64>,
}

impl SecondFactor {
    pub fn new(sealed: String) -> SecondFactor {
        SecondFactor { sealed, ..SecondFactor::default() }
    }

    /// Whether somebody who knows the password seems to guess codes.
    pub fn is_guessed(&self) -> bool {
        self.wrong >= WRONG_MAX
    }

    /// Whether no code counts in this attempt. The pause of logins spares open sessions, so that
    /// its victim can still change the password.
    pub fn bars(&self, attempt: &CodeAttempt, clock_us: u64) -> bool {
        let is_spent =
            |(session, wrong): &(String, u32)| *session == attempt.session && *wrong >= WRONG_MAX;
        match attempt.is_login {
            true => clock_us < self.paused_until_us,
            false => self.wrong_by_session.iter().any(is_spent),
        }
    }

    /// The session that has used the code of this step.
    pub fn user_of_step(&self, step: u64) -> Option<&str> {
        self.used.iter().find(|used| used.step == step).map(|used| used.session.as_str())
    }

    pub fn is_fresh(&self, session: &str, clock_us: u64) -> bool {
        self.used.iter().any(|used| used.session == session && clock_us < used.at_us + FRESH_US)
    }

    pub(crate) fn end_pause(&mut self) {
        (self.wrong, self.paused_until_us) = (0, 0);
    }

    fn apply(&mut self, attempt: &CodeAttempt, clock_us: u64) {
        if self.bars(attempt, clock_us)
            || attempt.step.is_some_and(|it| self.user_of_step(it).is_some())
        {
            return;
        }
        let session = attempt.session.clone();
        let earlier = self.wrong_by_session.iter().position(|(known, _)| *known == session);
        let earlier = earlier.map_or(0, |at| self.wrong_by_session.remove(at).1);
        match attempt.step {
            Some(step) => {
                push_bounded(&mut self.used, UsedCode { step, session, at_us: clock_us }, USED_MAX);
                if attempt.is_login {
                    self.end_pause();
                }
            }
            None if attempt.is_login => {
                self.wrong = self.wrong.saturating_add(1);
                if let Some(doublings) = self.wrong.checked_sub(WRONG_MAX) {
                    let pause_us = (PAUSE_US.0 << doublings.min(6)).min(PAUSE_US.1);
                    self.paused_until_us = clock_us.saturating_add(pause_us);
                }
            }
            None => push_bounded(&mut self.wrong_by_session, (session, earlier + 1), SESSIONS_MAX),
        }
    }
}

fn push_bounded<T>(list: &mut Vec<T>, item: T, count_max: usize) {
    list.push(item);
    list.drain(..list.len().saturating_sub(count_max));
}

impl State {
    pub fn second_factor(&self, user: &str) -> Option<&SecondFactor> {
        self.credentials.get(user)?.factor.as_ref()
    }

    /// Whether the user's password alone is no login.
    pub fn needs_code(&self, user: &str) -> bool {
        self.second_factor(user).is_some() || {
            let groups = names_setting(&self.config, "login", "totp_groups");
            !groups.is_empty() && self.groups_of(user).any(|own| groups.iter().any(|it| it == own))
        }
    }

    pub(crate) fn apply_code_attempt(&mut self, attempt: &CodeAttempt) {
        let credential = self.credentials.get_mut(attempt.user.as_str());
        if let Some(factor) = credential.and_then(|it| it.factor.as_mut()) {
            factor.apply(attempt, self.clock_us);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(session: &str, is_login: bool, step: Option<u64>) -> CodeAttempt {
        CodeAttempt { user: String::new(), session: session.to_owned(), is_login, step }
    }

    #[test]
    fn a_step_counts_once_and_a_later_one_bars_no_earlier_one() {
        let mut factor = SecondFactor::default();
        for (session, step) in [("ahead", 900), ("first", 7), ("second", 7), ("third", 6)] {
            factor.apply(&attempt(session, true, Some(step)), 10);
        }
        assert_eq!([7, 6].map(|step| factor.user_of_step(step)), [Some("first"), Some("third")]);
        assert!(factor.is_fresh("first", FRESH_US) && !factor.is_fresh("first", FRESH_US + 10));
        assert!(!factor.is_fresh("second", 10) && factor.wrong == 0);
    }

    #[test]
    fn the_pause_doubles_up_to_an_hour_and_spares_sessions() {
        let (mut factor, mut clock_us, mut minutes) = (SecondFactor::default(), 0, Vec::new());
        for _ in 0..12 {
            factor.apply(&attempt("guess", true, None), clock_us);
            minutes.push(factor.paused_until_us.saturating_sub(clock_us) / PAUSE_US.0);
            clock_us = clock_us.max(factor.paused_until_us);
        }
        assert_eq!(minutes, [0, 0, 0, 0, 1, 2, 4, 8, 16, 32, 60, 60]);
        factor.apply(&attempt("lucky", true, Some(1)), clock_us - 1);
        factor.apply(&attempt("open", false, Some(2)), clock_us - 1);
        assert_eq!([1, 2].map(|step| factor.user_of_step(step)), [None, Some("open")]);
        assert!(factor.is_guessed());
        factor.apply(&attempt("owner", true, Some(3)), clock_us);
        assert!(!factor.is_guessed());
    }

    #[test]
    fn a_session_has_five_guesses() {
        let mut factor = SecondFactor::default();
        (0..WRONG_MAX).for_each(|_| factor.apply(&attempt("stolen", false, None), 0));
        for session in ["stolen", "own"] {
            factor.apply(&attempt(session, false, Some(1)), 0);
        }
        assert!(factor.user_of_step(1) == Some("own") && !factor.is_guessed());
    }
}
