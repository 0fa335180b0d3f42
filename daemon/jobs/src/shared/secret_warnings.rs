//! Warns of secrets that are stored in clear, or that will be. No job erases a record, so only the
//! caller can mend such a leak.

use super::app_config_writes::{paths_marked_by, secret_paths};
use crate::Run;
use crate::framework::error::list_some;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::config::diff::diff_trees;
use tiebeam_core::config::path::path;
use tiebeam_core::config::path::without_descendants;
use tiebeam_core::config::schema_index::{PathSchema, affected_schemas, overlapping_schemas};
use tiebeam_core::kept_secrets::hidden_secrets;
use tiebeam_core::saved_plans::is_redacted_secret;
use tiebeam_core::{ConfigPath, config};
pub(crate) use tiebeam_proto::likely_secrets::has_private_key;
use tiebeam_proto::likely_secrets::{looks_secret, may_be_secret};
use tiebeam_proto::path::covers;

const UNMARKED_NAMED_MAX: usize = 5;
const LOST_NAMED_MAX: usize = 100;

/// Says by its key and value whether a value is a secret.
type Guess = fn(&str, &Value) -> bool;

/// A list is one value of the configuration, so a secret inside it gives the list's path.
fn collect_suspects(at: ConfigPath, value: &Value, guess: Guess, suspects: &mut Vec<ConfigPath>) {
    match value.as_object() {
        // The diff of a definition shows `missing` for a secret that nobody gave.
        Some(_) if is_redacted_secret(value) || *value == json!({"secret": "missing"}) => {}
        Some(members) => {
            members
                .iter()
                .for_each(|(key, it)| collect_suspects(at.child(key), it, guess, suspects));
        }
        None if guess(&at.segments().last().unwrap_or_default(), value) => suspects.push(at),
        None => {}
    }
}

/// Whether the schema says `secret: false` at this path or above it.
fn is_declared_open((covered, schema): &PathSchema, at: &ConfigPath) -> bool {
    let mut names = at.segments().skip(covered.depth());
    let mut parts = std::iter::successors(Some(&**schema), |part| {
        part["properties"].get(&*names.next()?).or(part.get("additionalProperties"))
    });
    covered.covers(at) && parts.any(|part| part["secret"] == false)
}

/// The key that a preview sets if its change would record a secret. Only `likely_secret` makes the
/// command line fail, because a wider guess would break pipelines that pass.
pub(crate) fn exposure(run: &Run) -> Option<&'static str> {
    let guesses: [(_, Guess); 2] =
        [("likely_secret", looks_secret), ("possible_secret", may_be_secret)];
    let found = guesses.into_iter().find(|(_, guess)| !unmarked_secrets(run, *guess).is_empty());
    found.map(|(key, _)| key)
}

fn unmarked_secrets(run: &Run, guess: Guess) -> Vec<ConfigPath> {
    let config = run.config();
    let app = path(&["app"]);
    let mut suspects = Vec::new();
    for change in config::diff::diff_trees(&run.state().config, &config, &app) {
        let Some(value) = &change.value else { continue };
        let at = ConfigPath::from_unchecked(&change.path);
        match change.old.as_ref().is_some_and(is_redacted_secret) && value.is_string() {
            true => suspects.push(at),
            false => collect_suspects(at, value, guess, &mut suspects),
        }
    }
    suspects.retain(|at| !run.schemas(at).iter().any(|schema| is_declared_open(schema, at)));
    suspects
}

/// Says how to mark these paths, of which there is at least one.
pub(crate) fn marking_advice(secrets: &[ConfigPath]) -> String {
    let paths = secrets.iter().take(LOST_NAMED_MAX).map(ConfigPath::as_str);
    // The command line would put a file's content in place of `{< FILE}`.
    let (unprintable, secrets): (Vec<_>, Vec<_>) = paths.partition(|it| it.contains("{<"));
    let rename = "rename each key with `{<`, because no printed command can name it";
    let Some(first) = secrets.first() else { return rename.to_owned() };
    let mut above = first.rmatch_indices('/').map(|(at, _)| &first[..at]);
    let common = above.find(|above| secrets.iter().all(|it| covers(above, it))).unwrap_or("app");
    let params = json!({"path": common, "secrets": secrets}).to_string().replace('\'', r"'\''");
    let lead = if unprintable.is_empty() {
        "mark it".to_owned()
    } else {
        format!("{rename}, and mark the others")
    };
    format!("{lead} with: tiebeam config_schema_set -A '{params}'")
}

