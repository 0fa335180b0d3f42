//! Rebooting the machines that the cluster itself runs on.

use super::acting::{begin, halt, is_unlocked};
use super::lab::stepped_machine::Puppet;
use super::lab::{Lab, sshd};
use super::{has, mentions, set};
use serde_json::json;
use std::time::Duration;
use tiebeam_testkit::eventually;

/// Time in which a job that did not wait for a member would go on to the next.
const TEMPTATION: Duration = Duration::from_secs(3);

#[test]
fn members_go_last_and_one_by_one_and_the_master_hands_over_first() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let mut cluster = lab.members(3);
    let master = cluster.master();
    let [members @ .., plain]: [Puppet; 4] = Puppet::start(&lab, &cluster.nodes[master]);
    for (machine, id) in members.iter().zip(11..) {
        set(&cluster.nodes[master], &machine.name, json!({"node": id}));
    }
    let requests = || members.iter().map(Puppet::requests).sum::<usize>();
    let id = begin(&cluster, "device_reboot", json!({"devices": "all"}));
    plain.wait_for_request();
    assert_eq!(requests(), 0);
    plain.come_up();

    let mut order = Vec::new();
    while order.len() < members.len() {
        let is_next = |at: &usize| !order.contains(at) && members[*at].requests() > 0;
        let next = eventually("a member gets its request", || (0..members.len()).find(is_next));
        order.push(next);
        assert_ne!(cluster.master(), next);
        cluster.nodes[next].kill9();
        // The machine is back before its daemon is.
        members[next].come_up();
        std::thread::sleep(TEMPTATION);
        assert_eq!(requests(), order.len());
        mentions(&cluster.output("lock_list", json!({})), "write nodes");
        cluster.nodes[next].run();
    }
    has(&cluster.result(&id), json!({"result_code": 0}));
    assert_eq!((order[2], requests()), (master, 3));
    is_unlocked(&cluster);
    halt(cluster);
}
