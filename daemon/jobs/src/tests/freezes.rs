//! The property *freezes*: no job that begins in a freeze changes a frozen value, unless it takes a
//! change back, follows from another job, or has an override. Every other job ends as it would
//! without freezes. The model compares whole values, and so shares no code with the rule.

use super::cluster::{Cluster, parse_path, run_now};
use crate::{Run, find_job, run_job_and_build_commit_plan};
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::job::call_validation::check_params;
use tiebeam_core::raft_proposal::JobFunctionResult;
use tiebeam_proto::Outcome;
use tiebeam_proto::time::Time;
use tiebeam_testkit::{SplitMixRng, seed};

const CASES: u64 = 200;
const STEPS: u64 = 20;
const NOW: Time = Time(1_800_000_000_000_000);
const PATHS: [&str; 7] = ["app", "app/a", "app/a/x", "app/a/y", "app/a-b", "app/b", "app/b/x"];

struct Call {
    user: &'static str,
    job: &'static str,
    params: Value,
    is_dry_run: bool,
    is_follow_up: bool,
}

struct ModelFreeze {
    path: &'static str,
    has_job: bool,
    is_active: bool,
    passing: Option<&'static str>,
}

fn pick<T: Clone>(dice: &mut SplitMixRng, items: &[T]) -> T {
    items[dice.below(items.len() as u64) as usize].clone()
}

fn generate_call(dice: &mut SplitMixRng, revision: u64) -> Call {
    let [path, other] = [(); 2].map(|()| pick(dice, &PATHS[1..]));
    let number = dice.below(3);
    let value = pick(dice, &[json!(number), json!({"x": number}), json!({"y": number, "z": 1})]);
    let earlier = revision - dice.below(3);
    let target = if path.starts_with("app/b") { "app/a/moved" } else { "app/b/moved" };
    let calls = [
        ("config_set", json!({"path": path, "value": value})),
        ("config_set", json!({"path": other, "value": value})),
        ("config_merge", json!({"path": "app", "value": {pick(dice, &["a", "b"]): value}})),
        ("config_delete", json!({"path": path})),
        ("config_change", json!({"set": {"app/a/x": number, "app/a-b": number}})),
        ("config_move", json!({"from": path, "to": target})),
        ("config_move", json!({"from": "app/a", "to": "app/b"})),
        ("cluster_apply", json!({"definition": {"values": {path: value}}})),
        ("config_undo", json!({"revision": earlier})),
        ("config_rollback", json!({"revision": earlier, "path": "app"})),
        ("config_get", json!({"path": path})),
        ("device_set", json!({"devices": "m1", "address": format!("10.0.0.{}", number + 1)})),
    ];
    let (job, params) = pick(dice, &calls);
    let is_dry_run = job != "config_get" && dice.below(6) == 0;
    Call {
        user: pick(dice, &["root", "admin"]),
        job,
        params,
        is_dry_run,
        is_follow_up: dice.below(8) == 0,
    }
}

/// Returns the job's result, and a run whose configuration has the writes of its function.
fn run_on(cluster: &Cluster, state: &State, call: &Call) -> (JobFunctionResult, Run) {
    let job = find_job(call.job).unwrap();
    let params = check_params(&job.declaration, call.params.as_object().unwrap()).unwrap();
    let state = Arc::new(state.clone());
    *cluster.environment.newest.lock().unwrap() = state.clone();
    let new_run = || {
        let mut run =
            Run::new(call.user.into(), params.clone(), state.clone(), cluster.environment.clone());
        run.is_follow_up = call.is_follow_up;
        run
    };
    let draft = new_run();
    let _ = run_now((job.run)(draft.clone()));
    (run_now(run_job_and_build_commit_plan(job, new_run(), call.is_dry_run)), draft)
}

fn add_freeze(cluster: &mut Cluster, dice: &mut SplitMixRng, name: &str) -> ModelFreeze {
    let freeze = ModelFreeze {
        path: pick(dice, &PATHS),
        has_job: dice.below(3) == 0,
        is_active: dice.below(4) > 0,
        passing: pick(dice, &[None, None, Some("admin")]),
    };
    let from = Time(NOW.0 + i64::from(!freeze.is_active));
    let jobs = if freeze.has_job { vec!["device_set"] } else { Vec::new() };
    let params =
        json!({"name": name, "paths": [freeze.path], "jobs": jobs, "from": from, "for_s": 60});
    cluster.exec("root", "cluster_freeze_add", params).assert_ok();
    if let Some(user) = freeze.passing {
        let params = json!({"name": name, "username": user});
        cluster.exec("root", "cluster_freeze_override", params).assert_ok();
    }
    freeze
}

