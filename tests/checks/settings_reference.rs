//! Generates the manual's page of settings from their declarations, and checks that it is current.
//!
//! `UPDATE_GOLDEN=1` writes the page.

use super::job_reference::{assert_is_current, escape};
use serde_json::Value;
use tiebeam_core::config::general_settings::SETTINGS;
use tiebeamd::local::settings::NodeSettings;
use tiebeamd::local::settings::key_table::KEYS;

const PAGE: &str = "../daemon/docs/settings.md";
const NODE_SETTINGS: &str = "\
# Settings

<!-- Generated from the declarations by tests/checks/settings_reference.rs. Do not edit. -->

[Node settings](#node-settings) are in each node's own file. [General settings](#general-settings) \
hold for the whole cluster, and a job changes them.

## Node settings

Write `exec.enabled` into `/var/lib/tiebeam/tiebeamd.yaml` like this, and \
[reload the node](operating.md#settings):

```yaml
exec:
  enabled: true
```

The variable `TIEBEAMD_EXEC_ENABLED` overrides the file, and `--set exec.enabled=true` overrides \
both. A size is a number of bytes, or has a unit.

| setting | default | needs a | means |
|---|---|---|---|
";
const GENERAL_SETTINGS: &str = "
## General settings

`tiebeam settings list` shows the present values. A change needs no reload, and `null` restores \
the default:

```sh
tiebeam general settings --changes '{jobs: {deadline_s: 120}}'
```

| setting | default | takes | means |
|---|---|---|---|
";

fn row(name: &str, default: &Value, third: &str, about: &str) -> String {
    let (third, about) = (escape(third), escape(about.trim_end_matches('.')));
    format!("| `{name}` | `{default}` | {third} | {about} |\n")
}

fn page() -> String {
    let defaults = serde_json::to_value(NodeSettings::default()).expect("settings are JSON");
    // `peer.listen` exists only so that older files still load.
    let of_nodes = KEYS.iter().filter(|key| key.path != "peer.listen").map(|key| {
        let default = defaults.pointer(&key.json_pointer()).unwrap_or(&Value::Null);
        let needs = if key.reloadable { "reload" } else { "restart" };
        row(key.path, default, needs, &key.doc.join(" "))
    });
    let general = SETTINGS.iter().map(|setting| {
        let name = format!("{}.{}", setting.section, setting.key);
        row(&name, &setting.default_value(), &setting.allowed_values(), setting.about)
    });
    [NODE_SETTINGS, &String::from_iter(of_nodes), GENERAL_SETTINGS, &String::from_iter(general)]
        .concat()
}

#[test]
fn the_page_is_current() {
    assert_is_current(PAGE, &page());
}
