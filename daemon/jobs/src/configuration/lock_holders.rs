//! `lock_holders` and `lock_break`: show and take away the locks of applications.

use crate::framework::params::params;
use crate::shared::config_path_permits::any_permits;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::leases::{Holder, RIGHT, Session};
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_core::{State, feature_level};
use tiebeam_proto::locks::{is_named, name_of};
use tiebeam_proto::path::escape;
use tiebeam_proto::record::{Change, ChangeOp};

params! { struct Args<'a> {
    /// the lock, as lock_holders names it
    name: &'a str = mandatory(Line);
}}

pub(crate) static HOLDERS: Job = Job {
    declaration: Declaration {
        name: "lock_holders",
        group: "configuration",
        summary: "Show who holds the locks of applications",
        description: "Returns a list of `{name, user, host, address, since, fence, ttl_s, state}`, \
            for `tiebeam lock` and for Consul's sessions. `state` is `held`, or says who has \
            broken the lock. A `ttl_s` of 0 never ends. The holder of a permit with `lock` sees \
            the locks at its paths.",
        scope: Some(|state, caller, _| any_permits(RIGHT, state, caller)),
        since_level: feature_level::LEASES,
        ..Declaration::READ
    },
    run: |run| Box::pin(lock_holders(run)),
};

pub(crate) static BREAK: Job = Job {
    declaration: Declaration {
        name: "lock_break",
        group: "configuration",
        summary: "Take the lock of an application from its holders",
        description: "Stops the renewals of the lock's holders. The lock passes on when they have \
            noticed that, or when their time ends. A session of Consul without a TTL ends at once. \
            A session loses all of its locks, so you need the right `lock` to each. This job \
            needs a reason. Returns the rows of `lock_holders` for the locks that are lost.",
        params: Args::PARAMS,
        examples: &[r#"{"name": "report"}"#],
        needs_reason: true,
        scope: Some(|state, caller, _| any_permits(RIGHT, state, caller)),
        since_level: feature_level::LEASES,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(lock_break(run)),
};

/// The holds of the keys that the caller may lock.
fn holds<'a>(run: &Run, state: &'a State) -> Vec<(&'a str, &'a Holder)> {
    let caller = run.caller_and_time();
    let access = state.lease_access(caller.user, caller.now);
    let held = state.leases.keys.iter().filter(|(_, key)| !key.holders.is_empty());
    let own = held.filter(|(name, _)| access.may_lock(name));
    own.flat_map(|(name, key)| key.holders.iter().map(|holder| (&**name, holder))).collect()
}

fn row(state: &State, (key, holder): &(&str, &Holder)) -> Value {
    let session = &state.leases.sessions[&holder.session];
    json!({
        "name": name_of(key),
        "user": session.user,
        "host": session.terms.host,
        "address": session.address,
        "since": holder.since,
        "fence": holder.fence,
        "ttl_s": session.terms.ttl_ms / 1000,
        "state": session.broken.as_deref().unwrap_or("held"),
    })
}

async fn lock_holders(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    Ok(holds(&run, &state).iter().map(|hold| row(&state, hold)).collect())
}

async fn lock_break(run: Run) -> Result<Value, JobError> {
    let (state, name) = (run.state(), Args::read(run.params()).name);
    let mut holds = holds(&run, &state);
    let named = holds.iter().filter(|(key, _)| is_named(key, name));
    let ids = Vec::from_iter(named.map(|(_, holder)| holder.session.to_string()));
    if ids.is_empty() {
        let why = format!("nobody holds a lock {name} of yours; lock_holders shows those");
        return Err(JobError::Failed(why));
    }
    holds.retain(|(_, holder)| ids.iter().any(|id| **id == *holder.session));
    if holds.len() < ids.iter().map(|id| state.leases.sessions[id.as_str()].keys.len()).sum() {
        let why = "its session also holds a lock that is not yours: ask an administrator";
        return Err(JobError::Declined(why.to_owned()));
    }
    run.add_state_write(PlannedStateWrite::BreakSessions { ids });
    // A plan thus breaks no later holder.
    for (key, Holder { fence, session, .. }) in &holds {
        let Session { user, terms, .. } = &*state.leases.sessions[session];
        let old = Some(json!({"user": user, "host": terms.host, "fence": fence}));
        let path = format!("locks/{}", escape(name_of(key)));
        let change = Box::new(Change { op: ChangeOp::Remove, path, old, value: None });
        run.add_state_write(PlannedStateWrite::Shown { change });
    }
    Ok(holds.iter().map(|hold| row(&state, hold)).collect())
}
