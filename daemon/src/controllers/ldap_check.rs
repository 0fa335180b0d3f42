//! The master looks up each user from the LDAP directory, updates their groups, and disables those
//! who have left. Another node only asks a directory that has failed there, to clear its problem.

use super::user_sync;
use crate::engine::Engine;
use crate::engine::ldap_lookup::{Lookup, look_up};
use crate::engine::sign_on::Fault;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeam_core::config::path::path;
use tiebeam_core::{ConfigPath, State};
use tiebeam_jobs::shared::sign_on::{ExternalUser, LdapSettings, SECTION, Source};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause after a fault.
const RETRY_S: u64 = 30;
/// If this many users all leave at once, a mistake in the directory or the settings is likelier.
const SUSPECT_LEAVERS: usize = 3;

/// A mistake in new settings must not end tokens and permits before anybody can test them. Each
/// node notes their time, so that a new master neither ends the grace period nor begins another.
struct GracePeriod {
    revision: Option<u64>,
    changed: Option<Instant>,
}

impl GracePeriod {
    /// The settings that decide who is found. A new password does not.
    fn lookup_paths() -> [ConfigPath; 6] {
        ["urls", "base", "bind_dn", "user_attribute", "filter", "groups"]
            .map(|key| path(&[SECTION, "ldap", key]))
    }

    fn lookup_revision(state: &State) -> Option<u64> {
        GracePeriod::lookup_paths().iter().filter_map(|at| state.config.revision_at(at)).max()
    }

    fn observe(&mut self, state: &State) {
        let revision = GracePeriod::lookup_revision(state);
        if std::mem::replace(&mut self.revision, revision) != revision {
            self.changed = Some(Instant::now());
        }
    }

    fn holds(&self, state: &State, recheck_s: u64) -> bool {
        let mut unconfirmed = state.unconfirmed.values().flat_map(|change| &change.paths);
        self.changed.is_some_and(|at| at.elapsed().as_secs() < recheck_s)
            || unconfirmed.any(|it| {
                GracePeriod::lookup_paths().iter().any(|at| it.path.starts_with(at.as_str()))
            })
    }
}

pub async fn run(engine: Arc<Engine>) {
    let revision = GracePeriod::lookup_revision(&engine.applied.state());
    let mut grace = GracePeriod { revision, changed: None };
    // New settings and a new master each start a check at once.
    let mut last: Option<((u64, bool), Instant)> = None;
    while engine.wait_for_next_poll(POLL_INTERVAL).await {
        if engine.is_in_safe_mode() {
            continue;
        }
        let state = engine.applied.state();
        grace.observe(&state);
        let Some(revision) = Source::Ldap.revision(&state) else { continue };
        let Some(settings) = Source::Ldap.settings::<LdapSettings>(&state) else { continue };
        let is_master = engine.is_master();
        let is_failing = engine.sign_on_faults().iter().any(|it| it.source() == Source::Ldap);
        let pause_s = if is_failing { settings.recheck_s.min(RETRY_S) } else { settings.recheck_s };
        let key = (revision, is_master);
        if last.is_some_and(|(own, at)| own == key && at.elapsed().as_secs() < pause_s) {
            continue;
        }
        last = Some((key, Instant::now()));
        if !is_master && !is_failing {
            continue;
        }
        let only_reports = grace.holds(&state, settings.recheck_s);
        let checked = engine.stop.run_until_cancelled(check(&engine, &state, only_reports)).await;
        if let Some(Err(why)) = &checked {
            tracing::warn!(why, "the LDAP directory cannot be checked");
        }
        engine.set_sign_on_fault(Fault::Directory, revision, matches!(checked, Some(Err(_))));
    }
}

async fn check(engine: &Arc<Engine>, state: &State, only_reports: bool) -> Result<(), String> {
    let directory = engine.directory()?;
    // Settings that have come this moment get their own check, with their grace period.
    if Source::Ldap.revision(state) != Some(directory.revision) {
        return Ok(());
    }
    let is_master = engine.is_master();
    let users = if is_master { ExternalUser::present(state, Source::Ldap) } else { Vec::new() };
    let Lookup { mut missing_groups, identities } = look_up(state, &directory, &users).await?;
    missing_groups.retain(|_| is_master);
    engine.set_sign_on_fault_names(Fault::MissingGroup, directory.revision, missing_groups);

    let all_left = users.len() >= SUSPECT_LEAVERS
        && users.iter().zip(&identities).all(|(user, (it, _))| {
            it.groups.is_empty() && it.suspended_groups(user, state).is_empty()
        });
    engine.set_sign_on_fault(Fault::AllLeft, directory.revision, all_left);
    let mut has_failed = false;
    let mut spared = Vec::new();
    for (user, (identity, reason)) in users.iter().zip(identities) {
        if all_left || !identity.differs_from(user, state) {
            continue;
        }
        // Settings that have found this user once are not the reason why they find them no more.
        let was_found = state.user_entry_revision(&user.name) > GracePeriod::lookup_revision(state);
        if only_reports && !was_found && identity.takes_rights_from(user, state) {
            tracing::warn!(user = user.name, reason, "the new LDAP settings will take rights away");
            spared.push(user.name.clone());
            continue;
        }
        let user = user.name.as_str();
        // A login during the check has written newer facts.
        if engine.applied.state().user_entry_revision(user) == state.user_entry_revision(user)
            && let Err(why) = user_sync::sync(engine, &identity, &reason).await
        {
            tracing::warn!(user, why, "the user cannot be updated from the LDAP directory");
            has_failed = true;
        }
    }
    engine.set_sign_on_fault_names(Fault::PendingLoss, directory.revision, spared);
    engine.set_sign_on_fault(Fault::Sync, directory.revision, has_failed);
    Ok(())
}
