//! The property *promotions*: a promotion changes in the target only what its job changed in the
//! source. The model compares leaves, and shares no code with the job.

use super::archive::ArchivingCluster;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_proto::Outcome;
use tiebeam_proto::record::JobRecord;
use tiebeam_testkit::{SplitMixRng, seed};

const CASES: u64 = 150;
const STEPS: u64 = 12;

fn environments(staging: &Value, prod: &Value) -> ArchivingCluster {
    let mut real = ArchivingCluster::new();
    real.run_ok("config_set", json!({"path": "app", "value": {"s": staging, "p": prod}}));
    real
}

fn promote(real: &mut ArchivingCluster, revision: Option<u64>, force: bool) -> JobRecord {
    let params = json!({"revision": revision, "from": "app/s", "to": "app/p", "force": force});
    JobRecord::clone(&real.run("root", "config_promote", &params, false))
}

fn set(key: &str, value: Value) -> (&'static str, Value) {
    ("config_set", json!({"path": format!("app/s/{key}"), "value": value}))
}

fn moving(from: &str, to: &str) -> (&'static str, Value) {
    ("config_move", json!({"from": format!("app/s/{from}"), "to": format!("app/s/{to}")}))
}

#[test]
fn the_first_change_of_each_row_is_promoted_or_its_obstacle_is_named() {
    let rename = ("config_change", json!({"set": {"app/s/b": "db2"}, "delete": ["app/s/a"]}));
    let switches = ("config_change", json!({"set": {"app/s/b": true}, "delete": ["app/s/a"]}));
    let (db2, db7) = (json!({"a": "db2"}), json!({"a": "db7"}));
    let (list, longer) = (json!({"l": ["s1"]}), set("l", json!(["s1", "cdn"])));
    let (items, item) = (json!({"l[0]": "s1"}), set("l[1]", json!("cdn")));
    for (staging, prod, changes, expected) in [
        (&db2, db7.clone(), vec![moving("a", "b")], Ok(json!({"b": "db7"}))),
        (&db2, json!({"c": 1}), vec![moving("a", "b")], Ok(json!({"c": 1}))),
        (&db2, json!({"a": 1, "b": 2}), vec![moving("a", "b")], Err("app/p/b exists")),
        (&db2, db7.clone(), vec![moving("a", "b"), moving("b", "a")], Err("changed again")),
        (&db2, db7.clone(), vec![moving("a", "b"), set("b", json!(1))], Ok(json!({"b": "db7"}))),
        (&db2, db7.clone(), vec![rename.clone()], Err("config move app/p/a app/p/b")),
        (&db2, json!({}), vec![rename.clone()], Err("Set app/p/b")),
        (&db2, json!({"b": "db7"}), vec![rename.clone()], Ok(json!({"b": "db7"}))),
        (&json!({"a": true}), json!({"b": false}), vec![switches], Err("app/p/b")),
        (&db2, json!({"a": {"own": 1}}), vec![set("a", json!({"n": 1}))], Err("keys of its own")),
        (&db2, json!({"b": {"own": 1}}), vec![set("b", json!(false))], Err("keys of its own")),
        (&db2, db2.clone(), vec![rename], Ok(json!({"b": "db2"}))),
        (&db2, db7.clone(), vec![set("a", json!(9)), set("a", json!("db2"))], Err("app/s/a")),
        (&db2, db7.clone(), vec![set("a", json!(9)), set("b", json!(1))], Ok(json!({"a": 9}))),
        (&db2, json!({"a": 9}), vec![set("a", json!(9)), set("a", json!(8))], Ok(json!({"a": 9}))),
        (&list, json!({"l": ["p1"]}), vec![longer.clone()], Err("the list at app/p/l")),
        (&list, json!({}), vec![longer.clone()], Err("the list at app/p/l")),
        (&db2, json!({"l": ["p1"]}), vec![longer.clone()], Err("the list at app/p/l")),
        (&db2, json!({}), vec![longer.clone()], Ok(json!({"l": ["s1", "cdn"]}))),
        (&list, list.clone(), vec![longer], Ok(json!({"l": ["s1", "cdn"]}))),
        (&items, json!({"l[0]": "p1", "l[1]": "p2"}), vec![item.clone()], Err("the list at")),
        (&items, json!({}), vec![item.clone()], Err("the list at")),
        (&items, items.clone(), vec![item], Ok(json!({"l[0]": "s1", "l[1]": "cdn"}))),
    ] {
        let mut real = environments(staging, &prod);
        let about = format!("{staging} and {prod} with {changes:?}");
        let made = changes.into_iter().map(|(job, params)| real.run_ok(job, params));
        let revision = Vec::from_iter(made)[0].result.result_revision;
        let record = promote(&mut real, revision, false);
        let text = record.result.result_desc.unwrap_or_default();
        let outcome = expected.as_ref().map_or(Outcome::Declined, |_| Outcome::Ok);
        assert_eq!(record.outcome, Some(outcome), "{about}: {text}");
        assert!(expected.as_ref().err().is_none_or(|it| text.contains(it)), "{about}: {text}");
        assert_eq!(real.cluster.value("app/p"), Some(expected.unwrap_or(prod)), "{about}");
    }
}

