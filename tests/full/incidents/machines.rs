//! What happens to machines, and what people do to them.

use super::{Seed, change, happened, name, options, three, told, wall_now};
use crate::e2e::certificates::Authority;
use serde_json::json;
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::failover::consistency;
use tiebeam_tests::{TestNode, node};

#[test]
fn a_node_is_killed_right_after_a_login_and_the_machine_of_another_one_restarts() {
    let mut seed = Seed::new(12);
    let ((mut cluster, [master, one, other]), [who, ..]) = (three(&mut seed), seed.people());
    let login = cluster.nodes[master].user(who, 2001, "exaadm");
    consistency::same_index(&cluster.nodes).expect("they come to the same index");
    let since = json!({"since": wall_now()});
    let node = &mut cluster.nodes[one];
    eventually("the login", || (node.get(&login, "/metrics").status == 200).then_some(()));
    // On a slow disk a login does not wait for its row.
    eventually("its row", || node::read(&node.data.join("notices")).contains(who).then_some(()));
    node.kill9();
    let id = change(&cluster, "meanwhile");
    cluster.nodes[one].run();
    let killed = [name(one), "started", "it had been killed"];
    told(&cluster, since.clone(), &[&killed]).answers(&[name(one), "killed"]);

    // The next start finds the id of another boot than its own.
    cluster.nodes[other].kill9();
    let file = cluster.nodes[other].data.join("last-run");
    std::fs::write(file, "runs 00000000-0000-0000-0000-000000000000\n").expect("it is stopped");
    cluster.nodes[other].run();
    let restarted = [name(other), "started", "its machine was restarted"];
    let answer = told(&cluster, since, &[&restarted]);
    answer.has(&[&[who, "login"], &["admin", "config_set", &id], &killed, &restarted]);
    answer.once(&[who, "login"]);
    let answer = happened(&cluster, json!({"about": name(other)}));
    answer.answers(&[name(other), "its machine was restarted"]);
}

#[test]
fn a_full_disk_a_hand_edit_and_a_node_under_its_old_id() {
    let (mut cluster, [master, full, gone]) = three(&mut Seed::new(13));
    cluster.nodes[full].surround("TIEBEAMD_DISK_FREE_BYTES_MIN", "1000000GiB");
    cluster.nodes[full].restart();
    let since = json!({"since": wall_now()});
    let published = cluster.nodes[master].data.join("config/cluster.yaml");
    std::fs::write(published, "edited: by hand\n").expect("its folder is there");
    let (edit, disk) = ([name(master), "hand_edit"], [name(full), "problem", "disk"]);
    let answer = told(&cluster, since.clone(), &[&edit, &disk]);
    answer.answers(&[name(full), "since", "the disk is nearly full"]);

    cluster.output("node_remove", json!({"nid": 11 + gone, "force": true}));
    cluster.nodes[gone] = TestNode::join(&cluster.nodes[master], 11 + gone as u32, options());
    cluster.nodes[gone].run();
    let (joined, started) = ([name(gone), "joined"], [name(gone), "started", "the first time"]);
    let answer = told(&cluster, since, &[&joined, &started]);
    answer.has(&[&edit, &[name(gone), "removed"], &[name(gone), "added"], &joined]);
    answer.has(&[&[name(gone), "added"], &started]);
}

#[test]
fn a_new_certificate_is_told_without_its_key() {
    let (mut cluster, authority) = (TestCluster::start(1, &options()), Authority::new());
    let (node, since) = (&mut cluster.nodes[0], wall_now());
    let (cert, key) = authority.for_node(node);
    node.output("cert_update", json!({"cert": cert, "key": key, "ca": authority.pem}));
    node.ca_file = node.folder.join("new-ca.crt");
    std::fs::write(&node.ca_file, &authority.pem).expect("a new file");
    let answer = happened(&cluster, json!({"since": since}));
    answer.once(&["admin", "cert_update"]);
    answer.answers(&["1 change"]);
    assert!(!answer.to_string().contains("PRIVATE KEY"), "{answer}");
}

/// A full disk leaves the file `notices` like this: the node has told more than it could write.
#[test]
fn a_node_that_could_not_write_what_it_told_is_heard_after_its_next_start() {
    let mut cluster = TestCluster::start(1, &options());
    let file = cluster.nodes[0].data.join("notices");
    told(&cluster, json!({}), &[&["n11", "started"]]);
    let written = eventually("the file", || std::fs::read(&file).ok());
    let [who, other, ..] = Seed::new(14).people();
    [who, other].into_iter().for_each(|who| super::fail_to_log_in(&cluster.nodes[0], who));
    assert_eq!(cluster.nodes[0].terminate(), 0);
    std::fs::write(&file, written).expect("it is stopped");
    cluster.nodes[0].run();
    let started = ["n11", "started", "it had been stopped"];
    let answer = told(&cluster, json!({}), &[&started]);
    answer.has(&[&[who, "login_failed"], &[other, "login_failed"], &started]);
    answer.once(&["n11", "started", "the first time"]);
}
