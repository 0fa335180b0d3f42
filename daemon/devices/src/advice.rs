//! Advice rules, which suggest an action for a device's status, and their success counts.

use crate::entry::read_fields;
use crate::registry::Registry;
use crate::table::Filter;
use serde::Deserialize;
use serde_json::{Map, Value};
use tiebeam_core::act::{DAY_US, PastAct};
use tiebeam_proto::{Outcome, RpcError};

/// An entry of the section `advice`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Rule {
    when: Map<String, Value>,
    /// The job that the rule advises.
    #[serde(rename = "do")]
    pub job: Option<String>,
    /// Its parameters beside `devices`.
    pub with: Map<String, Value>,
    /// Words for a person, in place of a job.
    pub say: Option<String>,
    /// The entry's name.
    #[serde(skip)]
    pub name: String,
    /// The conditions of `when`.
    #[serde(skip)]
    pub filter: Filter,
}

impl Rule {
    /// Reads one entry.
    ///
    /// # Errors
    /// Names the field.
    pub fn read(registry: &Registry, name: &str, fields: &Value) -> Result<Rule, RpcError> {
        let rule: Rule = read_fields(fields)?;
        if rule.when.is_empty() {
            return Err(RpcError::invalid("when", "give conditions, such as {state: hung}"));
        }
        if rule.job.is_some() == rule.say.is_some() {
            return Err(RpcError::invalid("do", "give either a job as `do` or a text as `say`"));
        }
        if let Some(program) = rule.with.get("program").and_then(Value::as_str) {
            registry.task("with", program)?;
        }
        let filter = Filter::read(registry, "when", &fields["when"])?;
        Ok(Rule { name: name.to_owned(), filter, ..rule })
    }

    /// Counts the actions that followed this rule, and those that worked. `devices` has each
    /// device's last actions.
    pub fn record<'a>(&self, devices: impl Iterator<Item = &'a [PastAct]>) -> (usize, usize) {
        let (mut worked, mut all) = (0, 0);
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

impl Registry {
    /// The rules in the order in which they are tried.
    pub fn rules(&self) -> Vec<Rule> {
        self.advice
            .iter()
            .filter_map(|(name, fields)| Rule::read(self, name, fields).ok())
            .collect()
    }
}
