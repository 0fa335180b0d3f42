//! Ends the sessions and lock delays whose time has run out.

use super::{Feature, Task};
use crate::engine::Engine;
use crate::engine::gauges::Gauges;
use futures_util::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::leases::{Expiry, LeaseProposal, Step};
use tiebeam_core::{Body, State};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

fn due(engine: &Engine) -> Option<Expiry> {
    let mut timers = engine.leases.timers.lock();
    let state = engine.ensure_master(engine.applied.state()).ok()?;
    timers.due(&state, engine.uptime_us())
}

async fn expire(engine: Arc<Engine>) {
    while engine.wait_for_next_poll(POLL_INTERVAL).await {
        if let Some(expiry) = due(&engine) {
            let (user, address) = Default::default();
            let proposal = LeaseProposal { user, address, step: Step::Expire(expiry) };
            // If this fails, the same ends are due again.
            let _ = engine.proposer.propose(Body::Lease(Box::new(proposal))).await;
        }
    }
}

pub struct Leases;

impl Feature for Leases {
    fn tasks(&self, engine: &Arc<Engine>) -> Vec<Task> {
        vec![("leases", expire(engine.clone()).boxed())]
    }

    fn metrics(&self, engine: &Engine, state: &State, gauges: &mut Gauges) {
        let leases = &state.leases;
        let held = leases.sessions.values().map(|session| session.keys.len()).sum();
        gauges.count("lock_holders", "Holds of the locks of applications", held);
        gauges.count("lock_waiters", "Calls that wait for a lock", engine.leases.waiter_count());
        gauges.count("lock_sessions", "Sessions, also of `tiebeam lock`", leases.total.sessions);
        gauges.count("lock_bytes", "Size of all lock keys", leases.total.bytes);
    }
}
