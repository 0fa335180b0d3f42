//! What a reboot does to Slurm, and what it leaves alone.

use super::acting::{about, begin, begin_reboot, declined, is_unlocked, worked};
use super::lab::container::Container;
use super::lab::slurm::{self, Slurm};
use super::lab::{Lab, ipmi, sshd};
use super::maintenance::{boots, register};
use super::{has, mentions, set};
use serde_json::json;
use tiebeam_tests::cluster::TestCluster;

/// `n0001` has a job that outlasts the patience of its callers.
fn give_up_draining(cluster: &TestCluster, slurm: &Slurm) {
    declined(&cluster.result(&begin_reboot(cluster, "n0001")), "busy");
    let id = begin(cluster, "device_reboot", json!({"devices": "n0001", "drain": true}));
    slurm.wait_for("n0001", "draining");
    assert_eq!(slurm.reason("n0001"), format!("tiebeam job {id}"));
    about(cluster, "job_cancel", &id);
    has(&cluster.result(&id), json!({"result_name": "CANCELLED"}));
    assert_eq!(slurm.reason("n0001"), "none");

    let late =
        cluster.exec("device_reboot", json!({"devices": "n0001", "drain": true, "drain_s": 1}));
    assert_ne!(late["result_code"], 0, "{late}");
    assert_eq!(slurm.reason("n0001"), "none");
    assert_eq!(slurm.jobs(), ["RUNNING"]);
}

#[test]
fn a_drain_is_given_back_a_persons_reason_stays_and_an_idle_machine_needs_no_resume() {
    let Some(lab) = Lab::open(&[sshd::PROBE, ipmi::PROBE, slurm::PROBE]) else { return };
    let slurm = Slurm::for_containers(&lab, 3);
    let Some(machines) = Container::boot(&lab, 3) else { return };
    let cluster = lab.members(1);
    register(&lab, &cluster.nodes[0], 3);
    set(&cluster.nodes[0], "all", json!({"scheduler": "slurm"}));
    ["n0002", "n0003"].iter().for_each(|name| slurm.wait_for(name, "idle"));
    slurm.update("n0002", "drain", "ib link flap");
    let [flapping, idle] = [("n0002", true), ("n0003", false)].map(|(device, drain)| {
        begin(&cluster, "device_reboot", json!({"devices": device, "drain": drain, "resume": true}))
    });
    slurm.occupy(&lab, "n0001");
    give_up_draining(&cluster, &slurm);

    worked(&cluster, &flapping, "n0002", "ssh");
    assert_eq!(slurm.reason("n0002"), "ib link flap");
    mentions(&cluster.result(&flapping)["result_warnings"], "ib link flap");
    worked(&cluster, &idle, "n0003", "ssh");
    assert_eq!(cluster.result(&idle)["result_warnings"][0], json!(null));
    assert_eq!(boots(&machines), [1, 2, 2]);

    cluster.output("device_reboot", json!({"devices": "n0001", "busy": true}));
    assert_eq!(boots(&machines), [2, 2, 2]);
    is_unlocked(&cluster);
}
