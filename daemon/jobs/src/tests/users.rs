//! Tests of the jobs for users, groups and rights.

use super::cluster::Cluster;
use super::environment::sha256_hex;
use crate::{USER_INIT, find_job};
use serde_json::json;
use tiebeam_core::raft_proposal::RequiredJobRights;
use tiebeam_proto::Outcome::{Declined, Failed, Ok as Well};

/// Alice's one-time secret, whose hash the fake environment derives.
const SECRET: &str = "user_init of alice";

fn init_alice(cluster: &mut Cluster, secret: &str) -> super::cluster::AppliedJobResult {
    let params = json!({"name": "alice", "one_time_secret": secret, "password": "first-word"});
    cluster.exec_job("alice", &USER_INIT, params)
}

#[test]
fn a_user_is_created_initialised_modified_and_deleted() {
    let mut cluster = Cluster::new();
    let params = json!({"username": "alice", "userid": 1001, "group": 500,
        "additional_groups": "monitor,490"});
    let made = cluster.exec("admin", "user_create", params.clone()).assert_ok();
    assert_eq!(made.output["one_time_secret"], json!({"secret": "withheld"}));
    assert_eq!(made.output["expires"], "2027-01-18T08:00:00.000000Z");
    assert_eq!(cluster.value("users/alice/additional_groups"), Some(json!(["monitor"])));
    let credential = cluster.state.credentials.get("alice").unwrap().clone();
    assert_eq!((credential.hash, credential.one_time.unwrap().0), (None, sha256_hex(SECRET)));
    let again = cluster.exec("admin", "user_create", params);
    again.assert_outcome(Failed, "alice exists already; user_modify");

    init_alice(&mut cluster, "guess").assert_outcome(Declined, "wrong, used or too old");
    let before = cluster.state.user_entry_revision("alice");
    init_alice(&mut cluster, SECRET).assert_ok();
    assert_ne!(cluster.state.user_entry_revision("alice"), before, "old tokens must end");
    init_alice(&mut cluster, SECRET).assert_outcome(Declined, "wrong, used or too old");

    let mine = json!({"username": "alice", "password": "second-word"});
    cluster.exec("alice", "user_passwd", mine.clone()).assert_ok();
    assert_eq!(cluster.value("users/alice/credential"), Some(json!(2)));
    let info = cluster.exec("alice", "user_info", json!({"username": "alice"})).assert_ok().output;
    assert_eq!((&info["has_password"], &info["id"]), (&json!(true), &json!(1001)));
    assert_eq!(info.get("credential"), None);
    let other = cluster.exec("alice", "user_info", json!({"username": "admin"}));
    other.assert_outcome(Declined, "alice may not");
    let other = json!({"username": "admin", "password": "any-word"});
    cluster.exec("alice", "user_passwd", other).assert_outcome(Declined, "alice may not");

    let out = json!({"username": "alice", "login_enabled": false});
    assert_eq!(cluster.exec("admin", "user_modify", out).assert_ok().change.len(), 1);
    cluster.exec("alice", "user_passwd", mine).assert_outcome(Declined, "disabled");
    cluster.exec("admin", "user_delete", json!({"username": "alice"})).assert_ok();
    assert_eq!(cluster.state.credentials.get("alice"), None);
    let gone = cluster.exec("admin", "user_delete", json!({"username": "alice"}));
    gone.assert_outcome(Failed, "there is no user alice");
}

#[test]
fn a_one_time_secret_expires() {
    let mut cluster = Cluster::new();
    let params = json!({"username": "alice", "userid": 1001, "group": "exausers"});
    cluster.exec("admin", "user_create", params).assert_ok();
    cluster.state.clock_us += 72 * 3600 * 1_000_000;
    init_alice(&mut cluster, SECRET).assert_outcome(Declined, "too old");
}

#[test]
fn user_create_explains_invalid_input() {
    let mut cluster = Cluster::with_sample_data();
    let params = |group: &str, id: i64| json!({"username": "bob", "userid": id, "group": group});
    for (params, text) in [
        (params("nobody", 1002), "there is no group \"nobody\"; group_list"),
        (params("77", 1002), "there is no group \"77\""),
        (params("exausers", 1001), "the user id 1001 belongs to alice"),
    ] {
        cluster.exec("root", "user_create", params).assert_outcome(Failed, text);
    }
    let bad = json!({"username": "bob", "userid": -1, "group": 500});
    assert_eq!(cluster.admission_error("user_create", bad).field.as_deref(), Some("userid"));
    let plain = json!({"username": "bob", "userid": 1002, "group": 500, "password": "clear",
        "encode_passwd": false});
    cluster.exec("root", "user_create", plain).assert_outcome(Failed, "no password hash");
    let hash = json!({"username": "bob", "userid": 1002, "group": 500, "password": "$6$salt$x",
        "encode_passwd": false});
    cluster.exec("root", "user_create", hash).assert_ok();
    let stored = cluster.state.credentials.get("bob").and_then(|c| c.hash.clone());
    assert_eq!(stored.as_deref(), Some("$6$salt$x"));
    let none = json!({"username": "carol", "userid": 1003, "group": 500, "password": "*"});
    assert_eq!(cluster.exec("root", "user_create", none).assert_ok().output, json!(null));
    assert_eq!(cluster.state.credentials.get("carol"), None);
    for (id, locked) in [(1004, "!"), (1005, "!!"), (1006, "!$6$salt$x"), (1007, "*LK*")] {
        let name = format!("locked-{id}");
        let params = json!({"username": name, "userid": id, "group": 500, "password": locked,
            "encode_passwd": false});
        assert_eq!(cluster.exec("root", "user_create", params).assert_ok().output, json!(null));
        assert_eq!(cluster.state.credentials.get(name.as_str()), None, "{locked}");
    }
    let locked = json!({"username": "bob", "password": "!", "encode_passwd": false});
    assert!(cluster.admission_error("user_passwd", locked).hint.unwrap().contains("login_enabled"));
    let nothing = cluster.admission_error("user_modify", json!({"username": "bob"}));
    assert!(nothing.hint.unwrap().contains("login_enabled"));
}

