//! Summarises results for many devices as one host list for each result.

use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use tiebeam_devices::check::{Failure, FailureKind};
use tiebeam_devices::hostlist::compress_names;

/// Device names, grouped by result and by failure reason.
#[derive(Debug, Default)]
pub(crate) struct MultiDeviceResultSummary {
    results: BTreeMap<&'static str, Vec<String>>,
    reasons: BTreeMap<String, Vec<String>>,
}

fn to_hostlist(names: &[String]) -> Value {
    compress_names(names.iter().map(String::as_str)).into()
}

impl MultiDeviceResultSummary {
    /// Adds the device `name` to the list of devices that had this result.
    pub fn add_device(&mut self, result: &'static str, name: &str) {
        self.results.entry(result).or_default().push(name.to_owned());
    }

    /// Adds a device whose poll failed, under its most severe failure kind. Returns false if there
    /// are no failures.
    pub fn add_failures<'a>(
        &mut self,
        name: &str,
        failures: impl Iterator<Item = &'a Failure>,
    ) -> bool {
        let mut faults = Vec::new();
        for failure in failures {
            self.reasons.entry(failure.why.clone()).or_default().push(name.to_owned());
            faults.push(failure.fault);
        }
        let Some(first) = faults.first() else { return false };
        self.add_device(
            if faults.contains(&FailureKind::Changed) { "changed" } else { first.as_str() },
            name,
        );
        true
    }

    /// Formats the number of devices for each result, largest count first.
    pub fn format_counts(&self) -> String {
        let mut counts = Vec::from_iter(self.results.iter().map(|(word, all)| (word, all.len())));
        counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        let counts: Vec<String> = counts.iter().map(|(word, n)| format!("{word} {n}")).collect();
        if counts.is_empty() { "nothing to do".to_owned() } else { counts.join(", ") }
    }

    /// Maps each result to a host list of its devices. The key `why` maps each failure reason to a
    /// host list too.
    pub fn host_lists(&self) -> Map<String, Value> {
        let mut lists = Map::new();
        for (result, names) in &self.results {
            lists.insert((*result).to_owned(), to_hostlist(names));
        }
        if !self.reasons.is_empty() {
            let reasons = self.reasons.iter().map(|(why, names)| (why.clone(), to_hostlist(names)));
            lists.insert("why".to_owned(), Map::from_iter(reasons).into());
        }
        lists
    }

    /// Builds the job's output from the host lists and a `summary` line with the counts.
    pub fn to_job_output(&self) -> Value {
        let mut output = self.host_lists();
        output.insert("summary".to_owned(), json!(self.format_counts()));
        output.into()
    }
}
