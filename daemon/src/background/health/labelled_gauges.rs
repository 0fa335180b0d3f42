//! Collects gauges that have labels, for one rendering of `/metrics`.

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;

type GaugeFamily = Family<Vec<(&'static str, String)>, Gauge>;

/// Gauge families by name and help text. A family without a sample is not rendered.
#[derive(Default)]
pub(super) struct LabelledGauges(BTreeMap<(String, &'static str), GaugeFamily>);

impl LabelledGauges {
    /// Adds a sample. Label values are not escaped, so they must be validated names.
    pub fn set(
        &mut self,
        name: &str,
        help: &'static str,
        labels: &[(&'static str, &str)],
        value: u64,
    ) {
        let labels = labels.iter().map(|(label, text)| (*label, (*text).to_owned())).collect();
        let family = self.0.entry((name.to_owned(), help)).or_default();
        family.get_or_create(&labels).set(i64::try_from(value).unwrap_or(i64::MAX));
    }

    pub fn register_in(self, registry: &mut Registry) {
        for ((name, help), family) in self.0 {
            registry.register(name, help, family);
        }
    }
}
