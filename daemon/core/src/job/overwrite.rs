//! An overwrite replaces a string, a number or a boolean by another one of the same type.
//!
//! Its plan holds whichever value of that type it replaces. So many overwrites of one path can be
//! in the log at once, and apply computes each one's diff.

use crate::config::tree::TreeNode;
use crate::raft_proposal::{JobFunctionResult, PlannedStateWrite};
use crate::{ConfigPath, ConfigTree};
use serde_json::Value;
use tiebeam_proto::path::overlap;

/// The value at `path`, if an overwrite can replace it.
pub fn replaceable<'a>(config: &'a ConfigTree, path: &ConfigPath) -> Option<&'a Value> {
    let node = config.get(path).filter(|node| !node.is_sealed())?;
    let TreeNode::Leaf(leaf) = &**node else { return None };
    is_same_type(&leaf.value, &leaf.value).then_some(&leaf.value)
}

/// Integers and floats differ, because a write of `1` over `1.0` needs a plan of its own.
pub fn is_same_type(old: &Value, new: &Value) -> bool {
    match (old, new) {
        (Value::String(_), Value::String(_)) | (Value::Bool(_), Value::Bool(_)) => true,
        (Value::Number(old), Value::Number(new)) => old.is_f64() == new.is_f64(),
        _ => false,
    }
}

impl JobFunctionResult {
    /// The path, the old value and the new one, if this plan's only write is an overwrite.
    pub(crate) fn overwritten<'a>(
        &'a self,
        config: &'a ConfigTree,
    ) -> Option<(&'a str, &'a Value, &'a Value)> {
        let [PlannedStateWrite::Set { path, value }] = self.writes.as_slice() else { return None };
        let old = replaceable(config, &ConfigPath::parse(path).ok()?)?;
        is_same_type(old, value).then_some((path.as_str(), old, value))
    }

    /// Frees the plan from the value that it has seen in `config`. Returns `None` if it is no
    /// overwrite. A plan that changes nothing is none, because it has passed every freeze.
    pub fn into_overwrite(mut self, config: &ConfigTree) -> Option<JobFunctionResult> {
        let (path, ..) = self.overwritten(config).filter(|(_, old, new)| old != new)?;
        let path = path.to_owned();
        self.reads.retain(|read| read.path != path);
        let is_free = !self.reads.iter().any(|read| overlap(&read.path, &path));
        is_free.then_some(JobFunctionResult { output: None, is_overwrite: true, ..self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::State;
    use crate::apply_effects::ApplyResult;
    use crate::config::transaction::Transaction;
    use crate::config::tree::encode_sealed_secret;
    use crate::fixture::{apply_next_entry, config_set_submission, single_node_state};
    use crate::raft_proposal::{Body, SingleEntryJobProposal};
    use serde_json::json;
    use std::sync::Arc;

    fn path() -> ConfigPath {
        ConfigPath::from_unchecked("app/a")
    }

    fn plan(state: &State, read: &str, value: &Value) -> JobFunctionResult {
        let mut draft = Transaction::new(Arc::new(state.clone()));
        draft.revision_at(&ConfigPath::from_unchecked(read));
        draft.set(&path(), value.clone()).unwrap();
        draft.into_ok_plan(None)
    }

    fn apply(state: &mut State, plan: JobFunctionResult) -> ApplyResult {
        let submission = config_set_submission(state);
        let run = SingleEntryJobProposal { submission, plan, times: Default::default() };
        apply_next_entry(state, Body::RunOnce(Box::new(run))).0
    }

    fn state_with(value: &Value) -> State {
        let mut state = single_node_state();
        state.config = state.config.set(&path(), value, 1).unwrap();
        state
    }

    #[test]
    fn only_another_value_of_the_same_type_is_an_overwrite() {
        for (old, new, read, expected) in [
            (json!(1), json!(2), "app/a", true),
            (json!("a"), json!("b"), "schemas", true),
            (json!(true), json!(false), "app/b", true),
            (json!(1), json!(2), "app", false),
            (json!(1), json!(1), "app/a", false),
            (json!(1), json!(2.0), "app/a", false),
            (json!(1), json!("2"), "app/a", false),
            (json!([1]), json!([2]), "app/a", false),
            (json!({"b": 1}), json!({"b": 2}), "app/a", false),
            (encode_sealed_secret("text", "sha256:0"), json!("b"), "app/a", false),
        ] {
            let state = state_with(&old);
            let overwrite = plan(&state, read, &new).into_overwrite(&state.config);
            assert_eq!(overwrite.is_some(), expected, "{old} {new} {read}");
        }
    }

    #[test]
    fn each_overwrite_has_the_value_that_it_replaced() {
        let mut state = state_with(&json!(1));
        let [two, again, three, late] = [2, 2, 3, 4]
            .map(|it| plan(&state, "app/a", &json!(it)).into_overwrite(&state.config).unwrap());
        let diff =
            |old, value| json!([{"op": "replace", "path": "app/a", "old": old, "value": value}]);
        for (plan, expected) in [(two, diff(1, 2)), (again, json!([])), (three, diff(2, 3))] {
            let base = state.revision;
            let ApplyResult::Job { record: Some(record), .. } = apply(&mut state, plan) else {
                panic!("it has not ended")
            };
            assert_eq!(record.result.result_output.as_deref(), Some(&expected));
            assert_eq!((json!(record.change), record.scheduling.base_revision), (expected, base));
        }
        let map = plan(&state, "app/a", &json!({"b": 1}));
        apply(&mut state, map);
        assert_eq!(apply(&mut state, late), ApplyResult::Stale);
    }
}
