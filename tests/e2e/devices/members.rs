//! Rebooting the machines that the cluster itself runs on.

use super::acting::{assert_no_locks, kill_cluster, start_job};
use super::lab::stepped_machine::SteppedMachine;
use super::lab::{Lab, sshd};
use super::{assert_fields, assert_mentions, set_device};
use serde_json::json;
use std::time::Duration;
use tiebeam_testkit::eventually;

/// Long enough for a job that wrongly does not wait for a member to reboot the next one.
const OBSERVATION_TIME: Duration = Duration::from_secs(3);

#[test]
fn members_reboot_last_one_at_a_time_and_the_master_steps_down_first() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let mut cluster = lab.start_cluster(3);
    let master = cluster.master();
    let [members @ .., plain]: [SteppedMachine; 4] =
        SteppedMachine::start(&lab, &cluster.nodes[master]);
    for (machine, id) in members.iter().zip(11..) {
        set_device(&cluster.nodes[master], &machine.name, json!({"node": id}));
    }
    let requests = || members.iter().map(SteppedMachine::requests).sum::<usize>();
    let id = start_job(&cluster, "device_reboot", json!({"devices": "all"}));
    plain.wait_for_request();
    assert_eq!(requests(), 0);
    plain.finish_boot();

    let mut order = Vec::new();
    while order.len() < members.len() {
        let is_next = |at: &usize| !order.contains(at) && members[*at].requests() > 0;
        let next = eventually("a member gets its request", || (0..members.len()).find(is_next));
        order.push(next);
        assert_ne!(cluster.master(), next);
        cluster.nodes[next].kill9();
        // The machine is back before its daemon is.
        members[next].finish_boot();
        std::thread::sleep(OBSERVATION_TIME);
        assert_eq!(requests(), order.len());
        assert_mentions(&cluster.output("lock_list", json!({})), "write nodes");
        cluster.nodes[next].run();
    }
    assert_fields(&cluster.result(&id), json!({"result_code": 0}));
    assert_eq!((order[2], requests()), (master, 3));
    assert_no_locks(&cluster);
    kill_cluster(cluster);
}
