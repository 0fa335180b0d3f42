//! What every job is made of: its definition, parameters, context, environment and errors.

pub mod context;
pub(crate) mod definition;
mod effects;
pub mod environment;
pub mod error;
pub(crate) mod execution;
pub(crate) mod params;
pub mod rotation;
pub mod servers;
pub(crate) mod sizes;
pub mod turns;
