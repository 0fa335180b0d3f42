//! Refuses a value that looks like a secret, until its caller says whether it is one.
//!
//! No job erases a record, so the check runs before a call becomes a job. The answer is stored as
//! the path's mark, in the revision of the value.

use super::app_config_writes::{secret_paths, value_at};
use super::config_path_permits::{MARK_SECRETS, check_size_of_marks, permitted_paths};
use super::likely_secrets::{self, deciding_key};
use super::replaced_maps;
use super::secret_marks::{self, is_declared_plain, is_in_plain_map};
use crate::framework::error::list_some;
use crate::framework::params::{Strings, params};
use crate::{JobError, Run};
use serde_json::Value;
use std::collections::BTreeSet;
use tiebeam_core::config::path::without_descendants;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::job::value_access::ValueAccess;
use tiebeam_core::{ConfigPath, ConfigTree, State};
use tiebeam_proto::RpcError;
use tiebeam_proto::error::shown;
use tiebeam_proto::limits::VALUE_PATH_BYTES_MAX;
use tiebeam_proto::record::is_hidden_secret;
use tiebeam_proto::shell::shell_quote;

/// The most paths that one refusal lists. A caller who answers them learns the next ones.
const LISTED_MAX: usize = 1000;
const NAMED_MAX: usize = 20;

