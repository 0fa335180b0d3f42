//! Collects gauges for one rendering of `/metrics`.

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;

type GaugeFamily = Family<Vec<(&'static str, String)>, Gauge>;

/// Gauge families by name and help text. A family without a sample is not rendered.
#[derive(Default)]
pub struct Gauges {
    plain: Vec<(&'static str, &'static str, Gauge)>,
    families: BTreeMap<(String, &'static str), GaugeFamily>,
}

impl Gauges {
    /// Adds a gauge without labels.
    pub fn count(&mut self, name: &'static str, help: &'static str, count: usize) {
        let gauge = Gauge::default();
        gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
        self.plain.push((name, help, gauge));
    }

    /// Adds a sample. Label values are not escaped, so they must be validated names.
    pub fn set(
        &mut self,
        name: &str,
        help: &'static str,
        labels: &[(&'static str, &str)],
        value: u64,
    ) {
        let labels = labels.iter().map(|(label, text)| (*label, (*text).to_owned())).collect();
        let family = self.families.entry((name.to_owned(), help)).or_default();
        family.get_or_create(&labels).set(i64::try_from(value).unwrap_or(i64::MAX));
    }

    pub fn register_in(self, registry: &mut Registry) {
        for (name, help, gauge) in self.plain {
            registry.register(name, help, gauge);
        }
        for ((name, help), family) in self.families {
            registry.register(name, help, family);
        }
    }
}
