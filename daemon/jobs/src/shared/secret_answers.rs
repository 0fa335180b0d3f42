//! Refuses a value that looks like a secret, until its caller says whether it is one.
//!
//! No job erases a record, so the check runs before a call becomes a job. The answer is stored as
//! the path's mark, in the revision of the value.

use super::app_config_writes::{secret_paths, value_at};
use super::config_path_permits::{MARK_SECRETS, check_size_of_marks, permitted_paths};
use super::likely_secrets::{deciding_key, find};
use super::secret_marks::{self, Schemas, is_declared_plain};
use crate::framework::error::list_some;
use crate::framework::params::{Strings, params};
use crate::{JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_core::config::path::without_descendants;
use tiebeam_core::config::validation::is_secret;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::job::value_access::ValueAccess;
use tiebeam_core::{ConfigPath, ConfigTree, State};
use tiebeam_proto::RpcError;
use tiebeam_proto::error::shown;
use tiebeam_proto::limits::VALUE_PATH_BYTES_MAX;
use tiebeam_proto::record::is_hidden_secret;

/// The most paths that one refusal lists. A caller who answers them learns the next ones.
const LISTED_MAX: usize = 1000;
const NAMED_MAX: usize = 20;

params! { struct Args<'a> {
    /// the paths among these values that are secrets; they are encrypted, now and from now on
    secrets: Strings<'a> = optional(Lines);
    /// the paths among these values that only look like secrets; they are stored in clear, now and
    /// from now on
    plain: Strings<'a> = optional(Lines);
}}

type Values<'a> = [(ConfigPath, &'a Value)];

struct Answers {
    secrets: BTreeSet<ConfigPath>,
    plain: BTreeSet<ConfigPath>,
}

impl Answers {
    fn read(params: &Params, values: &Values<'_>) -> Result<Answers, RpcError> {
        let args = Args::read(params);
        let parse = |field: &str, texts: Strings<'_>| -> Result<_, RpcError> {
            let paths = texts.iter().map(|text| {
                let path = ConfigPath::parse(text).ok().filter(|at| given_at(values, at).is_some());
                path.ok_or_else(|| {
                    RpcError::invalid(field, format!("this call has no value for {}", shown(text)))
                        .hint("write each path from its top, such as app/db/password, without `*`")
                })
            });
            Ok(without_descendants(&paths.collect::<Result<_, _>>()?))
        };
        Ok(Answers { secrets: parse("secrets", args.secrets)?, plain: parse("plain", args.plain)? })
    }

    /// Leaves out the answers that `config` has already.
    fn new_in(mut self, config: &ConfigTree) -> Answers {
        self.secrets.retain(|at| !secret_marks::is_marked(config, at));
        self.plain.retain(|at| !is_declared_plain(config, at));
        self
    }

    fn is_empty(&self) -> bool {
        self.secrets.is_empty() && self.plain.is_empty()
    }
}

fn given_at<'a>(values: &Values<'a>, at: &ConfigPath) -> Option<&'a Value> {
    let (path, value) = values.iter().find(|(path, _)| path.covers(at))?;
    value_at(value, path, at)
}

pub(crate) fn has_secrets(params: &Params) -> bool {
    !Args::read(params).secrets.is_empty()
}

/// The lock of a call that stores a mark.
pub(crate) fn lock(state: &State, params: &Params, access: &ValueAccess<'_>) -> Option<PathLock> {
    let new = Answers::read(params, &access.given()).ok()?.new_in(&state.config);
    (!new.is_empty()).then(|| PathLock::write("schemas"))
}

/// Checks a call of a job that takes values.
pub(crate) fn check_values(
    state: &State,
    params: &Params,
    access: &ValueAccess<'_>,
) -> Result<(), RpcError> {
    let values = access.given();
    let answers = Answers::read(params, &values)?;
    for at in &answers.plain {
        let marked = secret_paths(&state.config, at, given_at(&values, at).unwrap_or_default());
        if let Some(secret) = marked.first().or(answers.secrets.get(at)) {
            return Err(RpcError::invalid("plain", format!("{secret} is a secret"))
                .hint("leave out --plain. Only a schema with `secret: false` removes a mark"));
        }
    }
    let mut suspects = suspects(&state.config, &values);
    suspects.retain(|at| !at.is_within(&answers.secrets) && !at.is_within(&answers.plain));
    refuse(access.param, &suspects).map_err(|error| {
        error.hint(
            "add --secret to encrypt it, or --plain if it is no secret. In a call, list its path \
             in `secrets` or in `plain`",
        )
    })
}

