//! The checks in a device's `checks` and `want`. Each one that passed before a restart must pass
//! again.

use crate::check::kind::CheckKind;
use crate::config::DeviceEntry;
use crate::probe_protocol::DeviceCheckReport;
use serde_json::Value;
use std::collections::BTreeSet;

/// Leaves out the checks whose values a drain or a restart changes by itself.
pub fn of(entry: &DeviceEntry) -> Vec<CheckKind> {
    use CheckKind::{Boot, Jobs, Power, State, Uptime, Users};
    let names = entry.checks.iter().chain(entry.want.keys());
    let checks = BTreeSet::from_iter(names.map(|name| CheckKind::from_name(name)));
    let lasts = |check: &CheckKind| {
        !check.uses_slurm() && !matches!(check, State | Power | Boot | Uptime | Jobs | Users)
    };
    checks.into_iter().filter(lasts).collect()
}

/// Says why `check` does not pass in this report.
pub fn failure(
    entry: &DeviceEntry,
    report: &DeviceCheckReport,
    check: &CheckKind,
) -> Option<String> {
    let why = match report.cells.get(check) {
        None | Some(Ok(Value::Null)) => "it has no result".to_owned(),
        Some(Err(failure)) => failure.why.clone(),
        Some(Ok(value)) => {
            let (_, want) = entry.want.iter().find(|(it, _)| CheckKind::from_name(it) == *check)?;
            (!want.matches(value)).then(|| format!("it is {value}, and should be {want}"))?
        }
    };
    Some(format!("its check {check} fails: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::FailureKind;
    use crate::config::deserialize_fields;
    use serde_json::json;

    #[test]
    fn a_check_passes_only_with_a_wanted_value() {
        let want = json!({"df_scratch": ">5", "uptime": ">600", "slurm": "idle"});
        let fields = json!({"checks": ["df:/scratch", "port:80"], "want": want});
        let entry: DeviceEntry = deserialize_fields(&fields).unwrap();
        let disk = CheckKind::Df("/scratch".to_owned());
        assert_eq!(of(&entry), [CheckKind::Port(80), disk.clone()]);
        for (cell, passes) in [
            (Ok(json!(6)), true),
            (Ok(json!(4)), false),
            (Ok(Value::Null), false),
            (Err(FailureKind::Late.into_failure("")), false),
        ] {
            let cells = [(disk.clone(), cell)].into();
            let report = DeviceCheckReport { cells, ..DeviceCheckReport::default() };
            assert_eq!(failure(&entry, &report, &disk).is_none(), passes, "{report:?}");
        }
    }
}
