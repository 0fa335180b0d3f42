//! Writes the values that `config_rollback` and `config_undo` restore, section by section.
//!
//! [`crate::configuration::rollback_rules`] chooses the values to restore. This module adds them to
//! the job's pending config changes. It writes each restored subtree as a single value, and only if
//! that value differs from the current one.

use crate::configuration::config_schema_set::plaintext_secret_paths;
use crate::configuration::rollback_rules;
use crate::shared::app_config_writes::{secret_paths, value_at, without_secrets};
use crate::shared::secret_marks::{self, Removal, with_marks};
use crate::{JobError, Run};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use tiebeam_core::ConfigPath;
use tiebeam_core::ConfigTree;
use tiebeam_core::config::path::path;
use tiebeam_core::config::schema_index::affected_schemas;
use tiebeam_core::config::transaction;
use tiebeam_core::config::tree::sealed_secret_digest;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::leases::PREFIXES_PATH;
use tiebeam_core::raft_proposal::PlannedStateWrite;

/// Explains why the caller lacks the right to run one of `jobs`. Returns `None` if the caller may
/// run them all.
pub(crate) fn missing_rights_reason(run: &Run, jobs: &[&str]) -> Option<String> {
    jobs.iter().find_map(|name| {
        let declaration = &crate::find_job(name)?.declaration;
        let needs = crate::declared_rights(declaration, &Params::new());
        let denied = run.state().authorize(run.caller(), &needs).err()?;
        Some(format!("{name}: {denied}"))
    })
}

/// The last step of rollback and undo: check for plaintext secrets, warn about skipped paths, and
/// return the diff.
pub(crate) fn finish_rollback(run: &Run, left_out: Vec<String>) -> Result<Value, JobError> {
    run.use_undo_reserve();
    run.check_size()?;
    refuse_plaintext_secrets(run)?;
    super::restored_secrets::warn_of_old_keys(run);
    left_out.into_iter().for_each(|line| run.warn(format!("left out: {line}")));
    Ok(run.diff_output())
}

/// A final safety check. Fails if a restored schema, or a schema of a restored value, marks a
/// plaintext value as secret.
fn refuse_plaintext_secrets(run: &Run) -> Result<(), JobError> {
    let (config, changes) = (run.config(), run.config_changes());
    secret_marks::depend_on_marks(run, &changes);
    for (covered, schema) in affected_schemas(&config, &changes) {
        let stored = ["schemas", covered.as_str()];
        if config.get_by_segments(&stored) != run.state().config.get_by_segments(&stored) {
            // Add the config path that this restored schema covers to the job's read set, so that a
            // concurrent write there causes a conflict. Otherwise another job could store a
            // plaintext value there that the schema marks as secret.
            run.depend_on(&covered);
        }
        if let Some(place) = plaintext_secret_paths(&config, &covered, &schema).first() {
            let text = format!("{place} is in clear and would be marked as secret by a schema");
            return Err(JobError::Failed(text));
        }
    }
    Ok(())
}

/// Restores the config path `at`, which is a section or a path within a section, to the value
/// `old`. Values that are not restored are reported in `left_out`. Without `has_secrets`, the
/// secrets below `app` stay as they are.
pub(crate) fn restore_config_path(
    run: &Run,
    (at, old): (&ConfigPath, Option<&Value>),
    has_secrets: bool,
    left_out: &mut Vec<String>,
) -> Result<(), JobError> {
    let now = run.get_config(at).and(run.config().get(at).map(|node| node.to_sealed_value()));
    let now = now.as_ref();
    let restored = match at.section() {
        "users" => return restore_users(run, at, old, now, left_out),
        "ssl" if at.depth() == 1 => {
            rollback_rules::ssl_section_after_rollback(at, old, now, left_out)
        }
        "settings" => keep_lock_prefixes(run, (at, old), left_out)?,
        "schemas" => return restore_schemas(run, at, old, now),
        "app" if has_secrets => return restore_values(run, at, old.cloned(), now),
        "app" => {
            let restored = rollback_rules::value_after_rollback(at, old, now, &mut Vec::new());
            return restore_values(run, at, restored, now);
        }
        _ => rollback_rules::value_after_rollback(at, old, now, left_out),
    };
    replace(run, at, restored, now)
}

