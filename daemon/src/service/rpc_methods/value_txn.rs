//! Plans a transaction of Consul's API on values. Its steps run in order on a copy of one State.
//! What they write becomes one `config_change`, which expects all that they have read.

use super::caller_name;
use super::key_reads::{parse_key, read_in};
use super::leases::check_level;
use super::value_watch::{Consistency, Interest, confirm};
use crate::engine::Engine;
use crate::engine::config_read_permission::authorize_job;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tiebeam_core::config::keys::{has_leaf, index_of, matching};
use tiebeam_core::config::path::without_descendants;
use tiebeam_core::config::tree::TreeError;
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::RpcError;
use tiebeam_proto::keys::{KeyMatch, Operation, Verb, rule_of_prefix};
use tiebeam_proto::limits::CALL_BYTES_MAX;
use tiebeam_proto::locks::{Cause, Refusal};
use tiebeamd_front::consul::{FLAGS, FOLDER, Key, NOT_TEXT, Plan};
use tiebeamd_front::service_trait::RpcCallContext;
use tokio::time::Instant;

struct Transaction<'a> {
    engine: &'a Arc<Engine>,
    call: &'a RpcCallContext,
    /// It has the writes so far, under the next revision.
    draft: State,
    set: BTreeMap<ConfigPath, Value>,
    deleted: BTreeSet<ConfigPath>,
    read: BTreeSet<ConfigPath>,
    results: Vec<Key>,
}

fn invalid(why: impl std::fmt::Display) -> RpcError {
    RpcError::new(tiebeam_proto::ErrorCode::InvalidParameter, why.to_string())
}

impl Transaction<'_> {
    async fn read(
        &mut self,
        path: &ConfigPath,
        rule: KeyMatch,
        has_values: bool,
    ) -> Result<Vec<Key>, RpcError> {
        let (engine, call, paths) = (self.engine, self.call, std::slice::from_ref(path));
        let asked = Interest { engine, call, paths, rule, lock_keys: None };
        let (keys, paths) = read_in(asked, &self.draft, has_values).await?;
        self.read.extend(paths);
        Ok(keys)
    }

    fn set(&mut self, path: ConfigPath, step: &Operation) -> Result<(), RpcError> {
        let bytes = STANDARD.decode(&step.value).map_err(invalid)?;
        let text = String::from_utf8(bytes).map_err(|_| invalid(NOT_TEXT))?;
        match (step.flags, step.key.ends_with('/')) {
            (1.., _) => return Err(invalid(FLAGS)),
            (_, true) if !text.is_empty() => return Err(invalid(FOLDER)),
            (_, true) => {}
            _ if self
                .draft
                .config
                .get(&path)
                .is_some_and(|it| it.as_map().is_some() && has_leaf(it)) =>
            {
                return Err(invalid(format!("{path} has keys below it: delete them first")));
            }
            _ => {
                let (text, revision) = (Value::from(text), self.draft.revision + 1);
                // Without the old leaf, the same text gets the new revision too.
                let config = self.draft.config.without_path(&path, revision).map_err(invalid)?;
                self.draft.config = config.set(&path, &text, revision).map_err(invalid)?;
                self.set.insert(path, text);
            }
        }
        self.results.push(Key::new(step.key.clone(), &[], 0));
        Ok(())
    }

    fn delete(&mut self, path: &ConfigPath, rule: KeyMatch) -> Result<(), TreeError> {
        let matches = matching(&self.draft.config, path, rule).into_iter().map(|(path, _)| path);
        let mut paths = Vec::from_iter(matches);
        // Another call may create it before the job runs.
        paths.extend(self.draft.config.get(path).is_none().then(|| path.clone()));
        for path in paths {
            self.draft.config = self.draft.config.without_path(&path, self.draft.revision + 1)?;
            self.set.retain(|at, _| !path.covers(at));
            self.deleted.insert(path);
        }
        Ok(())
    }

    /// Returns the condition that does not hold.
    async fn operate(&mut self, step: &Operation) -> Result<Option<String>, RpcError> {
        let Operation { verb, key, .. } = step;
        let (path, is_folder) = (parse_key(key)?, key.ends_with('/'));
        let mut found = None;
        // The errors of the draft must not tell what others have stored.
        if verb.writes() {
            let job = if verb.sets() { "config_set" } else { "config_delete" };
            authorize_job(self.engine, &self.draft, caller_name(self.call), job, (&path, false))?;
        }
        match verb {
            _ if self.draft.is_lock_key(key) => {
                return Err(invalid("the lock prefixes have just changed: call again"));
            }
            Verb::Lock | Verb::Unlock | Verb::CheckSession => {
                let why = "only a key below the general setting locks.prefixes has a session";
                return Err(invalid(why));
            }
            Verb::GetTree => {
                let keys = self.read(&path, rule_of_prefix(key), true).await?;
                self.results.extend(keys);
            }
            Verb::DeleteTree => {
                // The job deletes the names that match now, so it must find them unchanged.
                if !is_folder {
                    self.read(&path, KeyMatch::Prefix, false).await?;
                }
                self.delete(&path, rule_of_prefix(key)).map_err(invalid)?;
            }
            Verb::Set => {}
            _ => {
                let has_value = verb.shows_values() && !is_folder;
                found =
                    self.read(&path, KeyMatch::Key, has_value).await?.pop().filter(|_| !is_folder);
            }
        }
        if let Some(why) = step.unmet_condition(found.as_ref().map_or(0, |it| it.modify_index)) {
            return Ok(Some(why));
        }
        match verb {
            Verb::Set | Verb::Cas => self.set(path, step)?,
            Verb::Delete | Verb::DeleteCas if !is_folder => {
                self.delete(&path, KeyMatch::Key).map_err(invalid)?;
            }
            Verb::Get | Verb::GetOrEmpty | Verb::CheckIndex => {
                self.results.push(found.unwrap_or_else(|| Key::new(key.clone(), &[], 0)));
            }
            _ => {}
        }
        Ok(None)
    }

    fn into_plan(self, state: &State) -> Plan {
        let newest = index_of(state, state.revision);
        let mut keys = self.results;
        for key in keys.iter_mut().filter(|key| key.modify_index > newest) {
            (key.create_index, key.modify_index) = (0, 0);
        }
        let text = |path: &ConfigPath| path.as_str().to_owned();
        let expect =
            self.read.iter().map(|at| (text(at), state.config.revision_at(at).unwrap_or(0)));
        let change = (!self.set.is_empty() || !self.deleted.is_empty()).then(|| {
            json!({
                "set": BTreeMap::from_iter(self.set.iter().map(|(at, value)| (text(at), value))),
                "delete": Vec::from_iter(without_descendants(&self.deleted).iter().map(text)),
                "expect": BTreeMap::from_iter(expect),
                "as_text": true,
            })
        });
        Plan { revision: state.revision, keys, change }
    }
}

