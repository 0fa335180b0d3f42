//! What Slurm says of devices.

use super::lab::slurm::{self, Slurm};
use super::lab::{Lab, host};
use super::{Rows, set};
use serde_json::json;

#[test]
fn a_reason_arrives_whole_a_machine_is_one_row_and_a_dead_controller_costs_one_timeout() {
    let Some(lab) = Lab::open(&[slurm::PROBE]) else { return };
    lab.record("sinfo");
    let (slurm, node) = (Slurm::start(&lab, 30, &["n0001", "n0002"]), lab.member());
    set(&node, "n[0001-0030]", json!({"address": host(1), "scheduler": "slurm"}));
    let mark = lab.folder.join("mark");
    let reason = format!("a|b; $(touch {0}) `touch {0}` #4711 & 'c' || $HOME ", mark.display());
    let reason = format!("{reason:x<300}");
    slurm.update("n0002", "drain", &reason);
    assert_eq!(slurm.states("n0002"), ["drained", "drained"], "it is in two partitions");

    let rows = Rows::look(&node, "all", &["slurm", "reason", "since"]);
    assert_eq!((rows.0.len(), lab.calls("sinfo").len()), (30, 1));
    rows.has("n0001", json!({"slurm": "idle", "reason": null, "since": null}));
    rows.has("n0002", json!({"slurm": "drained", "reason": reason}));
    assert!(rows.row("n0002")["since"].as_str().is_some_and(|time| time.starts_with("20")));
    assert!(!mark.exists(), "a shell has read the reason");
    assert_eq!(Rows::look(&node, "group:sinfo", &["slurm"]).devices(), ["n0002"]);

    slurm.freeze();
    let before = lab.calls("sinfo").len();
    let rows = Rows::look(&node, "all", &["echo", "slurm"]);
    assert_eq!((rows.0.len(), lab.calls("sinfo").len()), (30, before + 1));
    for device in rows.devices() {
        rows.has(device, json!({"echo": "ok", "slurm": "silent"}));
    }
}
