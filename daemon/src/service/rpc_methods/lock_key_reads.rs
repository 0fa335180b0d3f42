//! Reads and watches lock keys for Consul's API, on any node.

use super::consul_leases::open;
use super::key_reads::{check_store, parse_key};
use super::value_watch::{Consistency, Interest, wait_until};
use super::watch_rights::check_ending;
use super::{caller_name, leases};
use crate::engine::Engine;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::leases::{LeaseResult, Shown};
use tiebeam_proto::RpcError;
use tiebeam_proto::keys::KeyMatch;
use tiebeam_proto::locks::Refusal;
use tiebeamd_front::consul::{KeyListing, KeyQuery, Keys};
use tiebeamd_front::service_trait::RpcCallContext;
use tokio::time::Instant;

fn matches(engine: &Engine, call: &RpcCallContext, query: &KeyQuery, state: &State) -> LeaseResult {
    let access = state.lease_access(caller_name(call), engine.now_for_expiry());
    let found = match query.rule {
        KeyMatch::Key => {
            access.check_read(&query.key)?;
            Vec::from_iter(state.leases.keys.get_key_value(query.key.as_str()))
        }
        _ => access.list(&state.leases, &query.key)?,
    };
    let has_value = query.needs_values;
    Ok(found
        .into_iter()
        .map(|(name, key)| Shown { name: name.clone(), key: key.clone(), has_value })
        .collect())
}

/// Patroni compares this header with the key's `ModifyIndex`.
fn index(query: &KeyQuery, state: &State, found: &[Shown]) -> u64 {
    let only = found.first().filter(|_| query.rule == KeyMatch::Key);
    only.map_or(state.leases.index(), |it| it.key.modify_index)
}

/// # Errors
/// This node cannot confirm its State.
pub async fn read(
    engine: Arc<Engine>,
    call: RpcCallContext,
    query: KeyQuery,
) -> Result<Result<KeyListing, Refusal>, RpcError> {
    // No value lies at this path, but its watchers wake when a right may be gone.
    let paths = &[parse_key(&query.key).unwrap_or_default()];
    let lock_keys = query.index.map(|_| query.key.as_str());
    let interest = Interest { engine: &engine, call: &call, paths, rule: KeyMatch::Key, lock_keys };
    let known = OnceLock::new();
    let is_due = |state: &State| {
        let Some(asked) = query.index else { return true };
        let Ok(found) = matches(&engine, &call, &query, state) else { return true };
        let is_current = || (index(&query, state, &found)..=state.leases.index()).contains(&asked);
        known.get().is_none() && !is_current() || *known.get_or_init(|| found.clone()) != found
    };
    let consistency = Consistency::on_any_node(&engine, query.allows_stale);
    let until = Instant::now() + if query.index.is_some() { query.wait } else { Duration::ZERO };
    let wait = wait_until(&interest, consistency, until, |it| std::future::ready(Ok(is_due(&it))));
    let reading = check_ending(&interest, wait.await)?;
    check_store(&reading.state, &query)?;
    let found = match matches(&engine, &call, &query, &reading.state) {
        Ok(found) => found,
        Err(refusal) => return Ok(Err(leases::audited(&engine, &call, refusal))),
    };
    if reading.is_stale && found.iter().any(|it| it.has_value && it.key.bytes > 0) {
        return Err(RpcError::stale_secret());
    }
    let keys = found.iter().map(|it| open(&engine, it)).collect::<Result<_, _>>()?;
    let (index, age) = (index(&query, &reading.state, &found), reading.age(&engine));
    Ok(Ok(KeyListing { index, age, keys: Arc::new(Keys::new(keys)) }))
}
