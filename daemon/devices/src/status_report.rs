//! Builds the status table of devices: its columns, and flat rows with the worst first.

use crate::check::FailureKind;
use crate::check::condition::Condition;
use crate::check::kind::CheckKind;
use crate::config::Device;
use crate::liveness::Liveness;
use crate::probe_protocol::DeviceCheckReport;
use crate::registry::DeviceRegistry;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_proto::{RpcError, natural, rows};

/// The maximum number of checks per call. It is limited because each check runs on every device.
const CHECKS_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub struct StatusQuery {
    selectors: Vec<ColumnSelector>,
    filter: RowFilter,
    /// Checks that are run for the rows but not shown as columns.
    pub hidden_checks: Vec<CheckKind>,
}

/// Conditions on a row, all of which must hold.
#[derive(Clone, Debug, Default)]
pub struct RowFilter {
    /// The conditions, each with the row key that it tests.
    conditions: Vec<(String, Condition)>,
    /// The device checks that produce the row keys that the conditions test.
    pub checks: Vec<CheckKind>,
}

impl RowFilter {
    /// Reads a map of conditions.
    ///
    /// # Errors
    /// Returns an error for `field` if a check is unknown or a condition is malformed.
    pub fn parse(
        registry: &DeviceRegistry,
        field: &str,
        map: &Value,
    ) -> Result<RowFilter, RpcError> {
        let mut filter = RowFilter::default();
        for (key, condition) in map.as_object().into_iter().flatten() {
            let condition = Condition::try_from(condition.clone());
            let condition = condition.map_err(|why| RpcError::invalid(field, why))?;
            let mut key = key.clone();
            if let Some((program, _)) = key.split_once('.').filter(|_| !key.contains(':')) {
                filter.checks.push(registry.resolve_check(field, program)?);
            } else if !["bad", "device", "why"].contains(&key.as_str()) {
                let check = registry.resolve_check(field, &key)?;
                key = check.to_string();
                filter.checks.push(check);
            }
            filter.conditions.push((key, condition));
        }
        Ok(filter)
    }

    fn conditions_with_values(
        &self,
        row: &Value,
    ) -> impl Iterator<Item = (&String, &Condition, Value)> {
        self.conditions.iter().map(|(key, condition)| match &row[key] {
            Value::Null if key == "bad" => (key, condition, json!(0)),
            value => (key, condition, value.clone()),
        })
    }

    /// Whether a row meets the conditions.
    pub fn matches(&self, row: &Value) -> bool {
        self.conditions_with_values(row).all(|(_, condition, cell)| condition.matches(&cell))
    }

    /// Describes the row's values that the conditions test.
    pub fn describe_tested_values(&self, row: &Value) -> String {
        let parts = self
            .conditions_with_values(row)
            .map(|(key, _, cell)| format!("{key} is {}", rows::cell(&cell)));
        Vec::from_iter(parts).join(", ")
    }
}

#[derive(Clone, Debug)]
enum ColumnSelector {
    /// The default checks, and the checks that the device's entry configures.
    All,
    /// The disk space checks (`df:PATH`) that are configured for the device.
    Disks,
    One(CheckKind),
}

/// The default checks that apply to a device, and those that its entry configures.
fn applicable_checks(Device { entry, target }: &Device) -> impl Iterator<Item = CheckKind> {
    let usual = [
        (CheckKind::State, true),
        (CheckKind::Echo, target.ssh.is_none()),
        (CheckKind::Power, target.bmc.is_some()),
        (CheckKind::Ssh, target.ssh.is_some()),
        (CheckKind::Slurm, entry.scheduler.is_some()),
        (CheckKind::Reason, entry.scheduler.is_some()),
    ];
    let own = entry.checks.iter().chain(entry.want.keys()).map(|name| CheckKind::from_name(name));
    usual.into_iter().filter_map(|(check, applies)| applies.then_some(check)).chain(own)
}

impl StatusQuery {
    /// Reads the parameters `checks` and `where`.
    ///
    /// # Errors
    /// A check is unknown, or a condition is malformed.
    pub fn parse(
        registry: &DeviceRegistry,
        checks: &[String],
        filter: &Value,
    ) -> Result<StatusQuery, RpcError> {
        let mut query = StatusQuery::default();
        for name in crate::selector::split_selectors(checks) {
            query.selectors.push(match name {
                "all" => ColumnSelector::All,
                "df" => ColumnSelector::Disks,
                name => ColumnSelector::One(registry.resolve_check("checks", name)?),
            });
        }
        if query.selectors.is_empty() {
            query.selectors.push(ColumnSelector::All);
        }
        query.filter = RowFilter::parse(registry, "where", filter)?;
        query.selectors.extend(query.filter.checks.iter().cloned().map(ColumnSelector::One));
        if query.selectors.len() > CHECKS_MAX {
            return Err(RpcError::invalid("checks", format!("name {CHECKS_MAX} checks at most")));
        }
        Ok(query)
    }

    /// Whether the call asks for the default columns.
    pub fn requests_default_columns(&self) -> bool {
        self.selectors.iter().any(|word| matches!(word, ColumnSelector::All))
    }

