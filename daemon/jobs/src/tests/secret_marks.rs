//! Where a mark is stored, what it costs, and which rules a secret still meets.

use super::archive::ArchivingCluster;
use super::cluster::Cluster;
use serde_json::{Value, json};
use tiebeam_core::feature_level::OWN_MARKS;
use tiebeam_proto::Outcome;

fn set_schema(cluster: &mut Cluster, path: &str, schema: &Value) {
    cluster.exec("root", "config_schema_set", json!({"path": path, "schema": schema})).assert_ok();
}

fn secret(path: &str, word: &str) -> Value {
    json!({"path": path, "value": word, "secrets": [path]})
}

fn services() -> Value {
    json!({"additionalProperties": {"properties": {"pw": {"type": "string", "minLength": 4}}}})
}

#[test]
fn a_mark_leaves_the_schema_above_it_alone_once_all_nodes_can_do_without() {
    for (level, count) in [(OWN_MARKS - 1, 1), (OWN_MARKS, 2)] {
        let mut cluster = Cluster::new();
        cluster.state.feature_level = level;
        set_schema(&mut cluster, "app/all", &services());
        cluster.exec("root", "config_set", secret("app/all/a/pw", "first")).assert_ok();
        let schemas = cluster.value("schemas").unwrap();
        assert_eq!(schemas.as_object().unwrap().len(), count, "{schemas}");
        assert_eq!(schemas["app/all"] == json!(services().to_string()), level == OWN_MARKS);
    }
}

#[test]
fn a_mark_of_the_last_release_keeps_its_effect_and_its_schema() {
    let mut cluster = Cluster::new();
    cluster.state.feature_level = OWN_MARKS - 1;
    set_schema(&mut cluster, "app/all/a", &json!({"properties": {"pw": {"secret": true}}}));
    set_schema(&mut cluster, "app/all", &services());
    cluster.exec("root", "config_set", secret("app/all/b/pw", "first")).assert_ok();
    cluster.exec("root", "config_delete", json!({"path": "app/all"})).assert_ok();
    cluster.state.feature_level = OWN_MARKS;
    let schemas = cluster.value("schemas");
    set_schema(&mut cluster, "app/all", &services());
    assert_eq!(cluster.value("schemas"), schemas);
    let set = |word| json!({"path": "app/all/b/pw", "value": word});
    cluster.exec("root", "config_set", set("abc")).assert_outcome(Outcome::Declined, "minLength");
    cluster.exec("root", "config_set", set("second")).assert_ok();
    assert!(cluster.value("app/all/b/pw").unwrap()["secret"].is_string());
}

#[test]
fn a_secret_meets_each_rule_for_its_path_in_clear() {
    let rule = json!({"pattern": "^https:"});
    let named = json!({"properties": {"url": rule}});
    for schema in [
        named.clone(),
        json!({"properties": {"url": {"type": "string", "pattern": "^https:"}}}),
        json!({"patternProperties": {"^u": rule}}),
        json!({"$ref": "#/$defs/web", "$defs": {"web": named}}),
        json!({"allOf": [named]}),
        json!({"anyOf": [named, false]}),
        json!({"if": {"required": ["tls"]}, "then": named}),
    ] {
        let mut cluster = Cluster::new();
        set_schema(&mut cluster, "app/web", &schema);
        cluster.exec("root", "config_set", json!({"path": "app/web/tls", "value": 1})).assert_ok();
        let refused = cluster.exec("root", "config_set", secret("app/web/url", "ftp:canary"));
        assert!(!refused.assert_outcome(Outcome::Declined, "schema").text.contains("canary"));
        cluster.exec("root", "config_set", secret("app/web/url", "https:a")).assert_ok();
        cluster.exec("root", "config_set", json!({"path": "app/web/tls", "value": 2})).assert_ok();
    }
}

#[test]
fn a_secret_opens_no_closed_map_and_a_copied_hash_is_no_secret() {
    let mut cluster = Cluster::new();
    let closed = json!({"properties": {"pw": {"type": "string"}}, "additionalProperties": false});
    set_schema(&mut cluster, "app/web", &closed);
    let copied =
        json!({"path": "app/web/pw/secret", "value": "sha256:00", "plain": ["app/web/pw/secret"]});
    for params in [secret("app/web/other", "first"), copied] {
        cluster.exec("root", "config_set", params).assert_outcome(Outcome::Declined, "schema");
    }
}

