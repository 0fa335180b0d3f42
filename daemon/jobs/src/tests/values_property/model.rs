//! The values and schemas as a flat list of paths, with a full copy for each revision.

use crate::tests::environment::sha256_hex;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_proto::canonical;
use tiebeam_proto::record::is_hidden_secret;

pub const HOLDER: &str = "alice";
pub const PERMITTED: &str = "app/team/a";
pub const SHOP: &str = "app/shop";
pub const SECRET: &str = "app/shop/pw";
const NUMBER: &str = "app/shop/a";
const SCHEMA: &str = "schemas/app~1shop";

/// A refusal must have one of these words.
pub type Obstacles = Vec<String>;

pub fn schema(is_strict: bool) -> Value {
    let mut schema = json!({"properties": {"pw": {"secret": true}}});
    if is_strict {
        schema["required"] = json!(["pw"]);
        schema["properties"]["a"] = json!({"type": "number"});
    }
    schema
}

pub fn covers(above: &str, path: &str) -> bool {
    above.is_empty() || path.strip_prefix(above).is_some_and(|it| it.is_empty() || &it[..1] == "/")
}

fn parents(path: &str) -> Vec<String> {
    path.match_indices('/').map(|(end, _)| path[..end].to_owned()).collect()
}

fn is_map(value: &Value) -> bool {
    value.is_object() && !is_hidden_secret(value)
}

fn are_alike(one: Option<&Value>, other: Option<&Value>) -> bool {
    one.map(canonical::to_vec) == other.map(canonical::to_vec)
}

fn refuse_for(obstacles: Obstacles) -> Result<(), Obstacles> {
    if obstacles.is_empty() { Ok(()) } else { Err(obstacles) }
}

/// A map is `{}` at its own path, whatever it has.
#[derive(Clone, Default, PartialEq)]
pub struct Values(pub BTreeMap<String, Value>);

impl Values {
    pub fn add(&mut self, path: &str, value: &Value) {
        if is_map(value) {
            self.0.insert(path.to_owned(), json!({}));
            for (name, member) in value.as_object().unwrap() {
                self.add(&format!("{path}/{}", name.replace('/', "~1")), member);
            }
        } else {
            self.0.insert(path.to_owned(), value.clone());
        }
    }

    /// Each map comes before its members.
    pub fn differences(&self, other: &Values) -> BTreeSet<String> {
        let paths = self.0.keys().chain(other.0.keys());
        paths.filter(|it| self.0.get(*it) != other.0.get(*it)).cloned().collect()
    }

    fn has_members(&self, path: &str) -> bool {
        self.0.keys().any(|it| it != path && covers(path, it))
    }

    fn leaves_above(&self, path: &str) -> Obstacles {
        let mut found = parents(path);
        found.retain(|parent| self.0.get(parent).is_some_and(|it| !is_map(it)));
        found
    }

    fn put(&mut self, path: &str, value: Value) -> Result<(), Obstacles> {
        refuse_for(self.leaves_above(path))?;
        self.0.extend(parents(path).into_iter().map(|it| (it, json!({}))));
        self.0.insert(path.to_owned(), value);
        Ok(())
    }

    fn delete(&mut self, path: &str) {
        self.0.retain(|it, _| !covers(path, it));
    }

    fn set(&mut self, path: &str, value: &Value, keeps_types: bool) -> Result<(), Obstacles> {
        let old = self.clone();
        let mut given = Values::default();
        given.add(path, value);
        self.delete(path);
        for (at, mut value) in given.0 {
            if at == SECRET {
                let digest = sha256_hex(&format!("{at} {value}"));
                value = json!({"secret": format!("sha256:{digest}")});
            } else if keeps_types && are_alike(old.0.get(&at), Some(&value)) {
                value = old.0[&at].clone();
            }
            self.put(&at, value)?;
        }
        Ok(())
    }

    fn merge(&mut self, path: &str, patch: &Value) -> Result<(), Obstacles> {
        match patch {
            Value::Null => self.delete(path),
            Value::Object(members) => {
                self.put(path, json!({}))?;
                for (name, member) in members {
                    self.merge(&format!("{path}/{name}"), member)?;
                }
            }
            leaf => self.set(path, leaf, true)?,
        }
        Ok(())
    }

