//! The read behind Consul's API: the leaves that match and are the caller's, from one State.

use super::value_watch::{Consistency, Interest, Reading, wait_until};
use super::watch_rights::{Refusal, check_ending, check_paths};
use super::{caller_name, secret_reveal};
use crate::engine::Engine;
use crate::engine::config_read_permission::{authorize, first_denial};
use crate::engine::key_listings::{self, Listing};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tiebeam_core::config::keys::{self, Subtree, index_of};
use tiebeam_core::job::declaration::Caller;
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::keys::{KeyMatch, path_of_key};
use tiebeam_proto::{ErrorCode, RpcError};
use tiebeamd_front::consul::{Key, KeyListing, KeyQuery};
use tiebeamd_front::service_trait::RpcCallContext;
use tokio::time::Instant;

/// The keys that a caller gets.
#[derive(PartialEq)]
struct Scope {
    paths: Vec<ConfigPath>,
    /// `None` stands for all keys at or below the paths.
    rule: Option<KeyMatch>,
}

impl Scope {
    fn matches(&self, state: &State) -> Vec<Subtree> {
        let of_path = |path: &ConfigPath| match self.rule {
            Some(rule) => keys::matching(&state.config, path, rule),
            None => Vec::from_iter(state.config.get(path).map(|it| (path.clone(), it.clone()))),
        };
        self.paths.iter().flat_map(of_path).collect()
    }

    /// A delete raises this index too, so no tombstones are needed.
    fn index(&self, state: &State) -> u64 {
        let rule = self.rule.unwrap_or(KeyMatch::Below);
        let revision = |path| state.config.revision_at_or_above(&keys::container(path, rule));
        index_of(state, self.paths.iter().map(revision).max().unwrap_or(0))
    }
}

struct KeyRead<'a> {
    /// The path that the caller has spelt.
    asked: Interest<'a>,
    index: Option<u64>,
    /// The matches when the call began to sleep.
    known: OnceLock<Vec<Subtree>>,
}

impl KeyRead<'_> {
    /// A listing shows the permitted paths that match it. Without one it is refused, because a 404
    /// would start a service with a forgotten permit without its values.
    fn scope(&self, state: &State) -> Result<Scope, Refusal> {
        let Interest { engine, call, paths, rule, .. } = self.asked;
        let (path, user) = (&paths[0], caller_name(call));
        let whole = Scope { paths: paths.to_vec(), rule: Some(rule) };
        if rule != KeyMatch::Key {
            if authorize(engine, state, user, &keys::container(path, rule), false).is_ok() {
                return Ok(whole);
            }
            let caller = Caller { user, now: engine.now_for_expiry() };
            let permitted = tiebeam_jobs::paths_of_read_permits(state, caller);
            let is_within = |own: &&ConfigPath| keys::is_matched(own, path, rule);
            let parts = Vec::from_iter(permitted.iter().filter(is_within).cloned());
            if !parts.is_empty() {
                check_paths(&Interest { paths: &parts, ..self.asked }, state)?;
                return Ok(Scope { paths: parts, rule: None });
            }
            let is_empty = || !whole.matches(state).iter().any(|(_, node)| keys::has_leaf(node));
            if permitted.iter().any(|own| keys::extends(path, own)) && is_empty() {
                return Ok(whole);
            }
        }
        check_paths(&self.asked, state)?;
        // The right to a path is none to its neighbours.
        Ok(Scope { rule: whole.rule.filter(|it| *it != KeyMatch::Prefix), ..whole })
    }

    /// `watched` is the scope whose changes wake the call.
    fn is_due(&self, state: &State, watched: Option<&Scope>) -> Result<bool, Refusal> {
        let scope = self.scope(state)?;
        let Some(index) = self.index.filter(|_| watched == Some(&scope)) else { return Ok(true) };
        let is_current = || (scope.index(state)..=index_of(state, state.revision)).contains(&index);
        if self.known.get().is_none() && !is_current() {
            return Ok(true);
        }
        let matches = scope.matches(state);
        Ok(*self.known.get_or_init(|| matches.clone()) != matches)
    }

    /// A hash or a gap would start a service with a wrong password, so the whole read fails.
    async fn reveal(
        &self,
        state: &State,
        is_stale: bool,
        listing: &Listing,
    ) -> Result<(), RpcError> {
        let Interest { engine, call, paths, .. } = self.asked;
        if listing.secrets.is_empty() {
            return Ok(());
        }
        let mut secrets = listing.secrets.iter();
        while let Some((at, _)) = first_denial(engine, state, caller_name(call), &mut secrets, true)
        {
            secret_reveal::check_right(engine, call, state, at)?;
        }
        if is_stale {
            return Err(RpcError::stale_secret());
        }
        secret_reveal::record_read(engine, call, &paths[0], &listing.version).await;
        Ok(())
    }
}