/// # Errors
/// A step breaks a rule or lacks a right, or this node cannot confirm its State.
pub async fn plan(
    engine: Arc<Engine>,
    call: RpcCallContext,
    steps: Vec<Operation>,
) -> Result<Result<Plan, Refusal>, RpcError> {
    let (state, _) = confirm(&engine, Consistency::Linearizable, Instant::now()).await?;
    check_level(&state)?;
    let (set, deleted, read, results) = Default::default();
    let draft = State::clone(&state);
    let mut all = Transaction { engine: &engine, call: &call, draft, set, deleted, read, results };
    for (at, step) in steps.iter().enumerate() {
        if let Some(why) = all.operate(step).await? {
            return Ok(Err(Refusal { at, ..Cause::Unmet.because(why) }));
        }
        if all.results.iter().flat_map(|it| &it.value).map(String::len).sum::<usize>()
            > CALL_BYTES_MAX
        {
            return Ok(
                Err(Cause::Full.because("the answer would exceed 8 MiB: read less at once")),
            );
        }
    }
    Ok(Ok(all.into_plan(&state)))
}

pub async fn add_indexes(engine: Arc<Engine>, mut keys: Vec<Key>, revision: u64) -> Vec<Key> {
    let is_behind = || engine.applied.state().revision < revision;
    if is_behind() {
        engine.catch_up_to(Instant::now()).await;
    }
    let (is_behind, state) = (is_behind(), engine.applied.state());
    for key in keys.iter_mut().filter(|key| key.modify_index == 0) {
        let found = parse_key(&key.name).ok().and_then(|path| state.config.revision_at(&path));
        let found = if is_behind { Some(revision) } else { found };
        let index = found.map_or(0, |found| index_of(&state, found.min(revision)));
        (key.create_index, key.modify_index) = (index, index);
    }
    keys
}