/// Without its prefix, the next state of Terraform would enter the history in clear.
fn keep_lock_prefixes(
    run: &Run,
    (at, old): (&ConfigPath, Option<&Value>),
    left_out: &mut Vec<String>,
) -> Result<Option<Value>, JobError> {
    let with = |tree: ConfigTree, at: &ConfigPath, value: Option<&Value>| match value {
        Some(value) => tree.set(at, value, 0),
        None => tree.without_path(at, 0),
    };
    let prefixes = ConfigPath::from_unchecked(PREFIXES_PATH);
    let (now, restored) = (run.config().redacted_value(&prefixes), with(run.config(), at, old)?);
    if restored.redacted_value(&prefixes) != now {
        left_out.push(format!("{prefixes}: is not taken back; use general_settings"));
    }
    Ok(with(restored, &prefixes, now.as_ref())?.redacted_value(at))
}

fn replace(
    run: &Run,
    at: &ConfigPath,
    restored: Option<Value>,
    now: Option<&Value>,
) -> Result<(), JobError> {
    match restored {
        Some(value) if now != Some(&value) => run.set_config(at, value),
        None if now.is_some() => run.remove_config(at),
        _ => Ok(()),
    }
}

/// Encrypts each value that was in clear then, and whose path is a secret now.
fn restore_values(
    run: &Run,
    at: &ConfigPath,
    old: Option<Value>,
    now: Option<&Value>,
) -> Result<(), JobError> {
    let Some(old) = old.or_else(|| (at.depth() == 1).then(|| json!({}))) else {
        return replace(run, at, None, now);
    };
    let mut places = secret_paths(&run.config(), at, &old);
    let part = |place: &ConfigPath| value_at(&old, at, place).filter(|_| at.covers(place));
    places.retain(|place| part(place).is_some_and(|it| sealed_secret_digest(it).is_none()));
    replace(run, at, Some(without_secrets(&old, at, &places)), now)?;
    places.iter().try_for_each(|place| {
        let part = part(place).unwrap_or_default();
        if transaction::contains_secret_marker(part) {
            return Err(JobError::Failed(format!("{place} is one secret now: set it as a whole")));
        }
        run.set_secret(place, part)
    })
}

/// The entries of a section that has `value` at `at`.
fn entries(at: &ConfigPath, value: Option<&Value>) -> Map<String, Value> {
    match (at.segments().nth(1), value) {
        (Some(name), Some(value)) => [(name.into_owned(), value.clone())].into_iter().collect(),
        (None, Some(Value::Object(all))) => all.clone(),
        _ => Map::new(),
    }
}

/// An old schema returns with the marks of now.
fn restore_schemas(
    run: &Run,
    at: &ConfigPath,
    then: Option<&Value>,
    now: Option<&Value>,
) -> Result<(), JobError> {
    let [then, now] = [then, now].map(|it| entries(at, it));
    let differing = then.keys().chain(now.keys()).filter(|name| then.get(*name) != now.get(*name));
    let restored = differing.map(|name| {
        let (covered, old) =
            (ConfigPath::from_unchecked(name), secret_marks::parse(then.get(name)));
        let schema = with_marks(&run.state(), &covered, old, Removal::Ignored);
        (covered, schema)
    });
    secret_marks::write(run, &restored.collect())
}

fn restore_users(
    run: &Run,
    at: &ConfigPath,
    then: Option<&Value>,
    now: Option<&Value>,
    left_out: &mut Vec<String>,
) -> Result<(), JobError> {
    let [mut then, mut now] = [then, now].map(|it| entries(at, it));
    let external = then.iter().chain(&now).filter(|(_, user)| user.get("source").is_some());
    for name in BTreeSet::from_iter(external.map(|(name, _)| name.clone())) {
        if then.remove(&name) != now.remove(&name) {
            left_out.push(format!("{}: comes from LDAP or OIDC", path(&["users", &name])));
        }
    }
    for name in now.keys().filter(|name| !then.contains_key(*name)) {
        run.remove_config(&path(&["users", name]))?;
        run.add_state_write(PlannedStateWrite::CredentialRemove { user: name.clone() });
    }
    for (name, then) in &then {
        let at = path(&["users", name]);
        let restored = rollback_rules::user_after_rollback(&at, then, now.get(name), left_out);
        if restored.as_ref() == now.get(name) {
            continue;
        }
        if name == "root" && run.caller() != "root" {
            left_out.push(format!("{at}: only root changes root"));
        } else if let Some(entry) = restored {
            run.set_config(&at, entry)?;
        }
    }
    Ok(())
}
