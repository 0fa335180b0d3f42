//! The configuration of a notification feed, and the declarations that the feed jobs share.

use crate::framework::params::params;
use crate::shared::owners;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::access::credential_expiry::Now;
use tiebeam_core::feed_cursor::SECTION;
use tiebeam_core::job::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{State, feature_level};
use tiebeam_devices::registry::find_entry;
use tiebeam_proto::Outcome;
use tiebeam_proto::record::JobRecord;

pub(crate) const NAME: Param = Param::mandatory("name", ParamType::Name, "the feed's name");

params! { struct Args<'a> {
    name: &'a str = NAME;
}}

/// Base declaration for jobs that modify one existing feed.
pub(crate) const DECLARATION: Declaration = Declaration {
    group: "feeds",
    params: Args::PARAMS,
    examples: &[r#"{"name": "ops"}"#],
    locks: |_, params| vec![PathLock::write(format!("{SECTION}/{}", feed_name_param(params)))],
    state_check: |state, _, params| {
        find_entry(&configured_feeds(state), ("name", "feed"), feed_name_param(params)).map(drop)
    },
    since_level: feature_level::FEEDS,
    ..Declaration::MODIFY
};

/// The unencrypted settings of a notification feed. The fields `to`, `secret` and `headers` are
/// stored encrypted in the same config entry.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NotificationFeedConfig {
    #[serde(rename = "as")]
    pub form: NotificationFormat,
    /// The non-secret part of the destination `to`, such as the host of a URL.
    pub receiver: String,
    pub what: NotificationFeedFilter,
    /// The receiver's CA certificate, PEM.
    pub authority: Option<String>,
    /// The sender of a mail.
    pub from: Option<String>,
    /// The team whose jobs alone it sends.
    pub team: Option<String>,
    /// Who has given `to` for that team.
    pub author: String,
}

impl NotificationFeedConfig {
    /// Why a team's feed sends nothing now.
    pub fn stoppage(&self, state: &State, now: Now) -> Option<String> {
        let team = self.team.as_deref()?;
        if !state.keeps_permits_of(&self.author) && !state.is_still_owner(&self.author, team, now) {
            return Some("its author has left the team: give `to` again by feed_set".to_owned());
        }
        owners::check_feed_host(state, &self.receiver).err()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NotificationFormat {
    #[default]
    Webhook,
    Slack,
    Teams,
    Mail,
    Lines,
}

/// Selects the records that a feed sends. An empty list means the default for that field.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NotificationFeedFilter {
    kinds: Vec<FeedFilterRecordKind>,
    outcomes: Vec<Outcome>,
    pub(crate) names: Vec<String>,
    users: Vec<String>,
    /// Whether child jobs get messages of their own. They do unless this is false.
    pub parts: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum FeedFilterRecordKind {
    Read,
    Modify,
    Act,
    Event,
    Access,
    Checkpoint,
}

impl NotificationFormat {
    /// Whether people read the messages, rather than programs.
    pub fn is_human_readable(self) -> bool {
        matches!(
            self,
            NotificationFormat::Slack | NotificationFormat::Teams | NotificationFormat::Mail
        )
    }
}

impl NotificationFeedFilter {
    /// Whether the feed omits a job that passes [`NotificationFeedFilter::matches`], because the
    /// message about another job, such as its parent, already covers it. Jobs are omitted only if
    /// the filter has `parts: false`, which turns off separate messages for child jobs.
    /// `ancestor_names` lists the names of the job's parent, of that job's parent, and so on.
    pub fn is_reported_by_ancestor_job(
        &self,
        record: &JobRecord,
        ancestor_names: impl FnOnce() -> Vec<String>,
    ) -> bool {
        if self.parts != Some(false) {
            return false;
        }
        if self.names.is_empty() {
            return record.part_of().is_some()
                || crate::shared::affected_resources::is_bookkeeping_job(record);
        }
        ancestor_names().iter().any(|name| self.names.contains(name))
    }

    /// Whether the feed sends this history record.
    pub fn matches(&self, record: &Value) -> bool {
        fn allows<'a, T: PartialEq + Deserialize<'a>>(list: &[T], value: &'a Value) -> bool {
            T::deserialize(value).is_ok_and(|one| list.is_empty() || list.contains(&one))
        }
        if record["event"] == tiebeam_proto::checkpoint::EVENT {
            return self.kinds.contains(&FeedFilterRecordKind::Checkpoint);
        }
        if record["event"].is_string() {
            return self.kinds.contains(&FeedFilterRecordKind::Event);
        }
        if record["audit"].is_string() {
            let has_user = self.users.is_empty() || allows(&self.users, &record["user"]);
            return has_user && self.kinds.contains(&FeedFilterRecordKind::Access);
        }
        let kinds = if self.kinds.is_empty() {
            &[FeedFilterRecordKind::Modify, FeedFilterRecordKind::Act]
        } else {
            &self.kinds[..]
        };
        record["mode"] != "dry_run"
            && allows(kinds, &record["kind"])
            && allows(&self.outcomes, &record["outcome"])
            && allows(&self.names, &record["name"])
            && allows(&self.users, &record["user"])
    }
}

/// Parses a feed's `headers`, which has one `Name: value` on each line. An error quotes nothing,
/// because any part of a wrong line may be the secret.
pub fn parse_headers(text: &str) -> Result<Vec<(&str, &str)>, String> {
    const BYTES_MAX: usize = 8192;
    const OWN: [&str; 5] =
        ["connection", "content-length", "content-type", "host", "transfer-encoding"];
    if text.len() > BYTES_MAX {
        return Err(format!("give at most {BYTES_MAX} bytes"));
    }
    let mut headers = Vec::new();
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines());
    for (number, line) in lines.filter(|(_, line)| !line.trim().is_empty()) {
        let (name, value) = line.split_once(':').unwrap_or_default();
        let (name, value) = (name.trim(), value.trim());
        let is_valid = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
            && value.chars().all(|c| c.is_ascii_graphic() || c == ' ');
        if name.is_empty() || value.is_empty() || !is_valid {
            return Err(format!("write line {number} as `Name: value`, in ASCII"));
        }
        let lower = name.to_ascii_lowercase();
        if OWN.contains(&&*lower) || lower.starts_with("webhook-") {
            return Err(format!("leave out line {number}, because the feed sets such headers"));
        }
        headers.push((name, value));
    }
    if headers.is_empty() && !text.is_empty() {
        return Err("it has only blank lines: give `Name: value`, or an empty text".to_owned());
    }
    Ok(headers)
}

/// Parses all notification feeds from the configuration, by name.
pub fn configured_feeds(state: &State) -> BTreeMap<String, NotificationFeedConfig> {
    state.config.parse_children(&[SECTION]).collect()
}

pub(crate) fn feed_name_param(params: &Params) -> &str {
    Args::read(params).name
}
