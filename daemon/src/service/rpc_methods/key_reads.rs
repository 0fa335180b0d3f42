//! The read behind Consul's API: the leaves that match, with their indexes, from one State.

use super::value_watch::{Consistency, Interest, Reading, wait_until};
use super::watch_rights::{check_ending, check_paths};
use super::{caller_name, secret_reveal};
use crate::engine::Engine;
use crate::engine::config_read_permission::authorize;
use crate::engine::secret_reads::open_secret;
use serde_json::Value;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tiebeam_core::config::keys::{self, Subtree, index_of};
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::{RpcError, canonical};
use tiebeamd_front::consul::{Key, KeyListing, KeyQuery};
use tiebeamd_front::service_trait::RpcCallContext;
use tokio::time::Instant;

struct KeyRead<'a> {
    engine: &'a Arc<Engine>,
    call: &'a RpcCallContext,
    query: &'a KeyQuery,
    path: ConfigPath,
    /// The matches when the call began to sleep.
    known: OnceLock<Vec<Subtree>>,
}

impl KeyRead<'_> {
    /// A delete raises this index too, so no tombstones are needed.
    fn index(&self, state: &State) -> u64 {
        let container = keys::container(&self.path, self.query.rule);
        index_of(state, state.config.revision_at_or_above(&container))
    }

    /// Leaves out the neighbours that the caller may not read.
    fn matches(&self, state: &State) -> Vec<Subtree> {
        let mut all = keys::matching(&state.config, &self.path, self.query.rule);
        let user = caller_name(self.call);
        all.retain(|(at, _)| {
            *at == self.path || authorize(self.engine, state, user, at, false).is_ok()
        });
        all
    }

    fn is_due(&self, state: &State) -> bool {
        let Some(index) = self.query.index else { return true };
        let is_current = || (self.index(state)..=index_of(state, state.revision)).contains(&index);
        if self.known.get().is_none() && !is_current() {
            return true;
        }
        let matches = self.matches(state);
        *self.known.get_or_init(|| matches.clone()) != matches
    }

    /// A hash or a gap would start a service with a wrong password, so the whole read fails.
    fn check_reveal(&self, reading: &Reading, at: &ConfigPath) -> Result<(), RpcError> {
        secret_reveal::check_right(self.engine, self.call, &reading.state, at)?;
        if reading.is_stale {
            return Err(RpcError::stale_secret());
        }
        Ok(())
    }

    async fn list(&self, reading: &Reading) -> Result<Vec<Key>, RpcError> {
        let state = &*reading.state;
        let (mut leaves, mut hashes, mut listed) = (Vec::new(), Vec::new(), Vec::new());
        self.matches(state).into_iter().for_each(|it| keys::collect_leaves(it, &mut leaves));
        for (at, node) in leaves {
            let mut value =
                if self.query.needs_values { node.to_redacted_value() } else { Value::Null };
            if self.query.needs_values
                && (node.is_sealed() || tiebeam_jobs::has_withheld_part(&state.config, &at, &value))
            {
                self.check_reveal(reading, &at)?;
                hashes.push(std::mem::replace(&mut value, open_secret(self.engine, state, &at)?));
            }
            let text = match value {
                Value::String(text) => text,
                Value::Null => String::new(),
                typed => typed.to_string(),
            };
            let name = Vec::from_iter(at.segments().skip(1)).join("/");
            listed.push(Key { name, index: index_of(state, node.revision()), text });
        }
        if !hashes.is_empty() {
            let version = canonical::digest(&hashes.into());
            secret_reveal::record_read(self.engine, self.call, &self.path, &version).await;
        }
        listed.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(listed)
    }
}

/// # Errors
/// The path is malformed or not the caller's, or this node cannot confirm its State.
pub async fn read_keys(
    engine: Arc<Engine>,
    call: RpcCallContext,
    query: KeyQuery,
) -> Result<KeyListing, RpcError> {
    let path = ConfigPath::parse(&query.path)
        .map_err(|why| RpcError::invalid("key", format!("this is no key: {why}")))?;
    let read =
        KeyRead { engine: &engine, call: &call, query: &query, path, known: OnceLock::new() };
    let paths = std::slice::from_ref(&read.path);
    let interest = Interest { engine: &engine, call: &call, paths, rule: query.rule };
    let consistency = Consistency::on_any_node(&engine, query.allows_stale);
    let until = Instant::now() + if query.index.is_some() { query.wait } else { Duration::ZERO };
    let is_due = |state: Arc<State>| {
        std::future::ready(check_paths(&interest, &state).map(|()| read.is_due(&state)))
    };
    let reading = check_ending(&interest, wait_until(&interest, consistency, until, is_due).await)?;
    let keys = read.list(&reading).await?;
    let age = reading.is_stale.then(|| engine.shared_read_index.age().unwrap_or(Duration::MAX));
    Ok(KeyListing { index: read.index(&reading.state), age, keys })
}
