//! What a watcher tells the cluster with each of its calls.

use super::template::Template;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use tiebeam_proto::rollout::{REPORT_ERROR_BYTES_MAX, REPORT_NAME_BYTES_MAX, attempt};
use tokio::time::Instant;

/// A watcher also calls during its splay and its commands. This covers two calls and a reconnect.
const SILENT_S: u64 = 90;

/// A `rollout::attempt`, and the cluster's revision in it.
type Attempt = (String, Option<u64>);

/// What an attempt has done to a server that was well. It outlasts a restart of the watcher, or
/// each restart would let the values reach one more server.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Harm {
    Broke(Attempt),
    Died(Attempt),
}

#[derive(Default)]
pub(super) struct Report {
    host: String,
    template: String,
    id: String,
    started: Option<Instant>,
    /// The version of the values of the last step. `None` while a change is pending.
    pub tried: Option<String>,
    /// The version of the values whose step has begun, and has no outcome yet.
    pub installing: Option<String>,
    /// The version of the last values that were installed here, and the file that keeps it.
    installed: Option<String>,
    installed_file: PathBuf,
    /// The last request for another try that the watcher has acted on.
    pub retried: Option<u64>,
    batch: Option<String>,
    /// The version of the values for which the watcher waits for a turn.
    pub wants: Option<String>,
    pub has_turn: bool,
    /// The cluster's revision when the files last had the present values.
    pub good_revision: Option<u64>,
    harm: Option<Harm>,
    harm_file: PathBuf,
    pub is_held: bool,
    pub is_stopped: bool,
    /// The last step's error, and the first of the failures in a row.
    failure: Option<(String, Instant)>,
}

fn cut(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].replace(char::is_control, " ")
}

/// If the file cannot be written, the next start only counts as that of a new server.
fn keep(file: &Path, text: &str) {
    let _ = file.parent().map(std::fs::create_dir_all);
    let _ = std::fs::write(file, text);
}

fn load_or_create_id(file: &Path) -> String {
    let stored = std::fs::read_to_string(file).ok().and_then(|text| text.parse().ok());
    let id = stored.unwrap_or_else(|| {
        let id = uuid::Uuid::now_v7();
        keep(file, &id.to_string());
        id
    });
    id.to_string()
}

impl Report {
    /// Only a watcher makes the id, so that the servers of an image that was rendered once differ.
    pub fn set_names(&mut self, template: &Template, state: &Path) {
        self.started.get_or_insert_with(Instant::now);
        self.id = load_or_create_id(&state.join("ids").join(&template.record_name));
        self.installed_file = state.join("installed").join(&template.record_name);
        self.installed =
            self.installed.take().or_else(|| std::fs::read_to_string(&self.installed_file).ok());
        self.harm_file = state.join("harm").join(&template.record_name);
        let stored = || serde_json::from_slice(&std::fs::read(&self.harm_file).ok()?).ok();
        self.harm = self.harm.take().or_else(stored);
        self.batch.clone_from(&template.batch);
        self.host = cut(template.node["name"].as_str().unwrap_or_default(), REPORT_NAME_BYTES_MAX);
        self.template = cut(&template.name, REPORT_NAME_BYTES_MAX);
    }

    /// Notes that the files have the values of `tried`.
    pub fn set_installed(&mut self) {
        if let Some(version) = &self.tried
            && self.installed != self.tried
        {
            keep(&self.installed_file, version);
            self.installed = Some(version.clone());
        }
    }

    fn store_harm(&self, harm: Option<&Harm>) {
        match harm {
            Some(harm) => keep(&self.harm_file, &json!(harm).to_string()),
            None => drop(std::fs::remove_file(&self.harm_file)),
        }
    }

    fn attempt(&self, revision: Option<u64>) -> Option<Attempt> {
        Some((attempt(self.installing.as_ref()?, self.retried.unwrap_or(0)), revision))
    }

    /// Whether a failure now would be the fault of new values, and not of this server.
    pub fn is_well(&self) -> bool {
        self.failure.is_none() && self.good_revision.is_some()
    }

    /// If the watcher is killed before `end_turn`, its next start reports that.
    pub fn begin_turn(&mut self, revision: Option<u64>) {
        self.has_turn = true;
        if self.is_well() {
            self.store_harm(self.attempt(revision).map(Harm::Died).as_ref());
        }
    }

    pub fn end_turn(&mut self) {
        self.wants = None;
        if std::mem::take(&mut self.has_turn) {
            self.store_harm(self.harm.as_ref());
        }
    }

    /// Notes that a command has failed with the values of `installing`.
    pub fn set_broken(&mut self, revision: Option<u64>) {
        self.harm = self.attempt(revision).map(Harm::Broke);
        self.store_harm(self.harm.as_ref());
    }

    /// Notes that the files have the values of `revision`, and work.
    pub fn set_well(&mut self, revision: Option<u64>) {
        self.good_revision = revision;
        if self.harm.take().is_some() {
            self.store_harm(None);
        }
    }

    pub fn set_error(&mut self, error: Option<&str>) {
        let since = self.failure.take().map_or_else(Instant::now, |(_, since)| since);
        self.failure = error.map(|error| (cut(error, REPORT_ERROR_BYTES_MAX), since));
    }

    /// `None` for a run without `--watch`, which has set no names.
    pub fn to_json(&self) -> Option<Value> {
        let mut json = json!({
            "host": self.host,
            "template": self.template,
            "id": self.id,
            "uptime_ms": self.started?.elapsed().as_millis() as u64,
            "retried": self.retried.unwrap_or(0),
            "silent_s": SILENT_S,
        });
        match (&self.installing, &self.installed) {
            (None, _) => json["tried"] = json!(self.tried),
            (Some(new), Some(old)) if new != old => json["installing"] = json!(new),
            // A new server may be stopped at any time, so its silence says nothing of the values.
            (Some(_), _) => {}
        }
        let (broke, died) = match &self.harm {
            Some(Harm::Broke(attempt)) => (Some(attempt), None),
            Some(Harm::Died(attempt)) => (None, Some(attempt)),
            None => (None, None),
        };
        for (key, value) in [
            ("batch", json!(self.batch)),
            ("wants", json!(self.wants)),
            ("has_turn", json!(self.has_turn.then_some(true))),
            ("broke", json!(broke.map(|it| &it.0))),
            ("died", json!(died.map(|it| &it.0))),
            ("harm_revision", json!(broke.or(died).and_then(|it| it.1))),
            ("good_revision", json!(self.good_revision)),
        ] {
            if !value.is_null() {
                json[key] = value;
            }
        }
        if self.is_stopped {
            json["stopped"] = true.into();
        }
        if let Some((error, since)) = &self.failure {
            json["error"] = json!(error);
            json["failing_s"] = since.elapsed().as_secs().into();
            json["held"] = self.is_held.into();
        }
        Some(json)
    }
}