#[test]
fn a_promoted_move_is_a_move_at_the_next_stage() {
    let mut real = environments(&json!({"a": "db2"}), &json!({"a": "db7"}));
    real.run_ok("config_set", json!({"path": "app/dev/a", "value": "db1"}));
    let moved = real.run_ok("config_move", json!({"from": "app/dev/a", "to": "app/dev/b"}));
    let params =
        json!({"revision": moved.result.result_revision, "from": "app/dev", "to": "app/s"});
    let promoted = real.run_ok("config_promote", params);
    promote(&mut real, promoted.result.result_revision, false);
    assert_eq!(real.cluster.value("app/p"), Some(json!({"b": "db7"})));
}

#[test]
fn a_pipeline_promotes_old_changes_in_order_with_force() {
    let mut real = environments(&json!({"a": 1}), &json!({"a": 1}));
    let changes = [2, 3].map(|number| real.run_ok("config_set", set("a", json!(number)).1));
    for (change, number) in changes.iter().zip([2, 3]) {
        promote(&mut real, change.result.result_revision, true);
        assert_eq!(real.cluster.value("app/p/a"), Some(json!(number)));
    }
}

fn leaves(real: &ArchivingCluster, root: &str) -> BTreeMap<String, Value> {
    fn collect(at: &str, value: &Value, all: &mut BTreeMap<String, Value>) {
        match value.as_object() {
            Some(map) => map.iter().for_each(|(key, it)| collect(&format!("{at}/{key}"), it, all)),
            None => drop(all.insert(at.to_owned(), value.clone())),
        }
    }
    let mut all = BTreeMap::new();
    collect("", &real.cluster.value(root).unwrap_or_default(), &mut all);
    all
}

/// Returns how many promotions have changed something, and how many were declined.
fn run_case(case: u64) -> (u64, u64) {
    const KEYS: [&str; 5] = ["a", "b", "c", "db/a", "db/b"];
    let mut dice = SplitMixRng::new(case);
    let mut real = environments(
        &json!({"a": "s1", "b": ["s2"], "db": {"a": "s3"}}),
        &json!({"a": "p1", "b": ["p2"], "db": {"a": "p3"}}),
    );
    let (mut changes, mut counts) = (Vec::new(), (0, 0));
    for step in 0..STEPS {
        let [key, other] = [(); 2].map(|()| KEYS[dice.below(5) as usize]);
        let before = leaves(&real, "app/s");
        let (job, params) = match (dice.below(6), before.get(&format!("/{key}"))) {
            (0, _) if key != other => moving(key, other),
            (1, _) => ("config_delete", json!({"path": format!("app/s/{key}")})),
            (2, Some(Value::Array(list))) => set(key, json!([&list[..], &[json!(step)]].concat())),
            (3, Some(value)) if key != other => {
                let (set, old) = (json!({format!("app/s/{other}"): value}), format!("app/s/{key}"));
                ("config_change", json!({"set": set, "delete": [old]}))
            }
            (4, _) if step > 0 => ("config_undo", json!({"revision": real.cluster.state.revision})),
            _ => set(key, json!(format!("new{step}"))),
        };
        let made = real.run("root", job, &params, false).result.result_revision;
        let after = leaves(&real, "app/s");
        changes.extend(made.filter(|_| before != after).map(|it| (it, job, before, after)));
        let Some((revision, job, old, new)) = changes.iter().rev().nth(dice.below(2) as usize)
        else {
            continue;
        };
        let (source, had) = (leaves(&real, "app/s"), leaves(&real, "app/p"));
        let record = promote(&mut real, Some(*revision), false);
        let has = leaves(&real, "app/p");
        let about = format!("case {case}: {job} of {old:?} to {new:?} makes {had:?} {has:?}");
        assert_eq!(leaves(&real, "app/s"), source, "{about}");
        assert!(record.outcome == Some(Outcome::Ok) || has == had, "{about}");
        for key in has.keys().chain(had.keys()).filter(|key| has.get(*key) != had.get(*key)) {
            assert_ne!(old.get(key), new.get(key), "{about}");
            let Some(value) = has.get(key) else { continue };
            if *job == "config_move" {
                assert!(had.values().any(|it| it == value), "{about}");
                continue;
            }
            assert_eq!([new.get(key), source.get(key)], [Some(value); 2], "{about}");
            let mut left = old.iter().filter(|(at, it)| !new.contains_key(*at) && *it == value);
            let is_own = left.all(|(at, _)| had.get(at) == Some(value));
            assert!(old.contains_key(key) || is_own, "{about}");
            let is_list = old.get(key).is_some_and(Value::is_array);
            assert!(!is_list || had.get(key) == old.get(key), "{about}");
        }
        counts.0 += u64::from(has != had);
        counts.1 += u64::from(record.outcome != Some(Outcome::Ok));
    }
    counts
}

mod seeded {
    use super::*;

    #[test]
    fn a_promotion_changes_only_what_its_job_changed() {
        let first = seed(1);
        let cases = (0..CASES).map(|case| run_case(first.wrapping_add(case)));
        let (promoted, declined) = cases.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
        println!("{CASES} cases: {promoted} promoted, {declined} declined");
        assert!(promoted > CASES && declined > CASES);
    }
}