/// Two administrators are removed concurrently. In either order, the second removal is declined.
#[test]
fn the_last_administrator_cannot_be_removed() {
    let modify = |name: &str| {
        let away = json!({"username": name, "group": "exausers", "additional_groups": []});
        [
            ("user_delete", json!({"username": name})),
            ("user_modify", json!({"username": name, "login_enabled": false})),
            ("user_modify", away),
        ]
    };
    for first in modify("admin") {
        for second in modify("bob") {
            for swapped in [false, true] {
                let mut cluster = Cluster::new();
                let bob = json!({"username": "bob", "userid": 1002, "group": "exaadm",
                    "password": "any-word"});
                cluster.exec("admin", "user_create", bob).assert_ok();
                let prepare = |cluster: &Cluster, (job, params): &(&str, serde_json::Value)| {
                    cluster.prepare("root", find_job(job).unwrap(), params.clone()).unwrap()
                };
                let one = prepare(&cluster, &first);
                let two = prepare(&cluster, &second);
                let (one, two) = if swapped { (two, one) } else { (one, two) };
                assert_eq!(cluster.apply(one).unwrap().outcome, Well);
                cluster
                    .apply(two)
                    .unwrap()
                    .assert_outcome(Declined, "the last user who can administer");
            }
        }
    }
    let mut alone = Cluster::new();
    let out = json!({"username": "admin", "login_enabled": false});
    alone
        .exec("root", "user_modify", out)
        .assert_outcome(Declined, "the last user who can administer");
}

#[test]
fn an_administrator_does_not_become_root() {
    let mut cluster = Cluster::new();
    let password = json!({"username": "root", "password": "any-word"});
    let keys = json!({"username": "root", "authorized_keys": ["ssh-ed25519 x"]});
    cluster.exec("admin", "user_passwd", password.clone()).assert_outcome(Declined, "only root");
    cluster.exec("admin", "user_modify", keys).assert_outcome(Declined, "only root");
    cluster
        .exec("admin", "user_delete", json!({"username": "root"}))
        .assert_outcome(Declined, "built in");
    cluster.exec("root", "user_passwd", password).assert_ok();
}

#[test]
fn used_and_built_in_groups_cannot_be_deleted() {
    let mut cluster = Cluster::with_sample_data();
    let taken = json!({"groupname": "more", "groupid": 499});
    cluster.exec("root", "group_create", taken).assert_outcome(Failed, "499 belongs to exaadm");
    let join = json!({"username": "alice", "additional_groups": ["operators"]});
    cluster.exec("root", "user_modify", join).assert_ok();
    let delete = json!({"groupname": "operators"});
    cluster.exec("root", "group_delete", delete.clone()).assert_outcome(Failed, "in use by alice");
    let info = cluster.exec("root", "group_info", delete.clone()).output;
    assert_eq!(info, json!({"name": "operators", "id": 2001, "users": ["alice"]}));
    let leave = json!({"username": "alice", "additional_groups": []});
    cluster.exec("root", "user_modify", leave).assert_ok();
    cluster.exec("root", "group_delete", delete).assert_ok();
    cluster
        .exec("root", "group_delete", json!({"groupid": 490}))
        .assert_outcome(Failed, "built in");
    let list = cluster.exec("root", "group_list", json!({})).output;
    assert_eq!(list["exaadm"], json!({"id": 499}));
}

#[test]
fn right_check_applies_the_same_rules_as_a_real_call() {
    let mut cluster = Cluster::with_sample_data();
    let mut ask = |user: &str, params| cluster.exec(user, "right_check", params);
    let allowed = ask("admin", json!({"job": "config_set"})).assert_ok().output;
    assert_eq!(allowed, json!({"allowed": true, "rule": "group exaadm is allowed"}));
    let about = json!({"job": "user_passwd", "username": "alice", "params": {"username": "alice"}});
    assert_eq!(ask("admin", about.clone()).output["rule"], "it is about the caller");
    let denied = ask("alice", json!({"job": "config_set"})).assert_ok().output;
    assert_eq!(denied["allowed"], false);
    assert!(denied["why"].as_str().unwrap().contains("group exaadm"));
    let other = json!({"job": "config_set", "username": "admin"});
    ask("alice", other).assert_outcome(Declined, "about others");
    for job in ["user_passwd", "user_modify"] {
        for whom in [json!({"username": "root"}), json!({"userid": 0})] {
            let mut may = |user| ask(user, json!({"job": job, "params": whom})).assert_ok().output;
            let verdict = may("admin");
            assert_eq!(verdict["why"], "only root itself may change the user root", "{job} {whom}");
            assert_eq!(may("root")["allowed"], true, "{job} {whom}");
        }
    }
    ask("admin", json!({"job": "nonsense"})).assert_outcome(Failed, "no job of that name");
    let expected = RequiredJobRights {
        bucket: None,
        team: None,
        scope: None,
        users: vec!["root".into()],
        self_user: Some("alice".into()),
        groups: vec!["root".into(), "exaadm".into()],
        everyone: false,
    };
    let passwd = &find_job("user_passwd").unwrap().declaration;
    assert_eq!(crate::declared_rights(passwd, about["params"].as_object().unwrap()), expected);
}
