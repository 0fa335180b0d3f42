//! Device checks that query Slurm.

use super::lab::slurm::{self, Slurm};
use super::lab::{Lab, host};
use super::{StatusRows, set_device};
use serde_json::json;

#[test]
fn slurm_check_keeps_reasons_verbatim_and_calls_sinfo_once() {
    let Some(lab) = Lab::open(&[slurm::PROBE]) else { return };
    lab.record("sinfo");
    let slurm = Slurm::start(&lab, 30, &["n0001", "n0002"]);
    let node = lab.start_node();
    set_device(&node, "n[0001-0030]", json!({"address": host(1), "scheduler": "slurm"}));
    let mark = lab.folder.join("mark");
    let reason = format!("a|b; $(touch {0}) `touch {0}` #4711 & 'c' || $HOME ", mark.display());
    let reason = format!("{reason:x<300}");
    slurm.update("n0002", "drain", &reason);
    assert_eq!(slurm.states("n0002"), ["drained", "drained"], "it is in two partitions");

    let rows = StatusRows::probe(&node, "all", &["slurm", "reason", "since"]);
    assert_eq!((rows.0.len(), lab.calls("sinfo").len()), (30, 1));
    rows.assert_cells("n0001", json!({"slurm": "idle", "reason": null, "since": null}));
    rows.assert_cells("n0002", json!({"slurm": "drained", "reason": reason}));
    assert!(rows.row("n0002")["since"].as_str().is_some_and(|time| time.starts_with("20")));
    assert!(!mark.exists(), "a shell has read the reason");
    assert_eq!(StatusRows::probe(&node, "group:sinfo", &["slurm"]).devices(), ["n0002"]);

    slurm.freeze();
    let before = lab.calls("sinfo").len();
    let rows = StatusRows::probe(&node, "all", &["echo", "slurm"]);
    assert_eq!((rows.0.len(), lab.calls("sinfo").len()), (30, before + 1));
    for device in rows.devices() {
        rows.assert_cells(device, json!({"echo": "ok", "slurm": "silent"}));
    }
}