    /// The checks to run on these devices: the displayed columns and the hidden checks.
    pub fn checks_to_run(&self, devices: &[Device]) -> Vec<CheckKind> {
        let mut checks = self.displayed_checks(devices);
        let more = self.hidden_checks.iter().filter(|check| !checks.contains(check));
        checks.extend(more.cloned().collect::<BTreeSet<CheckKind>>());
        checks
    }

    fn displayed_checks(&self, devices: &[Device]) -> Vec<CheckKind> {
        let own: BTreeSet<CheckKind> = devices.iter().flat_map(applicable_checks).collect();
        let mut checks = Vec::new();
        for word in &self.selectors {
            match word {
                ColumnSelector::All => checks.extend(&own),
                ColumnSelector::Disks => {
                    checks.extend(own.iter().filter(|c| matches!(c, CheckKind::Df(_))))
                }
                ColumnSelector::One(check) => checks.push(check),
            }
        }
        if checks.iter().any(|check| check.uses_ssh()) {
            checks.insert(0, &CheckKind::State);
        }
        let mut seen = BTreeSet::new();
        checks.into_iter().filter(|check| seen.insert(*check)).cloned().collect()
    }

    /// Builds the output of the job `device_status`. `annotate` adds the last device action and the
    /// recommended action to a row.
    pub fn build_table(
        &self,
        devices: &[Device],
        mut findings: BTreeMap<String, DeviceCheckReport>,
        annotate: impl Fn(&Device, &mut Value),
    ) -> Value {
        let checks = self.checks_to_run(devices);
        let mut rows = Vec::new();
        for device in devices {
            let finding = findings.remove(&device.target.name).unwrap_or_default();
            let state = finding.state.unwrap_or(Liveness::Up);
            let mut row = build_row(device, &checks, finding);
            annotate(device, &mut row);
            let is_fine = state == Liveness::Up && !has_problem(&row);
            if self.filter.matches(&row) {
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
        let mut columns = vec!["device".to_owned()];
        columns.extend(self.displayed_checks(devices).iter().map(CheckKind::to_string));
        let is_used = |key: &String| rows.iter().any(|row| !row[key].is_null());
        columns.extend(["last_act", "advice"].map(String::from).into_iter().filter(is_used));
        json!({"columns": columns, "rows": rows, "counts": counts, "fine": fine})
    }
}

/// Whether a device's row in the status table shows a problem, regardless of the device's overall
/// state. `marks` lists the substrings that indicate a bad Slurm state. Slurm appends `*` to the
/// state of an unresponsive node.
fn has_problem(row: &Value) -> bool {
    let marks = ["*", "down", "drain", "fail", "inval", "unknown"];
    let slurm = row["slurm"].as_str().unwrap_or_default();
    ["why", "reason", "advice.rule"].iter().any(|key| !row[key].is_null())
        || marks.iter().any(|m| slurm.contains(m))
}

fn build_row(device: &Device, checks: &[CheckKind], mut finding: DeviceCheckReport) -> Value {
    let mut row: Map<String, Value> = finding.details;
    let mut why = Vec::new();
    let mut bad = 0;
    let mut wants = BTreeMap::new();
    for (name, want) in &device.entry.want {
        wants.entry(CheckKind::from_name(name)).or_insert(want);
    }
    for check in checks {
        let mut value = match finding.cells.remove(check).unwrap_or(Ok(Value::Null)) {
            Ok(value) => {
                if let Some(want) =
                    wants.get(check).filter(|w| !value.is_null() && !w.matches(&value))
                {
                    why.push(format!("{check}: should be {want}"));
                    bad += 1;
                }
                value
            }
            Err(failure) => {
                // Checks that share an SSH login or an `sinfo` call fail with the same reason,
                // which is listed once.
                if !why.iter().any(|line: &String| line.ends_with(&failure.why)) {
                    why.push(format!("{check}: {}", failure.why));
                }
                bad += usize::from(failure.fault == FailureKind::Bad);
                failure.fault.as_str().into()
            }
        };
        if *check == CheckKind::State {
            value = json!(finding.state);
        }
        row.insert(check.to_string(), value);
    }
    if checks.contains(&CheckKind::State) && finding.state == Some(Liveness::Partly) {
        let can_be_up = applicable_checks(device)
            .any(|check| matches!(check, CheckKind::Ssh | CheckKind::Port(_)));
        if !can_be_up {
            why.push("state: no ssh and no port check is configured".to_owned());
        }
    }
    row.insert("device".to_owned(), json!(device.target.name));
    row.extend((!why.is_empty()).then(|| ("why".to_owned(), json!(why.join("; ")))));
    if let Some(hold) = &device.entry.held {
        // A site-defined check may also be named `held`. Do not overwrite its result with the
        // device's reservation.
        row.entry("held").or_insert_with(|| json!(hold.to_string()));
    }
    row.extend((bad > 0).then(|| ("bad".to_owned(), json!(bad))));
    Value::Object(row)
}