/// Names the paths, and never their values. The caller adds the way out as a hint.
pub(crate) fn refuse(field: &str, suspects: &[ConfigPath]) -> Result<(), RpcError> {
    if suspects.is_empty() {
        return Ok(());
    }
    let text = format!(
        "this looks like a secret, and the history would keep it in clear: {}",
        list_some(suspects, NAMED_MAX)
    );
    let paths = suspects.iter().take(LISTED_MAX).map(ConfigPath::to_string).collect();
    Err(RpcError { paths, ..RpcError::invalid(field, text) })
}

/// The paths at which these values would put a new likely secret in clear.
pub(crate) fn suspects(config: &ConfigTree, values: &Values<'_>) -> Vec<ConfigPath> {
    let mut all = Vec::new();
    for (path, value) in values {
        let mut found = Vec::new();
        collect_guesses(path.clone(), value, &mut found);
        found.retain(|(at, value)| config.redacted_value(at).as_ref() != Some(value));
        if !found.is_empty() {
            let marked = BTreeSet::from_iter(secret_paths(config, path, value));
            let paths = found.into_iter().map(|(at, _)| at);
            all.extend(paths.filter(|at| !at.is_within(&marked) && !is_declared_plain(config, at)));
        }
    }
    all
}

/// A list is one value of the configuration, so a secret inside it gives the list's path.
fn collect_guesses<'a>(at: ConfigPath, value: &'a Value, found: &mut Vec<(ConfigPath, &'a Value)>) {
    match value.as_object() {
        Some(_) if is_hidden_secret(value) => {}
        Some(members) if at.as_str().len() <= VALUE_PATH_BYTES_MAX => {
            members.iter().for_each(|(key, it)| collect_guesses(at.child(key), it, found));
        }
        _ => {
            let mut names = at.as_str().rsplit('/');
            let key = names.next().unwrap_or_default();
            if !find(&deciding_key(names.next().unwrap_or_default(), key), value).is_empty() {
                found.push((at, value));
            }
        }
    }
}

/// Stores the call's answers as marks, and then its values by `write_values`.
pub(crate) fn store(
    run: &Run,
    access: &ValueAccess<'_>,
    write_values: impl FnOnce() -> Result<(), JobError>,
) -> Result<(), JobError> {
    let (state, params) = (run.state(), run.params());
    // A secret may have been deleted while this job waited.
    check_values(&state, params, access)?;
    let values = access.given();
    let new = Answers::read(params, &values)?.new_in(&state.config);
    mark_secrets(run, &Vec::from_iter(new.secrets.iter().cloned()))?;
    mark_plain(run, &Vec::from_iter(new.plain))?;
    write_values()?;
    for at in &new.secrets {
        if run.config().get(at).is_some_and(|node| !node.is_sealed()) {
            return Err(JobError::Failed(format!("{at} is one secret: set it as a whole")));
        }
        let stored = state.config.get(at).filter(|node| !node.is_sealed());
        if stored.is_some() && state.config.redacted_value(at).as_ref() == given_at(&values, at) {
            run.warn(format!("the history has this value of {at} in clear: set a new one"));
        }
    }
    Ok(())
}

fn mark_secrets(run: &Run, secrets: &[ConfigPath]) -> Result<(), JobError> {
    if secrets.is_empty() {
        return Ok(());
    }
    let permitted = permitted_paths(run, MARK_SECRETS);
    let is_outside = |at: &&ConfigPath| permitted.as_ref().is_some_and(|own| !at.is_within(own));
    if let Some(at) = secrets.iter().find(is_outside) {
        return Err(JobError::Declined(format!(
            "to mark {at} as a secret, your permit needs {MARK_SECRETS} in `may`: ask an \
             administrator for that, or to mark it"
        )));
    }
    secret_marks::write(run, &secret_marks::schemas_with(run, None, secrets, permitted.as_ref())?)?;
    check_size_of_marks(run, &[MARK_SECRETS], secrets)
}

fn mark_plain(run: &Run, plain: &[ConfigPath]) -> Result<(), JobError> {
    if plain.is_empty() {
        return Ok(());
    }
    let config = run.config();
    let mut schemas = Schemas::new();
    for at in plain {
        let stored = secret_marks::stored_at(&config, at).filter(|schema| *schema != true);
        let mut schema = stored.unwrap_or(json!({}));
        if schema.is_object() && !is_secret(&schema) {
            schema["secret"] = false.into();
            schemas.insert(at.clone(), Some(schema));
        }
    }
    secret_marks::write(run, &schemas)?;
    check_size_of_marks(run, &["config_set", "config_merge"], plain)
}
