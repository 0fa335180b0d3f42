//! One HTTP request, from its headers to its endpoint.

pub mod audit_details;
pub mod body;
pub mod credentials;
pub(crate) mod origin_check;
pub mod router;
