//! The table of devices: which columns a call gets, and its flat rows, worst first.

use crate::cell::Fault;
use crate::check::Check;
use crate::condition::Condition;
use crate::entry::Device;
use crate::order::Finding;
use crate::registry::Registry;
use crate::state::DeviceState;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_proto::{RpcError, natural};

/// Checks that one call may name: each is work for every device.
const CHECKS_MAX: usize = 64;

/// What a call wants to see.
#[derive(Clone, Debug, Default)]
pub struct Query {
    words: Vec<Word>,
    /// Conditions by the keys of a row.
    filter: Vec<(String, Condition)>,
}

#[derive(Clone, Debug)]
enum Word {
    /// The usual checks and the device's own.
    All,
    /// The `df:PATH` among the device's own checks.
    Disks,
    One(Check),
}

/// The usual checks that apply to a device, and its own.
fn own_checks(Device { entry, target }: &Device) -> impl Iterator<Item = Check> {
    let usual = [
        (Check::State, true),
        (Check::Echo, target.ssh.is_none()),
        (Check::Power, target.bmc.is_some()),
        (Check::Ssh, target.ssh.is_some()),
        (Check::Slurm, entry.scheduler.is_some()),
        (Check::Reason, entry.scheduler.is_some()),
    ];
    let own = entry.checks.iter().chain(entry.want.keys()).map(|name| Check::named(name));
    usual.into_iter().filter_map(|(check, applies)| applies.then_some(check)).chain(own)
}

impl Query {
    /// Reads the parameters `checks` and `where`.
    ///
    /// # Errors
    /// A check is unknown, or a condition is malformed.
    pub fn read(registry: &Registry, checks: &[String], filter: &Value) -> Result<Query, RpcError> {
        let mut query = Query::default();
        for name in crate::select::items(checks) {
            query.words.push(match name {
                "all" => Word::All,
                "df" => Word::Disks,
                name => Word::One(registry.check_named("checks", name)?),
            });
        }
        if query.words.is_empty() {
            query.words.push(Word::All);
        }
        for (key, condition) in filter.as_object().into_iter().flatten() {
            let condition = Condition::try_from(condition.clone());
            let condition = condition.map_err(|why| RpcError::invalid("where", why))?;
            let mut key = key.clone();
            if let Some((program, _)) = key.split_once('.').filter(|_| !key.contains(':')) {
                query.words.push(Word::One(registry.check_named("where", program)?));
            } else if !["bad", "device", "why"].contains(&key.as_str()) {
                let check = registry.check_named("where", &key)?;
                key = check.to_string();
                query.words.push(Word::One(check));
            }
            query.filter.push((key, condition));
        }
        if query.words.len() > CHECKS_MAX {
            return Err(RpcError::invalid("checks", format!("name {CHECKS_MAX} checks at most")));
        }
        Ok(query)
    }

    /// The checks of these devices, in the order of the columns.
    pub fn checks(&self, devices: &[Device]) -> Vec<Check> {
        let own: BTreeSet<Check> = devices.iter().flat_map(own_checks).collect();
        let mut checks = Vec::new();
        for word in &self.words {
            match word {
                Word::All => checks.extend(&own),
                Word::Disks => checks.extend(own.iter().filter(|c| matches!(c, Check::Df(_)))),
                Word::One(check) => checks.push(check),
            }
        }
        if checks.iter().any(|check| check.logs_in()) {
            checks.insert(0, &Check::State);
        }
        let mut seen = BTreeSet::new();
        checks.into_iter().filter(|check| seen.insert(*check)).cloned().collect()
    }

    /// The output of `device_status`.
    pub fn table(&self, devices: &[Device], mut findings: BTreeMap<String, Finding>) -> Value {
        let checks = self.checks(devices);
        let mut rows = Vec::new();
        for device in devices {
            let finding = findings.remove(&device.target.name).unwrap_or_default();
            let state = finding.state.unwrap_or(DeviceState::Up);
            let row = row(device, &checks, finding);
            let is_fine = state == DeviceState::Up && !needs_a_look(&row);
            if self.keeps(&row) {
                rows.push(((state, is_fine, natural::key(&device.target.name)), row));
            }
        }
        rows.sort_by(|a, b| a.0.cmp(&b.0));
        let fine = rows.iter().filter(|((_, is_fine, _), _)| *is_fine).count();
        let rows: Vec<Value> = rows.into_iter().map(|(_, row)| row).collect();
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for state in rows.iter().filter_map(|row| row["state"].as_str()) {
            *counts.entry(state).or_default() += 1;
        }
        let columns = ["device".to_owned()].into_iter().chain(checks.iter().map(Check::to_string));
        json!({"columns": Vec::from_iter(columns), "rows": rows, "counts": counts, "fine": fine})
    }

    fn keeps(&self, row: &Value) -> bool {
        self.filter.iter().all(|(key, condition)| match &row[key] {
            Value::Null if key == "bad" => condition.holds(&json!(0)),
            value => condition.holds(value),
        })
    }
}

/// Whether something is wrong in a row, whatever its state. Slurm marks silent nodes with a star.
fn needs_a_look(row: &Value) -> bool {
    let marks = ["*", "down", "drain", "fail", "inval", "unknown"];
    let slurm = row["slurm"].as_str().unwrap_or_default();
    !row["why"].is_null() || !row["reason"].is_null() || marks.iter().any(|m| slurm.contains(m))
}

fn row(device: &Device, checks: &[Check], mut finding: Finding) -> Value {
    let mut row: Map<String, Value> = finding.details;
    let (mut why, mut bad) = (Vec::new(), 0);
    for check in checks {
        let mut value = match finding.cells.remove(check).unwrap_or(Ok(Value::Null)) {
            Ok(value) => {
                let want = device.entry.want.iter().find(|(name, _)| Check::named(name) == *check);
                if let Some((_, want)) = want.filter(|(_, w)| !value.is_null() && !w.holds(&value))
                {
                    why.push(format!("{check}: should be {want}"));
                    bad += 1;
                }
                value
            }
            Err(miss) => {
                // Checks that share a login or an sinfo share the explanation.
                if !why.iter().any(|said: &String| said.ends_with(&miss.why)) {
                    why.push(format!("{check}: {}", miss.why));
                }
                bad += usize::from(miss.fault == Fault::Bad);
                miss.fault.word().into()
            }
        };
        if *check == Check::State {
            value = json!(finding.state);
        }
        row.insert(check.to_string(), value);
    }
    row.insert("device".to_owned(), json!(device.target.name));
    row.extend((!why.is_empty()).then(|| ("why".to_owned(), json!(why.join("; ")))));
    row.extend((bad > 0).then(|| ("bad".to_owned(), json!(bad))));
    Value::Object(row)
}
