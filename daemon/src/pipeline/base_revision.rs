//! `base_revision`: a change is made only on the configuration that its preview has shown.

use super::world::{JobWorld, WorldFacts};
use crate::engine::Engine;
use std::sync::Arc;
use tiebeam_core::{Path, State};
use tiebeam_executor::submit::Admitted;
use tiebeam_jobs::world::History;
use tiebeam_proto::{ErrorCode, RpcError};

fn stale(why: String) -> RpcError {
    RpcError::new(ErrorCode::Conflict, why).field("base_revision").hint("make a new preview")
}

/// Refuses a call if something below its locks differs from its base, or is about to.
pub(super) fn check(
    engine: &Arc<Engine>,
    call: &Admitted,
    state: &State,
    is_taken: bool,
) -> Result<(), RpcError> {
    let Some(base) = call.kwargs.base_revision else { return Ok(()) };
    if is_taken {
        return Err(stale("another job is changing the same place".to_owned()));
    }
    let world = JobWorld::new(engine.clone(), WorldFacts { nonce: String::new(), live: None });
    let then = world.tree_at(base).map_err(|error| stale(error.to_string()))?;
    let mut places = call.locks.iter().filter_map(|lock| Path::parse(&lock.path).ok());
    let changed = places.find(|place| then.value(place) != state.config.value(place));
    changed.map_or(Ok(()), |place| Err(stale(format!("{place} has changed since revision {base}"))))
}
