//! Draining and resuming Slurm nodes around a reboot.

use super::acting::{
    assert_declined, assert_no_locks, assert_rebooted, call_on_job, start_job, start_reboot,
};
use super::lab::container::Container;
use super::lab::slurm::{self, Slurm};
use super::lab::{Lab, ipmi, sshd};
use super::maintenance::{boot_counts, register};
use super::{assert_fields, assert_mentions, set_device};
use serde_json::json;
use tiebeam_tests::cluster::TestCluster;

/// Checks that a cancel or a timeout undoes the drain of `n0001`, whose batch job keeps running.
fn assert_drain_undone(cluster: &TestCluster, slurm: &Slurm) {
    assert_declined(&cluster.result(&start_reboot(cluster, "n0001")), "busy");
    let id = start_job(cluster, "device_reboot", json!({"devices": "n0001", "drain": true}));
    slurm.wait_for("n0001", "draining");
    assert_eq!(slurm.reason("n0001"), format!("tiebeam job {id}"));
    call_on_job(cluster, "job_cancel", &id);
    assert_fields(&cluster.result(&id), json!({"result_name": "CANCELLED"}));
    assert_eq!(slurm.reason("n0001"), "none");

    let late =
        cluster.exec("device_reboot", json!({"devices": "n0001", "drain": true, "drain_s": 1}));
    assert_ne!(late["result_code"], 0, "{late}");
    assert_eq!(slurm.reason("n0001"), "none");
    assert_eq!(slurm.jobs(), ["RUNNING"]);
}

#[test]
fn reboot_undoes_its_own_drain_but_keeps_an_operators_drain() {
    let Some(lab) = Lab::open(&[sshd::PROBE, ipmi::PROBE, slurm::PROBE]) else { return };
    let slurm = Slurm::for_containers(&lab, 3);
    let Some(machines) = Container::boot(&lab, 3) else { return };
    let cluster = lab.start_cluster(1);
    register(&lab, &cluster.nodes[0], 3);
    set_device(&cluster.nodes[0], "all", json!({"scheduler": "slurm"}));
    ["n0002", "n0003"].iter().for_each(|name| slurm.wait_for(name, "idle"));
    slurm.update("n0002", "drain", "ib link flap");
    let [flapping, idle] = [("n0002", true), ("n0003", false)].map(|(device, drain)| {
        start_job(
            &cluster,
            "device_reboot",
            json!({"devices": device, "drain": drain, "resume": true}),
        )
    });
    slurm.start_batch_job(&lab, "n0001");
    assert_drain_undone(&cluster, &slurm);

    assert_rebooted(&cluster, &flapping, "n0002", "ssh");
    assert_eq!(slurm.reason("n0002"), "ib link flap");
    assert_mentions(&cluster.result(&flapping)["result_warnings"], "ib link flap");
    assert_rebooted(&cluster, &idle, "n0003", "ssh");
    assert_eq!(cluster.result(&idle)["result_warnings"][0], json!(null));
    assert_eq!(boot_counts(&machines), [1, 2, 2]);

    cluster.output("device_reboot", json!({"devices": "n0001", "busy": true}));
    assert_eq!(boot_counts(&machines), [2, 2, 2]);
    assert_no_locks(&cluster);
}
