//! Jobs about the job system: locks, retention and the clock.

pub mod approval_grant;
pub mod approval_requests;
pub mod clock_accept;
pub mod job_retention;
pub mod lock_list;
pub mod lock_release;