/// Returns how many jobs were declined, and how many changed something beside an active freeze.
fn run_case(case: u64) -> (u64, u64) {
    let mut dice = SplitMixRng::new(case);
    let mut cluster = Cluster::with_sample_data();
    let count = 1 + dice.below(3);
    // Only a path with a value can be frozen. The calls then begin without these values.
    let value = json!({"a": {"x": 0, "y": 0}, "a-b": 0, "b": {"x": 0}});
    cluster.exec("root", "config_merge", json!({"path": "app", "value": value})).assert_ok();
    let freezes =
        Vec::from_iter((0..count).map(|at| add_freeze(&mut cluster, &mut dice, &format!("f{at}"))));
    for path in ["app/a", "app/a-b", "app/b"] {
        let state = &mut cluster.state;
        state.config = state.config.without_path(&parse_path(path), state.revision).unwrap();
    }
    let (mut declined, mut passed) = (0, 0);
    for _ in 0..STEPS {
        let call = generate_call(&mut dice, cluster.state.revision);
        let mut thawed = cluster.state.clone();
        thawed.config =
            thawed.config.without_path(&parse_path("freezes"), thawed.revision).unwrap();
        let (free, draft) = run_on(&cluster, &thawed, &call);
        let (seen, _) = run_on(&cluster, &cluster.state, &call);
        let is_hit = |freeze: &ModelFreeze| {
            let is_changed = free.outcome == Outcome::Ok
                && cluster.value(freeze.path)
                    != draft.config().redacted_value(&parse_path(freeze.path));
            freeze.is_active
                && freeze.passing != Some(call.user)
                && (is_changed || freeze.has_job && call.job == "device_set")
        };
        let always_passes =
            ["config_undo", "config_rollback"].contains(&call.job) || call.is_follow_up;
        let is_frozen = !always_passes && freezes.iter().any(is_hit);
        let about = format!("case {case}: {} {} gives {seen:?}", call.job, call.params);
        if is_frozen && !call.is_dry_run {
            assert_eq!((seen.outcome, seen.writes.len()), (Outcome::Declined, 0), "{about}");
            assert!(seen.output.is_some_and(|it| it["freeze"].is_string()), "{about}");
            declined += 1;
        } else {
            assert_eq!((seen.outcome, &seen.writes), (free.outcome, &free.writes), "{about}");
            let warns = seen.warnings.iter().any(|it| it.contains("this job is declined"));
            assert_eq!(warns, is_frozen, "{about}");
            passed += u64::from(!seen.writes.is_empty() && freezes.iter().any(|it| it.is_active));
        }
        // This skips the rule, so that frozen paths get values too.
        cluster.exec(call.user, call.job, call.params);
    }
    (declined, passed)
}

#[test]
fn a_freeze_declines_exactly_the_jobs_that_it_covers() {
    let first = seed(1);
    let counts = Vec::from_iter((0..CASES).map(|case| run_case(first.wrapping_add(case))));
    let declined: u64 = counts.iter().map(|it| it.0).sum();
    let passed: u64 = counts.iter().map(|it| it.1).sum();
    println!("{} jobs: {declined} declined, {passed} changes beside a freeze", CASES * STEPS);
    assert!(declined > CASES && passed > CASES);
}

#[test]
fn bad_parameters_name_their_field() {
    let mut cluster = Cluster::with_sample_data();
    for (given, text) in [
        (json!({"paths": ["users/alice"]}), "app or templates"),
        (json!({"paths": ["app/a,app/b"]}), "as a list"),
        (json!({"paths": ["app/web/*"]}), "is no wildcard"),
        (json!({"paths": []}), "give `paths` or `jobs`"),
        (json!({"jobs": ["db_failover"]}), "ends an outage"),
        (json!({"jobs": ["config_set"]}), "cannot be frozen"),
        (json!({"jobs": ["shop_deploi"]}), "there is no job"),
        (json!({"group": "oncal"}), "oncal"),
        (json!({"from": "monday"}), "`from` is not a time"),
        (json!({"until": "2099-01-01T00:00:00Z"}), "either `for_s` or `until`"),
        (json!({"for_s": null, "until": "2020-01-01T00:00:00Z"}), "`until` must be after"),
        (json!({"for_s": null, "until": "2099-01-01T00:00:00Z"}), "at most 90 days"),
    ] {
        let mut params = json!({"name": "sale", "paths": ["app/shop"], "for_s": 60});
        params.as_object_mut().unwrap().extend(given.as_object().unwrap().clone());
        cluster.exec("root", "cluster_freeze_add", params).assert_outcome(Outcome::Failed, text);
    }
}

#[test]
fn a_namesake_neither_lifts_a_freeze_nor_ends_its_overrides() {
    let mut cluster = Cluster::with_sample_data();
    let add = |from: i64| {
        let from = Time(NOW.0 + from);
        json!({"name": "sale", "paths": ["app/web"], "for_s": 60, "from": from})
    };
    cluster.exec("root", "cluster_freeze_add", add(2)).assert_ok();
    assert!(cluster.exec("root", "cluster_freeze_add", add(1)).assert_ok().warnings.is_empty());
    cluster.exec("root", "cluster_freeze_add", add(0)).assert_ok();
    cluster.exec("root", "cluster_freeze_override", json!({"name": "sale"})).assert_ok();
    cluster
        .exec("root", "cluster_freeze_add", add(1))
        .assert_outcome(Outcome::Failed, "another name");
    let wider = json!({"name": "sale", "paths": ["app/web", "app/wbe"], "for_s": 600});
    cluster.exec("root", "cluster_freeze_add", wider).assert_outcome(Outcome::Failed, "app/wbe");
    let longer = json!({"name": "sale", "for_s": 600});
    cluster.exec("root", "cluster_freeze_add", longer).assert_ok();
    assert_eq!(cluster.value("freezes/sale/overrides").unwrap()[0]["user"], "root");
}
