//! Tells the jobs of an account from those of a deleted namesake.
//!
//! Records have only the user's name, so an account's jobs are those from a sequence number on.
//! State has that number from feature level 9 on. For an older account it is that of the job which
//! created the account.

use super::{Engine, records};
use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use tiebeam_core::account::{JobViewer, creation_revision};
use tiebeam_core::job::parse_job_id;

/// Accounts that are remembered. A configuration has no room for more.
const CACHE_ENTRIES_MAX: usize = 50_000;

/// The first job of accounts, by the revision that created them.
#[derive(Default)]
pub struct FirstJobCache(Mutex<HashMap<u64, u64>>);

impl Engine {
    /// A caller, for the question of which jobs are the caller's to see.
    pub fn viewer(&self, user: &str) -> JobViewer {
        JobViewer::new(&self.applied.state(), user, self.first_job_of(user))
    }

    /// The sequence number from which the jobs of this name are those of its present account.
    pub fn first_job_of(&self, user: &str) -> u64 {
        let state = self.applied.state();
        if let Some(first) = state.first_jobs.get(user) {
            return *first;
        }
        let Some(revision) = creation_revision(&state.config, user) else { return u64::MAX };
        if revision == 1 {
            return 0;
        }
        let cache = || self.first_jobs.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(first) = cache().get(&revision) {
            return *first;
        }
        // Only a node without gaps is the master, or one that has nobody to fill them from.
        let has_no_gaps = self.history.gaps(state.chain.floor_index.max(1)).is_empty();
        let is_final = has_no_gaps || self.is_master();
        let first = match records::revision_record(self, revision) {
            Ok(Some(record)) => parse_job_id(&record.job).map_or(u64::MAX, |(_, number)| number),
            // The record is gone, and with it the older ones of a former account.
            Ok(None) if is_final => 0,
            // Until the history can tell, no earlier job counts as the user's own.
            Ok(None) | Err(_) => return state.last_job,
        };
        let mut cache = cache();
        if cache.len() >= CACHE_ENTRIES_MAX {
            cache.clear();
        }
        cache.insert(revision, first);
        first
    }
}
