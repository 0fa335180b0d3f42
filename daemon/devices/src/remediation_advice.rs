//! Advice rules, which suggest an action for a device's status, and their success counts.

use crate::check::kind::CheckKind;
use crate::config::deserialize_fields;
use crate::registry::DeviceRegistry;
use crate::status_report::RowFilter;
use serde::Deserialize;
use serde_json::{Map, Value};
use tiebeam_core::device_action_state::{DAY_US, PastDeviceAction};
use tiebeam_proto::{Outcome, RpcError};

/// An entry of the section `advice`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeviceStatusRemediationRule {
    when: Map<String, Value>,
    /// The job that the rule advises.
    #[serde(rename = "do")]
    pub job: Option<String>,
    /// The job's parameters, other than `devices`.
    pub with: Map<String, Value>,
    /// A message for the operator, used instead of a job.
    pub say: Option<String>,
    /// The entry's name.
    #[serde(skip)]
    pub name: String,
    /// The parsed form of the rule's field `when`: the conditions that a device's status must meet
    /// for the rule to apply.
    #[serde(skip)]
    pub filter: RowFilter,
}

impl DeviceStatusRemediationRule {
    /// Parses and validates an entry of the section `advice`.
    ///
    /// # Errors
    /// Returns an error that names the invalid field.
    pub fn parse(
        registry: &DeviceRegistry,
        name: &str,
        fields: &Value,
    ) -> Result<DeviceStatusRemediationRule, RpcError> {
        let rule: DeviceStatusRemediationRule = deserialize_fields(fields)?;
        if rule.when.is_empty() {
            return Err(RpcError::invalid("when", "give conditions, such as {state: hung}"));
        }
        if rule.job.is_some() == rule.say.is_some() {
            return Err(RpcError::invalid("do", "give either a job as `do` or a string as `say`"));
        }
        if let Some(program) = rule.with.get("program").and_then(Value::as_str) {
            registry.find_device_action_program("with", program)?;
        }
        let filter = RowFilter::parse(registry, "when", &fields["when"])?;
        Ok(DeviceStatusRemediationRule { name: name.to_owned(), filter, ..rule })
    }

    /// Whether the rule's author has thought of machines for which Slurm has a reason.
    pub fn tests_reason(&self) -> bool {
        self.filter.checks.contains(&CheckKind::Reason)
    }

    /// Returns how many of the device actions that this advice rule recommended succeeded, and how
    /// many there were in total. `devices` yields each device's recent actions.
    pub fn success_counts<'a>(
        &self,
        devices: impl Iterator<Item = &'a [PastDeviceAction]>,
    ) -> (usize, usize) {
        let mut worked = 0;
        let mut all = 0;
        for acts in devices {
            for (at, act) in acts.iter().enumerate() {
                let followed = act.advice.as_ref() == Some(&self.name);
                let lasted =
                    acts.get(at + 1).is_none_or(|next| next.ended_us >= act.ended_us + DAY_US);
                all += usize::from(followed);
                worked += usize::from(followed && lasted && act.outcome == Outcome::Ok);
            }
        }
        (worked, all)
    }
}

impl DeviceRegistry {
    /// # Errors
    /// There is no such rule.
    pub fn find_advice_rule(&self, name: &str) -> Result<DeviceStatusRemediationRule, RpcError> {
        let found = self.advice_rules().into_iter().find(|rule| rule.name == name);
        let known = self.advice.keys().map(String::as_str);
        found.ok_or_else(|| RpcError::no_such("rule", "advice rule", name, known))
    }

    /// The rules in the order in which they are tried.
    pub fn advice_rules(&self) -> Vec<DeviceStatusRemediationRule> {
        self.advice
            .iter()
            .filter_map(|(name, fields)| {
                DeviceStatusRemediationRule::parse(self, name, fields).ok()
            })
            .collect()
    }
}
