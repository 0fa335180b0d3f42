//! The secrets of the property *values*. Marks spread with moves, so this part has no model of the
//! schemas: it only knows the paths that were given as secrets.

use super::model::Values;
use crate::tests::archive::ArchivingCluster;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::access::credential_expiry::Now;
use tiebeam_core::job::declaration::Caller;
use tiebeam_proto::record::is_hidden_secret;
use tiebeam_proto::{FailureCause, Outcome};
use tiebeam_testkit::SplitMixRng;

const MAPS: [&str; 3] = ["app/one", "app/two", "app/two/inner"];
/// No name looks like a secret, so only the marks protect a value.
const KEYS: [&str; 2] = ["a", "b"];
const CANARY: &str = "canary";

pub struct Case {
    dice: SplitMixRng,
    real: ArchivingCluster,
    secrets: BTreeSet<String>,
    revisions: BTreeMap<u64, Values>,
    /// For each job, how often it has changed something while a secret existed.
    pub counts: BTreeMap<&'static str, u64>,
}

impl Case {
    pub fn new(seed: u64) -> Case {
        let (dice, real) = (SplitMixRng::new(seed), ArchivingCluster::new());
        let mut case = Case {
            dice,
            real,
            secrets: BTreeSet::new(),
            revisions: BTreeMap::new(),
            counts: BTreeMap::new(),
        };
        case.note_revision();
        case
    }

    fn note_revision(&mut self) -> Values {
        let mut values = Values::default();
        values.add("app", &self.real.cluster.value("app").unwrap());
        self.revisions.insert(self.real.cluster.state.revision, values.clone());
        values
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.dice.below(items.len() as u64) as usize].clone()
    }

    fn value(&mut self, is_secret: bool) -> String {
        format!("{}{}", if is_secret { CANARY } else { "clear" }, self.dice.next_u64())
    }

    fn schema(&mut self) -> Value {
        let rule = json!({"maxProperties": 9});
        self.pick(&[json!(true), rule.clone(), json!({"properties": {"a": rule, "inner": rule}})])
    }

    pub fn call(&mut self) -> (&'static str, Value) {
        let (map, other, key) = (self.pick(&MAPS), self.pick(&MAPS), self.pick(&KEYS));
        let (leaf, other_leaf) = (format!("{map}/{key}"), format!("{other}/{}", self.pick(&KEYS)));
        let secrets = Vec::from_iter((self.dice.below(3) == 0).then_some(&leaf));
        let is_secret = self.secrets.contains(&leaf);
        let value = self.value(is_secret || !secrets.is_empty());
        let revision = self.real.cluster.state.revision;
        let revision = revision - self.dice.below(revision.min(4));
        let (above, schema) = (self.pick(&["app", map]), self.schema());
        match self.dice.below(14) {
            0 | 1 => ("config_set", json!({"path": leaf, "value": value, "secrets": secrets})),
            2 => ("config_set", json!({"path": map, "value": {key: value}, "secrets": secrets})),
            3 => ("config_merge", json!({"path": map, "value": {key: value}, "secrets": secrets})),
            4 => ("config_change", json!({"set": {&leaf: value}, "secrets": secrets})),
            5 => ("config_delete", json!({"path": self.pick(&[map, &leaf])})),
            6 => ("config_schema_set", json!({"path": above, "schema": schema})),
            7 => ("config_schema_set", json!({"path": self.pick(&[above, &leaf]), "schema": null})),
            8 => ("config_move", json!({"from": leaf, "to": other_leaf})),
            9 => ("config_move", json!({"from": map, "to": other})),
            10 => {
                let given = if is_secret { json!({"$secret": "it"}) } else { json!("defined") };
                let definition = json!({"schemas": {above: schema}, "values": {&leaf: given}});
                let secrets = if is_secret { json!({"it": value}) } else { json!({}) };
                (
                    "cluster_apply",
                    json!({"definition": definition, "secrets": secrets, "prune": true}),
                )
            }
            11 => ("config_rollback", json!({"revision": revision})),
            _ => ("config_undo", json!({"revision": revision})),
        }
    }

    pub fn run(&mut self, job: &'static str, params: &Value) -> Result<(), String> {
        let declaration = &crate::find_job(job).unwrap().declaration;
        let (state, given) = (&self.real.cluster.state, params.as_object().unwrap());
        let caller = Caller { user: "root", now: Now::from_cluster_time(0) };
        if (declaration.precheck)(given).is_err() {
            return Ok(());
        }
        match (declaration.state_check)(state, caller, given) {
            Err(error) if error.cause == Some(FailureCause::RemovesSecret) => return Ok(()),
            checked => checked.map_err(|error| error.message)?,
        }
        let hidden = declaration.secret_param_names(state, given);
        let shown = Vec::from_iter(given.iter().filter(|(name, _)| !hidden.contains(&&***name)));
        let record = self.real.run("root", job, params, false);
        let state = &self.real.cluster.state;
        let recorded =
            json!([shown, record.change, record.result, state.config.root().to_sealed_value()]);
        if recorded.to_string().contains(CANARY) {
            return Err(format!("a secret is in clear: {recorded}"));
        }
        if record.outcome != Some(Outcome::Ok) {
            return Ok(());
        }
        let before = self.revisions.values().next_back().unwrap().clone();
        let now = self.note_revision();
        let mut lost =
            before.0.iter().filter(|it| is_hidden_secret(it.1) && !now.0.contains_key(it.0));
        if let Some((at, _)) = lost.next().filter(|_| ["config_set", "config_merge"].contains(&job))
        {
            return Err(format!("{at} is removed unnamed"));
        }
        self.secrets
            .extend(now.0.iter().filter(|it| is_hidden_secret(it.1)).map(|it| it.0.clone()));
        let has_acted = record.result.result_revision.is_some() && !self.secrets.is_empty();
        *self.counts.entry(job).or_default() += u64::from(has_acted);
        let revision = params["revision"].as_u64().unwrap_or_default();
        let (then, restored) = match job {
            "config_rollback" => {
                (&self.revisions[&revision], self.revisions[&revision].differences(&now))
            }
            "config_undo" => {
                let then = &self.revisions[&(revision - 1)];
                (then, then.differences(&self.revisions[&revision]))
            }
            _ => return Ok(()),
        };
        let is_back = |at: &String| match (then.0.get(at), now.0.get(at)) {
            // A clear value that returns to a marked path is encrypted.
            (Some(Value::String(_)), Some(value)) if is_hidden_secret(value) => true,
            // A map stays for the sake of its later members.
            (None, Some(map)) if job == "config_undo" => *map == json!({}),
            (old, new) => old == new,
        };
        restored
            .iter()
            .find(|at| !is_back(at))
            .map_or(Ok(()), |at| Err(format!("{at} is not back")))
    }
}