    /// The model has no revisions of paths, so `expect` only asks that a path is absent.
    fn change(&mut self, params: &Value) -> Result<(), Obstacles> {
        let expected = params["expect"].as_object().unwrap().keys();
        refuse_for(expected.filter(|it| self.0.contains_key(*it)).cloned().collect())?;
        let set = params["set"].as_object().unwrap();
        refuse_for(set.keys().flat_map(|it| self.leaves_above(it)).collect())?;
        for path in params["delete"].as_array().unwrap() {
            self.delete(path.as_str().unwrap());
        }
        set.iter().try_for_each(|(path, value)| self.set(path, value, value.is_object()))
    }

    fn roll_back(&mut self, path: &str, then: &Values) -> Result<(), Obstacles> {
        let now = self.clone();
        self.delete(path);
        for at in then.0.keys().filter(|it| covers(path, it)) {
            let source = if at == SECRET { &now } else { then };
            if let Some(value) = source.0.get(at) {
                self.put(at, value.clone())?;
            }
        }
        Ok(())
    }

    fn check_undo(&self, user: &str, before: &Values, after: &Values) -> Result<(), Obstacles> {
        let changed = before.differences(after);
        let mut later = after.differences(self);
        later.retain(|it| !are_alike(after.0.get(it), self.0.get(it)));
        let mut obstacles = Vec::new();
        for at in &changed {
            let is_frame = before.0.get(at).xor(after.0.get(at)).is_some_and(is_map);
            let is_parent = is_frame && (before.has_members(at) || after.has_members(at));
            if user == HOLDER && !is_parent && !covers(PERMITTED, at) {
                return Err(vec!["permit".to_owned()]);
            }
            let is_shared = is_frame && self.0.get(at).is_some_and(is_map);
            let is_lost = at == SECRET && !after.0.contains_key(at);
            if !is_shared && !is_lost && later.iter().any(|it| covers(at, it)) {
                obstacles.push(at.clone());
            }
            obstacles.extend(self.leaves_above(at).into_iter().filter(|it| !changed.contains(it)));
        }
        refuse_for(obstacles)
    }

    fn undo(&mut self, before: &Values, after: &Values) -> Result<(), Obstacles> {
        let changed = before.differences(after);
        for at in changed.iter().rev() {
            if !before.0.contains_key(at) && !self.has_members(at) {
                self.delete(at);
            }
        }
        for (at, value) in &before.0 {
            if changed.contains(at) && at != SECRET {
                self.put(at, value.clone())?;
            }
        }
        Ok(())
    }

    fn check_schema(&self) -> Result<(), Obstacles> {
        let mut obstacles = Vec::new();
        if self.0[SCHEMA].as_str().unwrap().contains("required") && self.0.contains_key(SHOP) {
            if !self.0.contains_key(SECRET) {
                obstacles.push("pw".to_owned());
            }
            if self.0.get(NUMBER).is_some_and(|it| !it.is_number()) {
                obstacles.push(NUMBER.to_owned());
            }
        }
        refuse_for(obstacles)
    }
}

/// The values after a job.
pub fn predict(
    revisions: &BTreeMap<u64, Values>,
    user: &str,
    job: &str,
    params: &Value,
) -> Result<Values, Obstacles> {
    let mut values = revisions.values().next_back().unwrap().clone();
    let path = params["path"].as_str().unwrap_or_default();
    let revision = params["revision"].as_u64().unwrap_or_default();
    match job {
        "config_set" => values.set(path, &params["value"], params["value"].is_object())?,
        "config_merge" => values.merge(path, &params["value"])?,
        "config_change" => values.change(params)?,
        "config_delete" => values.delete(path),
        "config_schema_set" => values.put(SCHEMA, Value::String(params["schema"].to_string()))?,
        "config_rollback" => values.roll_back(path, &revisions[&revision])?,
        _ => {
            let (before, after) = (&revisions[&(revision - 1)], &revisions[&revision]);
            values.check_undo(user, before, after)?;
            values.undo(before, after)?;
        }
    }
    values.check_schema()?;
    Ok(values)
}
