//! Tests of the values that `config_rollback` restores, and of those that it must never restore.

use super::cluster::{Cluster, parse_path};
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_core::config::tree::sealed_secret_digest;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_proto::Outcome::{Declined, Failed};

fn roll_back(cluster: &mut Cluster, revision: u64, path: &str) -> super::cluster::AppliedJobResult {
    let params = json!({"revision": revision, "path": path});
    cluster.exec("admin", "config_rollback", params)
}

fn sealed_value(cluster: &Cluster, path: &str) -> Option<Value> {
    cluster.state.config.get(&parse_path(path)).map(|node| node.to_sealed_value())
}

#[test]
fn a_rollback_restores_only_the_given_subtree() {
    let mut cluster = Cluster::with_sample_data();
    let then = cluster.state.revision;
    let hash = cluster.state.config.hash();
    let change = json!({"path": "app/web", "value": {"port": 1}});
    cluster.exec("admin", "config_set", change).assert_ok();
    cluster.exec("admin", "config_set", json!({"path": "app/count", "value": 99})).assert_ok();
    let ended = roll_back(&mut cluster, then, "app/web").assert_ok();
    assert_eq!(ended.change.len(), 2);
    assert_eq!(cluster.value("app/web"), Some(json!({"port": 80, "debug": true})));
    assert_eq!(cluster.value("app/count"), Some(json!(99)));
    roll_back(&mut cluster, then, "").assert_ok();
    assert_eq!(cluster.state.config.hash(), hash);
    assert_eq!(roll_back(&mut cluster, then, "").assert_ok().revision, None);
    roll_back(&mut cluster, 1, "app").assert_ok();
    assert_eq!(cluster.value("app"), Some(json!({})));
}

#[test]
fn a_full_rollback_locks_config_sections_but_not_services() {
    let job = crate::find_job("config_rollback").unwrap();
    let params = json!({"revision": 1});
    let locks = (job.declaration.locks)(&State::default(), params.as_object().unwrap());
    let waits_for =
        |path: &str| locks.iter().any(|lock| lock.conflicts_with(&PathLock::write(path)));
    for section in ["settings/jobs", "ssl", "groups/a", "users/alice", "schemas", "app/web"] {
        assert!(waits_for(section), "{section}");
    }
    assert!(!waits_for("services/web.service") && !waits_for("nodes"));
}

#[test]
fn a_rollback_never_restores_revoked_access() {
    let mut cluster = Cluster::with_sample_data();
    let keys = json!({"username": "alice", "authorized_keys": ["k1", "k2"]});
    cluster.exec("admin", "user_modify", keys).assert_ok();
    let password = json!({"username": "alice", "password": "old-word"});
    cluster.exec("alice", "user_passwd", password).assert_ok();
    let then = cluster.state.revision;

    let out = json!({"username": "alice", "login_enabled": false, "group": "monitor",
        "authorized_keys": ["k2", "k3"]});
    cluster.exec("admin", "user_modify", out).assert_ok();
    let newer = json!({"username": "alice", "password": "new-word"});
    cluster.exec("admin", "user_passwd", newer).assert_ok();
    let hash = cluster.state.credentials.get("alice").cloned();
    let ended = roll_back(&mut cluster, then, "users").assert_ok();
    assert_eq!(ended.warnings.len(), 2, "{:?}", ended.warnings);
    let alice = cluster.value("users/alice").unwrap();
    assert_eq!((&alice["group"], &alice["login_enabled"]), (&json!("exausers"), &json!(false)));
    assert_eq!((&alice["authorized_keys"], &alice["credential"]), (&json!(["k2"]), &json!(2)));
    assert_eq!(cluster.state.credentials.get("alice").cloned(), hash);

    cluster.exec("admin", "user_delete", json!({"username": "alice"})).assert_ok();
    let ended = roll_back(&mut cluster, then, "users/alice").assert_ok();
    assert!(ended.warnings[0].contains("without password, keys and login"));
    let alice = cluster.value("users/alice").unwrap();
    assert_eq!((&alice["login_enabled"], &alice["authorized_keys"]), (&json!(false), &json!([])));
    assert_eq!(cluster.state.credentials.get("alice"), None);

    roll_back(&mut cluster, 1, "users").assert_ok();
    assert_eq!(cluster.value("users/alice"), None);
}

