//! The cluster-wide settings: the typed, documented part of the configuration that
//! `general_settings` changes and `settings_list` shows. Per-node settings are in `tiebeamd.yaml`
//! instead. A setting that is not set has its default.

use super::path::{ConfigPath, path};
use super::tree::ConfigTree;
use crate::public_url::WebConsolePublicUrl;
use crate::replicated_state::State;
use serde_json::{Value, json};

/// The least and the greatest value of `history.bytes_max`.
pub const HISTORY_BYTES: (i64, i64) = (0, 1 << 50);
/// The least and the greatest value of `history.reads_keep_count`.
pub const READS_KEEP_COUNT: (i64, i64) = (100, 1_000_000_000);
/// The least and the greatest value of `history.reads_keep_days`.
pub const READS_KEEP_DAYS: (i64, i64) = (1, 365);
const NAMES_MAX: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingType {
    /// An integer within bounds, both included.
    Int(i64, i64),
    /// One of these strings.
    Word(&'static [&'static str]),
    /// A [`WebConsolePublicUrl`], or the empty string.
    Url,
    /// A name, or the empty string.
    Name,
    /// Letters, digits, `-` and `_`.
    Label,
    /// A list of names or paths.
    Names,
    /// A list of beginnings of Consul's keys.
    Prefixes,
}

/// The definition of a cluster-wide setting.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    pub section: &'static str,
    /// The setting's name within its section.
    pub key: &'static str,
    pub kind: SettingType,
    /// The default, as JSON text.
    pub default: &'static str,
    pub about: &'static str,
}

/// Every setting.
pub const SETTINGS: [Setting; 20] = [
    Setting {
        section: "approvals",
        key: "free_jobs",
        kind: SettingType::Names,
        default: r#"["file_put", "file_delete"]"#,
        about: "The jobs that need no approval",
    },
    Setting {
        section: "approvals",
        key: "free_paths",
        kind: SettingType::Names,
        default: "[]",
        about: "The paths below app whose values can be changed without an approval",
    },
    Setting {
        section: "approvals",
        key: "group",
        kind: SettingType::Name,
        default: "\"\"",
        about: "The group whose members approve other users' changes; empty: none needs approval",
    },
    Setting {
        section: "console",
        key: "public_url",
        kind: SettingType::Url,
        default: "\"\"",
        about: "The URL of a reverse proxy in front of the nodes; links in notifications use it",
    },
    Setting {
        section: "consul",
        key: "datacenter",
        kind: SettingType::Label,
        default: "\"dc1\"",
        about: "The name by which Consul's clients know this cluster",
    },
    Setting {
        section: "devices",
        key: "probe_every_s",
        kind: SettingType::Int(0, 3600),
        default: "0",
        about: "Seconds between the master's probes of all devices, for the metrics; 0: no probes",
    },
    Setting {
        section: "feeds",
        key: "team_hosts",
        kind: SettingType::Names,
        default: "[]",
        about: "The hosts to which teams' feeds may post, each with its port unless that is 443",
    },
    Setting {
        section: "firmware",
        key: "fas_batch",
        kind: SettingType::Int(1, 200),
        default: "1",
        about: "How many machines an action of the FAS routes updates at once, without `?batch=`",
    },
    Setting {
        section: "history",
        key: "bytes_max",
        kind: SettingType::Int(HISTORY_BYTES.0, HISTORY_BYTES.1),
        default: "0",
        about: "The history's size limit in bytes; 0: none. A lower node setting of this name wins",
    },
    Setting {
        section: "history",
        key: "reads_keep_count",
        kind: SettingType::Int(READS_KEEP_COUNT.0, READS_KEEP_COUNT.1),
        default: "100000",
        about: "How many records of reads are kept; the oldest are pruned first",
    },
    Setting {
        section: "history",
        key: "reads_keep_days",
        kind: SettingType::Int(READS_KEEP_DAYS.0, READS_KEEP_DAYS.1),
        default: "7",
        about: "For how many days of cluster time the records of reads are kept",
    },
    Setting {
        section: "jobs",
        key: "commit_wait_ms",
        kind: SettingType::Int(0, 60_000),
        default: "1000",
        about: "How long, in milliseconds, a change waits for nodes that have not applied it",
    },
    Setting {
        section: "jobs",
        key: "deadline_s",
        kind: SettingType::Int(1, 86_400),
        default: "60",
        about: "Deadline, in seconds, of configuration and read jobs that name none",
    },
    Setting {
        section: "locks",
        key: "prefixes",
        kind: SettingType::Prefixes,
        default: r#"["locks/"]"#,
        about: "The keys that are locks, and no values; a cluster from before 0.3.0 has none",
    },
    Setting {
        section: "login",
        key: "password_chars_min",
        kind: SettingType::Int(1, 128),
        default: "8",
        about: "Characters that a new password must have",
    },
    Setting {
        section: "login",
        key: "token_ttl_s",
        kind: SettingType::Int(60, 86_400),
        default: "28800",
        about: "How long, in seconds, a token of user_login is valid by default",
    },
    Setting {
        section: "login",
        key: "token_ttl_s_max",
        kind: SettingType::Int(0, 315_360_000),
        default: "0",
        about: "How long, in seconds, a new API token may be valid; 0: no limit",
    },
    Setting {
        section: "login",
        key: "totp_groups",
        kind: SettingType::Names,
        default: "[]",
        about: "The groups whose members need a second factor beside their password",
    },
    Setting {
        section: "login",
        key: "totp_jobs",
        kind: SettingType::Names,
        default: "[]",
        about: "The jobs that need a fresh code from a user with a second factor",
    },
    Setting {
        section: "ssl",
        key: "cert_verify",
        kind: SettingType::Word(&["none", "optional", "required"]),
        default: "\"none\"",
        about: "Whether clients are asked for a certificate: none, optional or required",
    },
];

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    /// There is no such setting.
    #[error("there is no setting {0}; settings_list shows them all")]
    Unknown(String),
    /// The value has the wrong type or is not allowed.
    #[error("{0} must be {1}")]
    Value(String, String),
}

