//! Distinguishes an account's jobs from those of a deleted account with the same name.
//!
//! A job record identifies its owner only by user name. Each account therefore has a first job
//! sequence number, and does not own earlier jobs with the same user name. The replicated state
//! stores that number for accounts that were created once all members supported it (feature level
//! 9). For an older account, the sequence number of the job that created the account is used.

use super::{Engine, record_lookup};
use parking_lot::Mutex;
use std::collections::HashMap;
use tiebeam_core::access::user_name_reuse::{Visibility, account_creation_revision};
use tiebeam_core::job::live::parse_job_id;

/// The cache's capacity. A configuration cannot hold more accounts than this.
const CACHE_ENTRIES_MAX: usize = 50_000;

/// Caches each account's first job number, keyed by the revision that created the account.
#[derive(Default)]
pub struct JobOwnershipCutoffCache(Mutex<HashMap<u64, u64>>);

impl Engine {
    /// Builds the `Visibility` that decides which jobs this user may see.
    pub fn job_visibility_for_user(&self, user: &str) -> Visibility {
        Visibility::new(&self.applied.state(), user, self.first_job_sequence_of_account(user))
    }

    /// The first sequence number from which jobs with this user name belong to the current account.
    pub fn first_job_sequence_of_account(&self, user: &str) -> u64 {
        let state = self.applied.state();
        if let Some(first) = state.first_jobs.get(user) {
            return *first;
        }
        if tiebeam_core::bucket_files::bucket_of_pseudo_user(user).is_some() {
            return 0;
        }
        let Some(revision) = account_creation_revision(&state.config, user) else {
            return u64::MAX;
        };
        if revision == 1 {
            return 0;
        }
        let cache = || self.first_jobs.0.lock();
        if let Some(first) = cache().get(&revision) {
            return *first;
        }
        // The lookup below may not find the record of the job that created the account. That record
        // is then either deleted, or in a gap: a range of the history that this node has yet to
        // fetch from other members. The record counts as deleted if there are no gaps. It also
        // counts as deleted on the master, because a master has gaps only if no member can fill
        // them.
        let has_no_gaps = self.history.gaps(state.chain.floor_index.max(1)).is_empty();
        let is_final = has_no_gaps || self.is_master();
        let first = match record_lookup::find_revision_record(self, revision) {
            Ok(Some(record)) => parse_job_id(&record.job).map_or(u64::MAX, |(_, number)| number),
            // Retention deleted the record that created the account, and also the older records of
            // any former account with this name. So all remaining jobs under this name are the
            // user's own.
            Ok(None) if is_final => 0,
            // The record that created the account cannot be read yet. Until it can, treat none of
            // the existing jobs as this user's.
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