#[test]
fn a_rollback_skips_root_and_a_recreated_user() {
    let mut cluster = Cluster::with_sample_data();
    let then = cluster.state.revision;
    cluster.exec("admin", "user_delete", json!({"username": "alice"})).assert_ok();
    let other =
        json!({"username": "alice", "userid": 7000, "group": "monitor", "password": "any-word"});
    cluster.exec("admin", "user_create", other).assert_ok();
    let keys = json!({"username": "root", "authorized_keys": ["k"]});
    cluster.exec("root", "user_modify", keys).assert_ok();
    let ended = roll_back(&mut cluster, then, "users").assert_ok();
    assert_eq!(ended.revision, None);
    assert!(ended.warnings.iter().any(|line| line.contains("another user now")));
    assert!(ended.warnings.iter().any(|line| line.contains("only root changes root")));
}

#[test]
fn the_last_administrator_survives_a_rollback() {
    let mut cluster = Cluster::new();
    let bob = json!({"username": "bob", "userid": 1002, "group": "exaadm", "password": "any-word"});
    cluster.exec("admin", "user_create", bob).assert_ok();
    cluster.exec("bob", "user_delete", json!({"username": "admin"})).assert_ok();
    let params = json!({"revision": 1});
    let ended = cluster.exec("bob", "config_rollback", params);
    ended.assert_outcome(Declined, "the last user who can administer");
}

#[test]
fn a_rollback_restores_the_secrets_unless_it_is_told_not_to() {
    let mut cluster = Cluster::new();
    let schema = json!({"additionalProperties": {"properties": {"pw": {"secret": true}}}});
    let params = json!({"path": "app", "schema": schema});
    cluster.exec("admin", "config_schema_set", params).assert_ok();
    for (path, value) in [("app/a", json!({"pw": "a1", "n": 1})), ("app/b", json!({"pw": "b1"}))] {
        cluster.exec("admin", "config_set", json!({"path": path, "value": value})).assert_ok();
    }
    let then = cluster.state.revision;
    let old = sealed_value(&cluster, "app");
    let change = json!({"path": "app", "value": {"a": {"pw": "a2", "n": 2}, "b": null}});
    cluster.exec("admin", "config_merge", change).assert_ok();
    let now = sealed_value(&cluster, "app/a/pw").unwrap();
    let params = json!({"revision": then, "secrets": false});
    let ended = cluster.exec("admin", "config_rollback", params).assert_ok();
    assert_eq!(sealed_value(&cluster, "app/a/pw").unwrap(), now);
    assert_eq!(sealed_value(&cluster, "app/b"), Some(json!({})));
    assert_eq!(cluster.value("app/a/n"), Some(json!(1)));
    assert_eq!(ended.warnings, [""; 0]);
    roll_back(&mut cluster, then, "").assert_ok();
    assert_eq!(sealed_value(&cluster, "app"), old);
}

#[test]
fn a_plaintext_value_returns_encrypted_to_a_secret_path() {
    let mut cluster = Cluster::new();
    let clear = json!({"path": "app/web", "value": {"word": "canary", "port": 1}});
    cluster.exec("admin", "config_set", clear).assert_ok();
    let then = cluster.state.revision;
    cluster.exec("admin", "config_delete", json!({"path": "app/web"})).assert_ok();
    let schema = json!({"properties": {"word": {"secret": true}}});
    let params = json!({"path": "app/web", "schema": schema});
    cluster.exec("admin", "config_schema_set", params).assert_ok();
    roll_back(&mut cluster, then, "").assert_ok();
    assert_eq!(cluster.value("app/web/port"), Some(json!(1)));
    assert!(sealed_secret_digest(&sealed_value(&cluster, "app/web/word").unwrap()).is_some());
    assert_eq!(cluster.value("schemas/app~1web"), Some(json!(schema.to_string())));
}