fn with_holder(may: &[&str]) -> ArchivingCluster {
    let mut real = ArchivingCluster::new();
    real.run_ok("user_create", json!({"username": "ci", "userid": 1001, "group": "exausers"}));
    let permit = json!({"to": "ci", "may": may, "paths": ["app/all"], "bytes_max": 1000});
    real.run_ok("permit_issue", permit);
    real
}

#[test]
fn a_writer_encrypts_neither_a_condition_nor_the_place_of_a_map() {
    let mut real = with_holder(&["config_set"]);
    let schema =
        json!({"if": {"properties": {"env": {"const": "prod"}}}, "then": {"maxProperties": 9}});
    real.run_ok("config_schema_set", json!({"path": "app/all", "schema": schema}));
    real.run_ok("config_schema_set", json!({"path": "app/all/db/port", "schema": {"minimum": 1}}));
    for (key, expected) in
        [("env", Outcome::Declined), ("db", Outcome::Declined), ("pw", Outcome::Ok)]
    {
        let record =
            real.run("ci", "config_set", &secret(&format!("app/all/{key}"), "prod"), false);
        assert_eq!(record.outcome, Some(expected), "{key}: {:?}", record.result);
    }
}

#[test]
fn a_value_beside_any_mark_is_suspect_if_it_fails_its_schema() {
    let pw = json!({"properties": {"pw": {"secret": true}}});
    for (path, mark) in
        [("app/m", json!({"properties": {"db": pw}})), ("app/m/db/pw", json!({"secret": true}))]
    {
        let mut cluster = Cluster::new();
        set_schema(&mut cluster, path, &mark);
        set_schema(
            &mut cluster,
            "app/m/db",
            &json!({"properties": {"pw": {}}, "additionalProperties": false}),
        );
        let params = json!({"path": "app/m/db", "value": {"wp": "canary"}});
        let suspects = crate::find_job("config_set").unwrap().declaration.suspect_params;
        assert_eq!(suspects(&cluster.state, params.as_object().unwrap()), ["value"], "{path}");
    }
}

#[test]
fn three_hundred_deleted_services_leave_room_for_the_next() {
    let mut real = with_holder(&["config_set", "config_delete"]);
    real.run_ok("config_schema_set", json!({"path": "app/all", "schema": services()}));
    let before = real.cluster.state.config.size_bytes();
    for number in 0..=300 {
        let path = format!("app/all/pr-{number}");
        let create = secret(&format!("{path}/pw"), "first");
        for (job, params) in [("config_set", create), ("config_delete", json!({"path": path}))] {
            let record = real.run("ci", job, &params, false);
            assert_eq!(record.outcome, Some(Outcome::Ok), "{number}: {:?}", record.result);
        }
    }
    assert!(real.cluster.state.config.size_bytes() - before < 301 * 50);
}

#[test]
fn a_call_removes_only_the_secrets_that_it_names() {
    let merge =
        |value: Value, nulls| json!({"path": "app", "value": {"web": value}, "nulls": nulls});
    let set = |value: Value| json!({"path": "app/web", "value": value});
    for (job, mut params, is_refused) in [
        ("config_set", set(json!({"db": {"port": 2}})), true),
        ("config_set", set(json!({})), true),
        ("config_set", set(json!("off")), true),
        ("config_change", json!({"set": {"app/web/db": {}}}), true),
        ("config_merge", merge(json!({"db": 5}), "remove"), true),
        ("config_merge", merge(json!({"db": null}), "keep"), true),
        ("config_merge", merge(json!({"db": null}), "remove"), false),
        ("config_change", json!({"delete": ["app/web"]}), false),
        ("config_delete", json!({"path": "app/web"}), false),
    ] {
        let mut cluster = Cluster::new();
        cluster.exec("root", "config_set", secret("app/web/db/pw", "first")).assert_ok();
        if is_refused {
            cluster
                .exec("root", job, params.clone())
                .assert_outcome(Outcome::Failed, "app/web/db/pw");
            params["remove_secrets"] = true.into();
        }
        cluster.exec("root", job, params.clone()).assert_ok();
        assert_eq!(cluster.value("app/web/db/pw"), None, "{params}");
    }
}
