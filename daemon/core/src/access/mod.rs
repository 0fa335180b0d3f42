//! Permits, tokens, their expiry, and who may see which jobs.

pub mod api_tokens;
pub mod credential_expiry;
pub mod permit_index;
pub mod permits;
pub mod second_factor;
pub mod teams;
pub mod user_changes;
pub mod user_name_reuse;
pub mod workloads;
