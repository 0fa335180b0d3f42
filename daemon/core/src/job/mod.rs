//! A job from its declaration to its end: validation, locks and scheduling.

pub mod call_validation;
pub mod declaration;
pub mod deferred;
pub mod idempotency_keys;
pub mod live;
pub mod overwrite;
pub mod path_lock;
pub mod queue_index;
pub mod scheduling;
pub mod submission_options;
pub mod value_access;
pub mod wait;
