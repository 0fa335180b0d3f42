//! Renders the settings as a commented file, for `init` and for `etc/tiebeamd.yaml`.
//!
//! The file lists every key with its meaning and default. A key that has its default value is
//! commented out, so that a later version's default applies. This module does no I/O.

use super::{
    NodeSettings,
    key_table::{KEYS, NodeSettingDeclaration},
};
use serde_json::Value;

const HEAD: &str = "\
# Node settings of tiebeamd. They are this node's own and are not replicated.
#
# Every key is listed with its default. To change one, remove the `#` before it and before its
# section. An unknown key is an error. Flags override environment variables, which override
# this file. SIGHUP makes tiebeamd read this file again, and log the changes that need
# a restart. Sizes are bytes or have a unit: 64KiB, 20GiB.
";

/// Renders `tiebeamd.yaml` for these settings, with a help comment for every key.
pub fn render_settings_file(settings: &NodeSettings) -> String {
    // Serializing `NodeSettings` is not expected to fail. A failure would only produce a file in
    // which every key is commented out.
    let now = serde_json::to_value(settings).unwrap_or_default();
    let default = serde_json::to_value(NodeSettings::default()).unwrap_or_default();
    let value = |json: &Value, key: &NodeSettingDeclaration| {
        json.pointer(&key.json_pointer()).cloned().unwrap_or_default()
    };
    let is_set = |key: &NodeSettingDeclaration| value(&now, key) != value(&default, key);
    let mut text = HEAD.to_owned();
    let mut section = "";
    // Leave the setting `peer.listen` out of the generated file, because its only valid value is
    // `null`. The key exists only so that older settings files, which contain it, still load.
    for key in KEYS.iter().filter(|key| key.path != "peer.listen") {
        let (own, name) = key.path.split_once('.').unwrap_or(("", key.path));
        if own != section {
            let used = KEYS.iter().any(|k| k.path.split('.').next() == Some(own) && is_set(k));
            text.push_str(&format!("\n{}{own}:\n", if used { "" } else { "#" }));
            section = own;
        } else {
            text.push('\n');
        }
        let indent = if own.is_empty() { "" } else { "  " };
        for line in key.doc {
            text.push_str(&format!("{indent}# {line}\n"));
        }
        let when = if key.reloadable { "changes live" } else { "needs a restart" };
        text.push_str(&format!("{indent}# ({when}; {})\n", key.env_var()));
        let comment = if is_set(key) { "" } else { "#" };
        text.push_str(&format!("{comment}{indent}{name}: {}\n", value(&now, key)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::{
        super::{load::parse_settings, *},
        *,
    };
    use std::path::Path;

    fn read(text: &str) -> NodeSettings {
        parse_settings(Path::new(FILE), text).unwrap_or_else(|e| panic!("{e}\n{text}"))
    }

    /// Uncomments the keys and sections, but not the explanations.
    fn uncomment(text: &str) -> String {
        let line = |line: &str| match line.strip_prefix('#') {
            Some(rest) if !rest.starts_with("  ") && rest.starts_with([' ']) => String::new(),
            Some("") => String::new(),
            Some(rest) => format!("{rest}\n"),
            None => format!("{line}\n"),
        };
        text.lines().map(line).collect()
    }

    #[test]
    fn the_file_in_etc_is_the_generated_one() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../etc/tiebeamd.yaml");
        let text = render_settings_file(&NodeSettings::default());
        if std::env::var_os("TIEBEAM_WRITE").is_some() {
            std::fs::write(&path, &text).expect("written");
        }
        let found = std::fs::read_to_string(&path).expect("etc/tiebeamd.yaml");
        assert!(found == text, "etc/tiebeamd.yaml is stale: run this test with TIEBEAM_WRITE=1");
    }

    #[test]
    fn defaults_are_commented_out_and_parse_when_uncommented() {
        let text = render_settings_file(&NodeSettings::default());
        assert!(text.lines().all(|l| l.trim_start().starts_with('#') || l.is_empty()), "{text}");
        assert!(text.lines().all(|line| line.len() <= 100));
        assert_eq!(read(&text), NodeSettings::default());
        let bare = uncomment(&text);
        assert!(bare.contains("\nexec:\n") && bare.contains("\n  enabled: false\n"), "{bare}");
        assert_eq!(read(&bare), NodeSettings::default());
    }

    #[test]
    fn changed_settings_round_trip() {
        let settings = NodeSettings {
            listen: "127.0.0.11:20003".parse().expect("address"),
            advertise: Some("n11.example:20003".to_owned()),
            exec: CommandExecutionSettings {
                enabled: true,
                allow: vec!["/bin/a b".to_owned()],
                ..CommandExecutionSettings::default()
            },
            disk: FreeDiskSpaceSettings {
                free_bytes_min: ByteSize(5),
                free_percent_min: 7,
                ..FreeDiskSpaceSettings::default()
            },
            raft: RaftSettings { tick_ms: 20, ..RaftSettings::default() },
            ..NodeSettings::default()
        };
        let text = render_settings_file(&settings);
        assert!(text.contains("\nlisten: \"127.0.0.11:20003\"\n"), "{text}");
        assert!(text.contains("\n#log:\n"), "{text}");
        assert_eq!(read(&text), settings);
        assert_eq!(read(&uncomment(&text)), settings);
    }
}
