//! What a watcher tells the cluster with each of its calls.

use super::template::Template;
use serde_json::{Value, json};
use tiebeam_proto::rollout::{REPORT_ERROR_BYTES_MAX, REPORT_NAME_BYTES_MAX};
use tokio::time::Instant;

/// A watcher also calls during its splay and its commands. This covers two calls and a reconnect.
const SILENT_S: u64 = 90;

#[derive(Default)]
pub(super) struct Report {
    host: String,
    template: String,
    /// The version of the values of the last step. `None` while a change is pending.
    pub tried: Option<String>,
    pub is_held: bool,
    /// The last step's error, and the first of the failures in a row.
    failure: Option<(String, Instant)>,
}

fn cut(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].replace(char::is_control, " ")
}

impl Report {
    pub fn set_names(&mut self, template: &Template) {
        self.host = cut(template.node["name"].as_str().unwrap_or_default(), REPORT_NAME_BYTES_MAX);
        self.template = cut(&template.name, REPORT_NAME_BYTES_MAX);
    }

    pub fn set_error(&mut self, error: Option<&str>) {
        let since = self.failure.take().map_or_else(Instant::now, |(_, since)| since);
        self.failure = error.map(|error| (cut(error, REPORT_ERROR_BYTES_MAX), since));
    }

    /// `None` for a run without `--watch`, which has set no names.
    pub fn to_json(&self) -> Option<Value> {
        let Report { host, template, tried, .. } = self;
        let mut json =
            json!({"host": host, "template": template, "tried": tried, "silent_s": SILENT_S});
        if let Some((error, since)) = &self.failure {
            json["error"] = json!(error);
            json["failing_s"] = since.elapsed().as_secs().into();
            json["held"] = self.is_held.into();
        }
        (!host.is_empty()).then_some(json)
    }
}