pub(super) fn parse_key(key: &str) -> Result<ConfigPath, RpcError> {
    ConfigPath::parse(&path_of_key(key))
        .map_err(|why| RpcError::invalid("key", format!("this is no key: {why}")))
}

/// The store was chosen before the read was confirmed.
pub(super) fn check_store(state: &State, query: &KeyQuery) -> Result<(), RpcError> {
    if state.is_lock_key(&query.key) == query.is_lock_key {
        return Ok(());
    }
    Err(RpcError::new(ErrorCode::TooBusy, "the lock prefixes have just changed").hint("call again"))
}

/// For a transaction: the caller's keys that match in this State, and the paths that were read.
pub(super) async fn read_in(
    asked: Interest<'_>,
    state: &State,
    has_values: bool,
) -> Result<(Vec<Key>, Vec<ConfigPath>), RpcError> {
    let read = KeyRead { asked, index: None, known: OnceLock::new() };
    let scope = check_ending(&asked, read.scope(state).map(Some))?;
    let matches = scope.matches(state);
    let paths = match scope.rule {
        Some(KeyMatch::Prefix) => matches.iter().map(|(path, _)| path.clone()).collect(),
        _ => scope.paths,
    };
    let listing = key_listings::build(asked.engine, state, matches, has_values)?;
    read.reveal(state, false, &listing).await?;
    Ok((listing.keys.to_vec(), paths))
}

/// # Errors
/// The path is malformed or not the caller's, or this node cannot confirm its State.
pub async fn read_keys(
    engine: Arc<Engine>,
    call: RpcCallContext,
    query: KeyQuery,
) -> Result<KeyListing, RpcError> {
    let path = parse_key(&query.key)?;
    let asked = Interest {
        engine: &engine,
        call: &call,
        paths: &[path],
        rule: query.rule,
        lock_keys: None,
    };
    let read = KeyRead { asked, index: query.index, known: OnceLock::new() };
    let watched = query.index.and_then(|_| read.scope(&engine.applied.state()).ok());
    let interest = watched.as_ref().map_or(asked, |Scope { paths, rule }| Interest {
        paths,
        rule: rule.unwrap_or(KeyMatch::Below),
        ..asked
    });
    let consistency = Consistency::on_any_node(&engine, query.allows_stale);
    let until = Instant::now() + if query.index.is_some() { query.wait } else { Duration::ZERO };
    let is_due = |state: Arc<State>| {
        let is_sleeper = query.index.is_some();
        std::future::ready(if is_sleeper {
            read.is_due(&state, watched.as_ref())
        } else {
            Ok(true)
        })
    };
    let ending = wait_until(&interest, consistency, until, is_due).await;
    let scoped = |reading: Reading| Ok((read.scope(&reading.state)?, reading));
    let (scope, reading) = check_ending(&asked, ending.and_then(|it| it.map(scoped).transpose()))?;
    let state = &*reading.state;
    check_store(state, &query)?;
    let listing = key_listings::list(&engine, state, scope.matches(state), &query)?;
    read.reveal(state, reading.is_stale, &listing).await?;
    Ok(KeyListing {
        index: scope.index(state),
        age: reading.age(&engine),
        keys: listing.keys.clone(),
    })
}
