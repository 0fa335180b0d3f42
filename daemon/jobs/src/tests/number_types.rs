//! `1.0` and `1`: the cases that the property of values does not generate.

use super::archive::ArchivingCluster;
use super::cluster::Cluster;
use crate::find_job;
use serde_json::{Value, json};

#[test]
fn below_level_22_a_type_alone_is_no_change() {
    let mut real = ArchivingCluster::new();
    real.cluster.state.feature_level = 21;
    let first = real.run_ok("config_set", json!({"path": "app/x", "value": 1.0}));
    assert!(first.request.headers.is_empty(), "an older node would hash another record");
    let second = real.run_ok("config_set", json!({"path": "app/x", "value": 1}));
    assert_eq!(second.result.result_revision, None);
    assert_eq!(real.cluster.value("app/x"), Some(json!(1.0)));
}

/// An old entry can have these writes, because a plug-in may remove a value and set it again.
#[test]
fn writes_that_change_only_a_type_make_a_revision_from_level_22_on() {
    for (level, changes) in [(21, 0), (22, 1)] {
        let mut cluster = Cluster::new();
        cluster.exec("root", "config_set", json!({"path": "app/x", "value": 1})).assert_ok();
        let params = json!({"path": "app/x", "value": 1.0});
        let entry = cluster.prepare("root", find_job("config_set").unwrap(), params).unwrap();
        cluster.state.feature_level = level;
        let ended = cluster.apply(entry).unwrap().assert_ok();
        assert_eq!((ended.change.len(), ended.revision.is_some()), (changes, level == 22));
    }
}

/// A map of over 64 keys is compared bucket by bucket.
#[test]
fn a_type_changes_and_comes_back_in_a_wide_map() {
    let mut real = ArchivingCluster::new();
    let wide = Value::Object((0..70).map(|it| (format!("k{it}"), json!(1.0))).collect());
    real.run_ok("config_set", json!({"path": "app/wide", "value": wide}));
    let first = real.cluster.state.revision;
    let hash = real.cluster.state.config.hash();
    for (job, revision) in [("config_undo", first + 1), ("config_rollback", first)] {
        real.run_ok("config_set", json!({"path": "app/wide/k7", "value": 1}));
        assert_eq!(real.cluster.value("app/wide/k7"), Some(json!(1)));
        assert_eq!(real.cluster.state.config.hash(), hash);
        assert_eq!(real.run_ok(job, json!({"revision": revision})).change.len(), 1, "{job}");
        assert_eq!(real.cluster.value("app/wide").as_ref(), Some(&wide), "{job}");
    }
}
