//! What an undo or a revert makes of the answers that came with a change of values. A mark stays
//! for good, and an answer `plain` goes back with its value.

use super::secret_marks::{Removal, inherit, parse, rules, stored_at, write};
use crate::{JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::ConfigPath;
use tiebeam_core::config::path::path;
use tiebeam_history::search_filter::is_value_job;
use tiebeam_proto::record::{Change, JobRecord};

/// A revision's changes, with one for each schema.
fn changes_by_schema(record: &JobRecord) -> impl Iterator<Item = Change> {
    record.change.iter().flat_map(|change| match &change.value {
        // The first schema appears as the addition of the whole section.
        Some(Value::Object(all)) if change.path == "schemas" => {
            Vec::from_iter(all.iter().map(|(covered, schema)| Change {
                op: change.op,
                path: path(&["schemas", covered]).to_string(),
                old: None,
                value: Some(schema.clone()),
            }))
        }
        _ => vec![change.clone()],
    })
}

/// The schemas before and after a change, if it is one of a schema.
fn schemas_of(change: &Change) -> Option<[Option<Value>; 2]> {
    change
        .path
        .starts_with("schemas/")
        .then(|| [&change.old, &change.value].map(|it| parse(it.as_ref())))
}

/// Whether a change gives or takes back a caller's answer `plain`, and does nothing else.
fn is_plain_answer(record: &JobRecord, change: &Change) -> bool {
    let without_answer = |schema: Option<Value>| {
        let mut schema = schema.unwrap_or(json!({}));
        if let Some(rules) = schema.as_object_mut() {
            rules.retain(|keyword, value| keyword != "secret" || *value != false);
        }
        schema
    };
    let is_of_values = is_value_job(&record.name)
        || record.change.iter().any(|it| tiebeam_proto::path::covers("app", &it.path))
            && ["config_undo", "config_revert"].contains(&&*record.name);
    is_of_values
        && schemas_of(change).is_some_and(|[old, new]| without_answer(old) == without_answer(new))
}

/// A revision's changes without the marks that a change of values has added, which stay for good.
/// Its answers `plain` are left to [`take_back_plain`].
pub(crate) fn undoable_changes(record: &JobRecord) -> Vec<Change> {
    let is_mark = |change: &Change| {
        is_value_job(&record.name)
            && schemas_of(change)
                .is_some_and(|[old, new]| only_adds_marks(old.as_ref(), new.as_ref()))
    };
    let is_answer = |change: &Change| is_mark(change) || is_plain_answer(record, change);
    match changes_by_schema(record).any(|change| is_answer(&change)) {
        true => changes_by_schema(record).filter(|change| !is_answer(change)).collect(),
        false => record.change.to_vec(),
    }
}

/// Takes back the answers `plain` that came with a job's values. That needs no right of its own.
pub(crate) fn take_back_plain(run: &Run, record: &JobRecord) -> Result<(), JobError> {
    let config = run.config();
    let answers = changes_by_schema(record).filter(|change| is_plain_answer(record, change));
    let restored = answers.filter_map(|change| {
        let covered = ConfigPath::from_unchecked(&change.path).segments().nth(1)?.into_owned();
        let (covered, [old, new]) = (ConfigPath::from_unchecked(&covered), schemas_of(&change)?);
        (stored_at(&config, &covered) == new).then_some((covered, old))
    });
    write(run, &restored.collect())
}

/// Whether `new` differs from `old` only by marks that stay, so that there is nothing to undo.
fn only_adds_marks(old: Option<&Value>, new: Option<&Value>) -> bool {
    let new = new.cloned().unwrap_or(json!({}));
    let mut kept = new.clone();
    old.into_iter().for_each(|old| inherit(&mut kept, old, Removal::Ignored));
    kept == new && rules(old) == rules(Some(&new))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_undo_has_nothing_to_do_with_a_new_mark() {
        let (secret, open) = (json!({"secret": true}), json!({"secret": false}));
        let typed = json!({"secret": true, "type": "string"});
        for (old, new, expected) in [
            (None, Some(&secret), true),
            (None, Some(&open), true),
            (Some(&open), Some(&secret), true),
            (Some(&secret), Some(&open), false),
            (Some(&secret), Some(&typed), false),
            (Some(&typed), Some(&secret), false),
        ] {
            assert_eq!(only_adds_marks(old, new), expected, "{old:?} {new:?}");
        }
    }
}