#[test]
fn a_secret_schema_is_not_restored_over_a_plaintext_value() {
    let mut cluster = Cluster::new();
    let schema = json!({"properties": {"word": {"secret": true}}});
    for schema in [schema, json!({"properties": {"word": {"secret": false}}})] {
        let params = json!({"path": "app/web", "schema": schema});
        cluster.exec("admin", "config_schema_set", params).assert_ok();
    }
    let params = json!({"revision": cluster.state.revision - 1, "path": "schemas/app~1web"});
    let job = crate::find_job("config_rollback").unwrap();
    let pending = cluster.prepare("admin", job, params.clone()).unwrap();
    let clear = json!({"path": "app/web", "value": {"word": "canary"}});
    cluster.exec("admin", "config_set", clear).assert_ok();
    assert!(cluster.apply(pending).is_none(), "it would mark what is in clear");
    cluster
        .exec("admin", "config_rollback", params)
        .assert_outcome(Failed, "app/web/word is in clear");
}

#[test]
fn unsupported_rollback_paths_are_rejected_with_a_hint() {
    let cluster = Cluster::with_sample_data();
    for path in ["nodes", "nodes/11/address", "cluster", "ssl/key", "users/alice/group", "x"] {
        let error =
            cluster.admission_error("config_rollback", json!({"revision": 2, "path": path}));
        assert_eq!(error.field.as_deref(), Some("path"), "{path}");
        assert!(error.hint.is_some(), "{path}");
    }
}

#[test]
fn an_old_tls_key_and_its_certificate_are_not_restored() {
    let mut cluster = Cluster::new();
    let offer = |n: u32| json!({"key": format!("key{n}"), "cert": format!("cert{n}")});
    cluster.exec("admin", "cert_update", offer(1)).assert_ok();
    let then = cluster.state.revision;
    cluster.exec("admin", "cert_update", offer(2)).assert_ok();
    let key = sealed_value(&cluster, "ssl/key").unwrap();
    assert!(sealed_secret_digest(&key).is_some());
    let ended = roll_back(&mut cluster, then, "ssl").assert_ok();
    assert_eq!((ended.revision, ended.warnings.len()), (None, 1));
    assert_eq!(sealed_value(&cluster, "ssl/key"), Some(key));
    roll_back(&mut cluster, 1, "ssl").assert_ok();
    assert_eq!(cluster.value("ssl"), None);
}

/// A rollback must not let a user change a section whose jobs that user may not run.
#[test]
fn rolling_back_a_section_requires_the_rights_to_its_jobs() {
    let cluster = Cluster::with_sample_data();
    let job = crate::find_job("config_rollback").unwrap();
    let plan = |params: Value| cluster.plan("alice", job, params, false);
    let declined = plan(json!({"revision": 5, "path": "app/count"}));
    assert_eq!(declined.outcome, Declined);
    let full = plan(json!({"revision": 1}));
    assert!(full.writes.is_empty());
    assert_eq!(full.warnings.len(), 6, "{:?}", full.warnings);
}

#[test]
fn a_plan_is_stale_if_a_path_that_it_read_has_changed() {
    let mut cluster = Cluster::with_sample_data();
    let then = cluster.state.revision - 3;
    let job = crate::find_job("config_rollback").unwrap();
    let params = json!({"revision": then, "path": "app"});
    let pending = cluster.prepare("admin", job, params).unwrap();
    cluster.exec("admin", "config_set", json!({"path": "app/other", "value": 1})).assert_ok();
    assert!(cluster.apply(pending).is_none(), "the plan saw another app");
}
