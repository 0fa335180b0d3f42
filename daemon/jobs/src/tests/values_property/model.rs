//! The values and schemas as a flat list of paths, with a full copy for each revision.

use crate::tests::environment::sha256_hex;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_proto::canonical;
use tiebeam_proto::record::is_hidden_secret;

pub const HOLDER: &str = "alice";
pub const PERMITTED: &str = "app/team/a";
pub const SHOP: &str = "app/shop";
/// It has the marks of `SHOP`, so that a secret can move.
pub const MALL: &str = "app/mall";
pub const SECRETS: [&str; 2] = ["app/shop/pw", "app/mall/pw"];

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

fn schema_path(covered: &str) -> String {
    format!("schemas/{}", covered.replace('/', "~1"))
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

    fn is_alike_at(&self, other: &Values, path: &str) -> bool {
        let differences = self.differences(other);
        let mut below = differences.iter().filter(|it| covers(path, it));
        below.all(|it| are_alike(self.0.get(it), other.0.get(it)))
    }

    /// Whether this secret is at one of the paths that `is_reached` accepts.
    fn has_secret(&self, secret: &Value, is_reached: impl Fn(&str) -> bool) -> bool {
        SECRETS.into_iter().any(|at| is_reached(at) && self.0.get(at) == Some(secret))
    }

    /// Whether a secret is at a path where `before` has another or none.
    pub fn has_gained_secret(&self, before: &Values) -> bool {
        let is_gained = |at: &str| self.0.get(at).is_some_and(|it| before.0.get(at) != Some(it));
        SECRETS.into_iter().any(is_gained)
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
            if SECRETS.contains(&at.as_str()) {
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

    fn rename(&mut self, from: &str, to: &str) -> Result<(), Obstacles> {
        let mut obstacles = self.leaves_above(to);
        if !self.0.contains_key(from) {
            obstacles.push(from.to_owned());
        }
        if self.0.contains_key(to) {
            obstacles.push(to.to_owned());
        }
        let mut moved = Vec::new();
        for (at, value) in self.0.iter().filter(|(at, _)| covers(from, at)) {
            let target = at.replacen(from, to, 1);
            if is_hidden_secret(value) != SECRETS.contains(&target.as_str()) {
                obstacles.push(target.clone());
            }
            moved.push((target, value.clone()));
        }
        refuse_for(obstacles)?;
        if self.is_strict(from) {
            self.set_schema(to, &schema(true));
            self.set_schema(from, &schema(false));
        }
        self.delete(from);
        moved.into_iter().try_for_each(|(at, value)| self.put(&at, value))
    }

    fn is_strict(&self, shop: &str) -> bool {
        self.0.get(&schema_path(shop)).is_some_and(|it| it.as_str().unwrap().contains("required"))
    }

    fn set_schema(&mut self, shop: &str, schema: &Value) {
        self.0.insert(schema_path(shop), schema.to_string().into());
    }

    fn roll_back(&mut self, path: &str, then: &Values, has_secrets: bool) -> Result<(), Obstacles> {
        let now = self.clone();
        self.delete(path);
        for (at, old) in then.0.iter().filter(|(at, _)| covers(path, at)) {
            let is_lost = !has_secrets
                && is_hidden_secret(old)
                && !now.has_secret(old, |it| covers(path, it));
            let source = if is_lost { &now } else { then };
            if let Some(value) = source.0.get(at) {
                self.put(at, value.clone())?;
            }
        }
        Ok(())
    }

    fn undo(
        &mut self,
        [before, after]: [&Values; 2],
        user: &str,
        has_secrets: bool,
    ) -> Result<(), Obstacles> {
        let changed = before.differences(after);
        let is_frame = |at: &str| before.0.get(at).xor(after.0.get(at)).is_some_and(is_map);
        for at in changed.iter().filter(|it| user == HOLDER && !covers(PERMITTED, it)) {
            let is_parent = is_frame(at) && (before.has_members(at) || after.has_members(at));
            if !is_parent {
                return Err(vec!["permit".to_owned()]);
            }
        }
        // Without `secrets`, an undo has only the secrets that are still at one of the changed
        // paths.
        let is_reached = |at: &str| changed.iter().any(|it| covers(it, at));
        let mut lost = changed.clone();
        lost.retain(|at| {
            let secret = before.0.get(at).filter(|it| !has_secrets && is_hidden_secret(it));
            secret.is_some_and(|it| !self.has_secret(it, is_reached))
        });
        let mut obstacles = Vec::new();
        for at in &changed {
            let is_shared = is_frame(at) && self.0.get(at).is_some_and(is_map);
            let is_vacant = lost.contains(at) && !after.0.contains_key(at);
            if !is_shared && !is_vacant && !self.is_alike_at(after, at) {
                obstacles.push(at.clone());
            }
            obstacles.extend(self.leaves_above(at).into_iter().filter(|it| !changed.contains(it)));
        }
        refuse_for(obstacles)?;
        let now = self.clone();
        for at in &changed {
            match before.0.get(at) {
                Some(value) if !lost.contains(at) => self.put(at, value.clone())?,
                None if now.is_alike_at(after, at) => self.delete(at),
                _ => {}
            }
        }
        refuse_for(Vec::from_iter((*self == now).then(|| "nothing".to_owned())))
    }

    fn check_schema(&self) -> Result<(), Obstacles> {
        let mut obstacles = Vec::new();
        for shop in
            [SHOP, MALL].into_iter().filter(|it| self.is_strict(it) && self.0.contains_key(*it))
        {
            if !self.0.contains_key(&format!("{shop}/pw")) {
                obstacles.push("pw".to_owned());
            }
            let number = format!("{shop}/a");
            if self.0.get(&number).is_some_and(|it| !it.is_number()) {
                obstacles.push(number);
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
    let has_secrets = params["secrets"] != false;
    match job {
        "config_set" => values.set(path, &params["value"], params["value"].is_object())?,
        "config_merge" => values.merge(path, &params["value"])?,
        "config_change" => values.change(params)?,
        "config_delete" => values.delete(path),
        "config_schema_set" => values.set_schema(path, &params["schema"]),
        "config_rollback" => values.roll_back(path, &revisions[&revision], has_secrets)?,
        "config_move" => {
            let [from, to] = ["from", "to"].map(|name| params[name].as_str().unwrap());
            values.rename(from, to)?;
        }
        _ => {
            let sides = [&revisions[&(revision - 1)], &revisions[&revision]];
            values.undo(sides, user, has_secrets)?;
        }
    }
    if ["config_set", "config_change"].contains(&job) && params["remove_secrets"] != true {
        let deleted = Vec::from_iter(params["delete"].as_array().into_iter().flatten());
        let is_lost = |at: &&str| {
            revisions.values().next_back().unwrap().0.contains_key(*at)
                && !values.0.contains_key(*at)
                && !deleted.iter().any(|it| covers(it.as_str().unwrap(), at))
        };
        refuse_for(SECRETS.into_iter().filter(is_lost).map(str::to_owned).collect())?;
    }
    values.check_schema()?;
    Ok(values)
}