params! { struct Args<'a> {
    /// the paths among these values that are secrets; they are encrypted, now and from now on
    secrets: Strings<'a> = optional(Lines);
    /// the paths among these values that only look like secrets; they are stored in clear, now and
    /// from now on
    plain: Strings<'a> = optional(Lines);
    /// refuse a new likely secret also at a path that an earlier call has named in `plain`
    recheck: bool = optional(Bool);
    /// let a value that replaces a map remove the secrets that it lacks
    remove_secrets: bool = optional(Bool);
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
    let args = Args::read(params);
    if !args.remove_secrets {
        let unnamed = replaced_maps::unnamed_secrets(&state.config, access);
        replaced_maps::refuse(access.param, &unnamed).map_err(|mut error| {
            error.hint = error.hint.map(|it| it + ". A call can give `remove_secrets: true`");
            error
        })?;
    }
    let is_open =
        |at: &ConfigPath| !at.is_within(&answers.secrets) && !at.is_within(&answers.plain);
    let (mut new, mut answered) = (Vec::new(), Vec::new());
    for guess in guesses(&state.config, &values).into_iter().filter(|it| is_open(&it.at)) {
        if guess.is_answered { &mut answered } else { &mut new }.push(guess.at);
    }
    refuse(access.param, &new).map_err(|error| {
        let paths = serde_json::json!(error.paths[..new.len().min(NAMED_MAX)]);
        error.hint(format!(
            "add --secrets '{paths}' to encrypt it, or give that list to --plain if it is no \
             secret. In a call, these are the parameters `secrets` and `plain`"
        ))
    })?;
    // Without `paths`, no client answers by itself: a mark could cut off the value's readers.
    refuse(access.param, if args.recheck { &answered } else { &[] }).map_err(|error| {
        let paths = shell_quote(&error.paths[..answered.len().min(NAMED_MAX)].join(","));
        RpcError { paths: Box::default(), ..error }.hint(format!(
            "an earlier change has called this plain. Add --secret={paths} to encrypt it, or \
             --plain={paths} if it is still no secret"
        ))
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

/// A path at which a value would put a new likely secret in clear.
struct Guess {
    at: ConfigPath,
    /// Whether an earlier `plain` holds for this value.
    is_answered: bool,
}

/// The paths at which these values would put a new likely secret in clear, and that need an answer.
pub(crate) fn suspects(config: &ConfigTree, values: &Values<'_>) -> Vec<ConfigPath> {
    guesses(config, values).into_iter().filter(|it| !it.is_answered).map(|it| it.at).collect()
}

fn guesses(config: &ConfigTree, values: &Values<'_>) -> Vec<Guess> {
    let mut all = Vec::new();
    for (path, value) in values {
        let mut found = Vec::new();
        collect_suspects(path.clone(), value, &mut found);
        found.retain(|(at, value)| config.redacted_value(at).as_ref() != Some(value));
        if !found.is_empty() {
            let marked = BTreeSet::from_iter(secret_paths(config, path, value));
            found.retain(|(at, _)| !at.is_within(&marked));
        }
        all.extend(found.into_iter().filter_map(|(at, value)| judge(config, at, value)));
    }
    all
}

/// The answer for a list or a file covers only the items or lines that it has then.
fn judge(config: &ConfigTree, at: ConfigPath, value: &Value) -> Option<Guess> {
    if !is_declared_plain(config, &at) {
        return Some(Guess { at, is_answered: false });
    }
    let stored = config.redacted_value(&at).unwrap_or_default();
    let known = BTreeSet::from_iter(findings(&at, &stored));
    let has_parts =
        |it: &Value| it.is_array() || it.as_str().is_some_and(|text| text.trim().contains('\n'));
    let is_answered = !has_parts(value) && !has_parts(&stored) || is_in_plain_map(config, &at);
    findings(&at, value).iter().any(|it| !known.contains(it)).then_some(Guess { at, is_answered })
}

fn findings(at: &ConfigPath, value: &Value) -> Vec<String> {
    let mut names = at.as_str().rsplit('/');
    let key = names.next().unwrap_or_default();
    likely_secrets::find(&deciding_key(names.next().unwrap_or_default(), key), value)
}

/// A list is one value of the configuration, so a secret inside it gives the list's path.
fn collect_suspects<'a>(
    at: ConfigPath,
    value: &'a Value,
    found: &mut Vec<(ConfigPath, &'a Value)>,
) {
    match value.as_object() {
        Some(_) if is_hidden_secret(value) => {}
        Some(members) if at.as_str().len() <= VALUE_PATH_BYTES_MAX => {
            members.iter().for_each(|(key, it)| collect_suspects(at.child(key), it, found));
        }
        _ if findings(&at, value).is_empty() => {}
        _ => found.push((at, value)),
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
    let [secrets, plain] = [&new.secrets, &new.plain].map(|it| Vec::from_iter(it.iter().cloned()));
    mark_secrets(run, access, &secrets)?;
    let config = run.config();
    let answers = plain.iter().filter_map(|at| secret_marks::with_answer(&config, at, false));
    secret_marks::write(run, &answers.collect())?;
    write_values()?;
    check_size_of_marks(run, &[access.right_to_set()], &[secrets, plain].concat())?;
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

/// Whoever may write a value may encrypt it. A mark on a map bars all paths below it for good, so
/// that takes a right of its own.
fn mark_secrets(
    run: &Run,
    access: &ValueAccess<'_>,
    secrets: &[ConfigPath],
) -> Result<(), JobError> {
    if secrets.is_empty() {
        return Ok(());
    }
    let (config, values) = (run.config(), access.given());
    let is_map = |at: &&ConfigPath| {
        given_at(&values, at).is_some_and(Value::is_object)
            || config.get(at).is_some_and(|node| node.as_map().is_some())
            || run.schemas(at).iter().any(|(covered, _)| covered.depth() > at.depth())
    };
    if let Some(own) = permitted_paths(run, MARK_SECRETS)
        && let Some(at) = secrets.iter().filter(is_map).find(|at| !at.is_within(&own))
    {
        return Err(JobError::Declined(format!(
            "to mark the whole map {at} as one secret, your permit needs {MARK_SECRETS} in `may`: \
             name the secrets in it, or ask an administrator"
        )));
    }
    let permitted = permitted_paths(run, access.right_to_set());
    secret_marks::write(run, &secret_marks::schemas_with(run, None, secrets, permitted.as_ref())?)
}
