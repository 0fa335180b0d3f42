//! Tests of `config_undo`: reverting one change, and the cases in which that is refused.

use super::cluster::{AppliedJobResult, Cluster};
use serde_json::json;
use tiebeam_proto::Outcome::{Conflict, Failed};

fn set(cluster: &mut Cluster, path: &str, value: serde_json::Value) -> u64 {
    let params = json!({"path": path, "value": value});
    cluster.exec("admin", "config_set", params).assert_ok().revision.expect("it changed something")
}

fn undo(cluster: &mut Cluster, user: &str, revision: u64) -> AppliedJobResult {
    cluster.exec(user, "config_undo", json!({"revision": revision}))
}

#[test]
fn undo_reverts_one_change_and_keeps_later_ones() {
    let mut cluster = Cluster::with_sample_data();
    let port = set(&mut cluster, "app/web/port", json!(8080));
    let new = set(&mut cluster, "app/proxy", json!({"host": "a", "list": [1, 2]}));
    set(&mut cluster, "app/count", json!(99));
    undo(&mut cluster, "admin", port).assert_ok();
    undo(&mut cluster, "admin", new).assert_ok();
    assert_eq!(cluster.value("app/web"), Some(json!({"port": 80, "debug": true})));
    assert_eq!((cluster.value("app/proxy"), cluster.value("app/count")), (None, Some(json!(99))));
    let gone = cluster.exec("admin", "config_delete", json!({"path": "app/web"})).assert_ok();
    undo(&mut cluster, "admin", gone.revision.unwrap()).assert_ok();
    assert_eq!(cluster.value("app/web"), Some(json!({"port": 80, "debug": true})));
    let undone = cluster.state.revision;
    undo(&mut cluster, "admin", undone).assert_ok();
    assert_eq!(cluster.value("app/web"), None, "an undo can be undone");
}

#[test]
fn undo_conflicts_if_a_path_was_changed_again() {
    let mut cluster = Cluster::with_sample_data();
    let change = json!({"path": "app", "value": {"a": 1, "b": 1}});
    let both = cluster.exec("admin", "config_merge", change).assert_ok().revision.unwrap();
    let later = set(&mut cluster, "app/b", json!(2));
    let text = format!("app/b was changed again since, last in revision {later}");
    undo(&mut cluster, "admin", both).assert_outcome(Conflict, &text);
    assert_eq!(cluster.value("app/a"), Some(json!(1)));
    set(&mut cluster, "app/b", json!(1));
    undo(&mut cluster, "admin", both).assert_ok();
    assert_eq!((cluster.value("app/a"), cluster.value("app/b")), (None, None));
}

#[test]
fn undo_restores_a_user_without_login_and_rejects_bad_revisions() {
    let mut cluster = Cluster::with_sample_data();
    let gone = cluster.exec("admin", "user_delete", json!({"username": "alice"})).assert_ok();
    let ended = undo(&mut cluster, "admin", gone.revision.unwrap()).assert_ok();
    assert!(ended.warnings[0].contains("without password, keys and login"), "{ended:?}");
    assert_eq!(cluster.value("users/alice").unwrap()["login_enabled"], json!(false));
    undo(&mut cluster, "admin", 1).assert_outcome(Failed, "no job made revision 1");
    undo(&mut cluster, "admin", 9_999).assert_outcome(Failed, "there is no revision 9999 yet");
}

#[test]
fn undo_restores_an_old_secret_unless_it_is_told_not_to() {
    let mut cluster = Cluster::with_sample_data();
    let schema = json!({"properties": {"pw": {"secret": true}}});
    let schema = json!({"path": "app/db", "schema": schema});
    cluster.exec("admin", "config_schema_set", schema).assert_ok();
    let first = set(&mut cluster, "app/db/pw", json!("first"));
    let old = cluster.value("app/db/pw");
    let second = set(&mut cluster, "app/db/pw", json!("second"));
    let named = format!("that can be undone is {first}");
    let params = json!({"revision": second, "secrets": false});
    cluster.exec("admin", "config_undo", params).assert_outcome(Failed, &named);
    undo(&mut cluster, "admin", first).assert_outcome(Conflict, "app/db/pw was changed again");
    undo(&mut cluster, "admin", second).assert_ok();
    assert_eq!(cluster.value("app/db/pw"), old);
}