impl Setting {
    /// The setting of this name.
    pub fn find(section: &str, key: &str) -> Result<&'static Setting, SettingError> {
        SETTINGS
            .iter()
            .find(|setting| setting.section == section && setting.key == key)
            .ok_or_else(|| SettingError::Unknown(format!("{section}.{key}")))
    }

    /// The setting's path in the configuration.
    pub fn config_path(&self) -> ConfigPath {
        match self.section {
            "ssl" => path(&["ssl", self.key]),
            section => path(&["settings", section, self.key]),
        }
    }

    pub fn default_value(&self) -> Value {
        serde_json::from_str(self.default).expect("defaults are JSON")
    }

    /// An upgraded cluster has no lock prefix, because its programs may have values there.
    pub fn default_in(&self, state: &State) -> Value {
        let is_off = self.kind == SettingType::Prefixes && !state.leases.has_default_prefix;
        if is_off { json!([]) } else { self.default_value() }
    }

    /// The setting's value in `config`, or its default if it is not set.
    pub fn value_in(&self, config: &ConfigTree) -> Value {
        config.redacted_value(&self.config_path()).unwrap_or_else(|| self.default_value())
    }

    /// A human-readable description of the allowed values.
    pub fn allowed_values(&self) -> String {
        match self.kind {
            SettingType::Int(least, most) => format!("an integer from {least} to {most}"),
            SettingType::Word(words) => format!("one of {}", words.join(", ")),
            SettingType::Url => "https://HOST[:PORT][/PATH], or empty".to_owned(),
            SettingType::Name => "a name, or empty".to_owned(),
            SettingType::Label => "1 to 63 letters, digits, `-` and `_`".to_owned(),
            SettingType::Names => format!("a list of at most {NAMES_MAX} strings"),
            SettingType::Prefixes => {
                format!("a list of at most {NAMES_MAX} keys that end in `/`, such as locks/")
            }
        }
    }

    /// The type's name on the wire.
    pub fn type_name(&self) -> &'static str {
        match self.kind {
            SettingType::Int(..) => "int",
            SettingType::Word(_) | SettingType::Url | SettingType::Name | SettingType::Label => {
                "str"
            }
            SettingType::Names | SettingType::Prefixes => "list",
        }
    }

    /// Checks that a value is allowed for this setting.
    pub fn validate_value(&self, value: &Value) -> Result<(), SettingError> {
        let fits = match self.kind {
            SettingType::Int(least, most) => {
                value.as_i64().is_some_and(|number| (least..=most).contains(&number))
            }
            SettingType::Word(words) => value.as_str().is_some_and(|word| words.contains(&word)),
            SettingType::Name => value.is_string(),
            SettingType::Label => value.as_str().is_some_and(|label| {
                (1..=63).contains(&label.len())
                    && label.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
            }),
            SettingType::Names => value
                .as_array()
                .is_some_and(|all| all.len() <= NAMES_MAX && all.iter().all(Value::is_string)),
            SettingType::Prefixes => value.as_array().is_some_and(|all| {
                all.len() <= NAMES_MAX
                    && all.iter().all(|it| it.as_str().is_some_and(crate::leases::is_prefix))
            }),
            SettingType::Url => value
                .as_str()
                .is_some_and(|url| url.is_empty() || WebConsolePublicUrl::parse(url).is_some()),
        };
        let name = || format!("{}.{}", self.section, self.key);
        if fits { Ok(()) } else { Err(SettingError::Value(name(), self.allowed_values())) }
    }

    /// The setting's row in `settings_list`.
    pub fn to_listing_row(&self, state: &State) -> Value {
        let default = self.default_in(state);
        json!({
            "value": state.config.redacted_value(&self.config_path()).unwrap_or(default.clone()),
            "default": default,
            "type": self.type_name(),
            "allowed": self.allowed_values(),
            "description": self.about,
            "name": format!("{}.{}", self.section, self.key),
        })
    }
}

/// An integer setting's value, in a configuration that was validated.
pub fn integer_setting(config: &ConfigTree, section: &str, key: &str) -> u64 {
    let setting = Setting::find(section, key).expect("the program asks for its own settings");
    let value = setting.value_in(config).as_u64();
    value.or_else(|| setting.default_value().as_u64()).unwrap_or(0)
}

/// The value of a setting that is a word or a URL.
pub fn string_setting(config: &ConfigTree, section: &str, key: &str) -> String {
    let setting = Setting::find(section, key).expect("the program asks for its own settings");
    setting.value_in(config).as_str().unwrap_or_default().to_owned()
}

/// The value of a list whose default is empty.
pub fn names_setting(config: &ConfigTree, section: &str, key: &str) -> Vec<String> {
    config
        .get_by_segments(&["settings", section, key])
        .and_then(|it| it.parse())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_default_passes_its_own_check() {
        for setting in &SETTINGS {
            setting.validate_value(&setting.default_value()).unwrap();
            assert_eq!(setting.value_in(&ConfigTree::new()), setting.default_value());
        }
        assert!(Setting::find("jobs", "nonsense").is_err());
    }
}