pub(crate) fn warn_of_unmarked_secrets(run: &Run) {
    let suspects = unmarked_secrets(run, may_be_secret);
    if !suspects.is_empty() && run.is_unrecorded {
        run.warn(format!(
            "this looks like a secret, and the history would keep it in clear: {}. `secret: false` \
             in the schema turns this warning off. Before you go on, {}",
            list_some(&suspects, LOST_NAMED_MAX),
            marking_advice(&suspects)
        ));
    } else if !suspects.is_empty() {
        run.warn(format!(
            "this looks like a secret, and the history keeps it in clear: {}. Delete it, mark its \
             path by config_schema_set with `secret: true`, and set a new one. `secret: false` \
             ends this warning",
            list_some(&suspects, UNMARKED_NAMED_MAX)
        ));
    }
}

/// Many PEM files have the key beside the certificate. Released jobs must go on accepting those.
pub(crate) fn warn_of_keys_in_authorities(run: &Run, section: &str) {
    let mut suspects = Vec::new();
    for change in config::diff::diff_trees(&run.state().config, &run.config(), &path(&[section])) {
        let Some(value) = &change.value else { continue };
        collect_suspects(
            ConfigPath::from_unchecked(&change.path),
            value,
            looks_secret,
            &mut suspects,
        );
    }
    suspects.retain(|at| at.as_str().ends_with("/authority"));
    if !suspects.is_empty() {
        run.warn(format!(
            "this has a private key, and the history keeps it in clear: {}. Replace that key, and \
             give only certificates as `authority`",
            list_some(&suspects, UNMARKED_NAMED_MAX)
        ));
    }
}

/// Names the secrets that a change deletes, and those that it replaces as a part of a map.
pub(crate) fn warn_of_destroyed_secrets(run: &Run, job: &str) {
    let changes = config::diff::diff_trees(&run.state().config, &run.config(), &path(&["app"]));
    let [old, new] = [false, true].map(|is_new| {
        let sides = changes.iter().filter_map(|it| {
            let side = if is_new { &it.value } else { &it.old };
            Some(hidden_secrets(ConfigPath::from_unchecked(&it.path), side.as_ref()?))
        });
        BTreeMap::from_iter(sides.flatten())
    });
    // A copy of a secret's hash looks like that secret in a diff.
    let config = run.config();
    let is_sealed = |at: &ConfigPath| {
        let stored = config.get(at).map(|node| node.to_sealed_value());
        stored.is_some_and(|it| config::tree::sealed_ciphertext(&it).is_some())
    };
    let staying = BTreeSet::from_iter(new.iter().filter(|(at, _)| is_sealed(at)).map(|it| it.1));
    let params = run.params();
    let is_named = |at: &ConfigPath| {
        let set = params.get("set").and_then(Value::as_object).into_iter().flatten();
        let named = set.map(|(path, _)| path.as_str());
        let mut named = named.chain(params.get("path").and_then(Value::as_str));
        named.any(|it| ConfigPath::parse(it).is_ok_and(|it| it == *at))
    };
    // A preview without a record shows each secret that it is given as changed.
    let names_replaced =
        ["config_set", "config_merge", "config_change"].contains(&job) && !run.is_unrecorded;
    let lost = old.iter().filter(|(at, digest)| {
        !staying.contains(digest) && (!new.contains_key(*at) || names_replaced && !is_named(at))
    });
    let lost = Vec::from_iter(lost.map(|(at, _)| at));
    if lost.is_empty() {
        return;
    }
    let verb =
        if lost.iter().any(|at| new.contains_key(*at)) { "replaces or deletes" } else { "deletes" };
    run.warn(format!(
        "this {verb} a secret: {}. For a day, `tiebeam config undo --secrets` can bring it back",
        list_some(&lost, LOST_NAMED_MAX)
    ));
}

pub(crate) fn warn_of_lost_marks(run: &Run) {
    let config = run.config();
    let old = &run.state().config;
    let changes = diff_trees(old, &config, &path(&["schemas"]));
    let mut lost = Vec::new();
    for covered in without_descendants(&affected_schemas(old, &changes).into_keys().collect()) {
        let Some(values) = config.redacted_value(&covered) else { continue };
        let marked = BTreeSet::from_iter(secret_paths(run, &covered, &values));
        let before = paths_marked_by(&overlapping_schemas(old, &covered), &covered, &values);
        lost.extend(
            before.into_iter().filter(|at| !marked.contains(at) && config.get(at).is_some()),
        );
    }
    if !lost.is_empty() {
        run.warn(format!(
            "no longer marked as a secret, so the next value would be stored in clear: {}. Keep \
             `secret: true` in the schema",
            list_some(&lost, LOST_NAMED_MAX)
        ));
    }
}
