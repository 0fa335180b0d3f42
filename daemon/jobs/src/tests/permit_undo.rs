//! An undo that ends ok has taken back all of its job's values and permits. Any other changes
//! nothing.

use super::archive::ArchivingCluster;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_proto::Outcome;
use tiebeam_testkit::{SplitMixRng, seed};

const CASES: u64 = 100;
const STEPS: u64 = 12;

/// Holders and paths.
type Permits = BTreeSet<(String, String)>;
type Look = (Option<Value>, Permits);

fn with_users() -> ArchivingCluster {
    let mut real = ArchivingCluster::new();
    for (name, id) in [("ci", 1001), ("web", 1002)] {
        real.run_ok("user_create", json!({"username": name, "userid": id, "group": "exausers"}));
    }
    real
}

fn permits(real: &ArchivingCluster) -> Permits {
    let all = real.cluster.state.permits.issued.values();
    all.map(|it| (it.to.clone(), it.paths.concat())).collect()
}

fn applying(version: u64, permits: &[(&str, &str)]) -> Value {
    let permit =
        |(to, path): &(&str, &str)| json!({"to": to, "may": ["config_get"], "paths": [path]});
    let permits = Vec::from_iter(permits.iter().map(permit));
    let definition = json!({"name": "site", "values": {"app/v": version}, "permits": permits});
    json!({"definition": definition, "prune": true})
}

fn undo(real: &mut ArchivingCluster, user: &str) -> (Outcome, String) {
    let params = json!({"revision": real.cluster.state.revision});
    let record = real.run(user, "config_undo", &params, false);
    (record.outcome.unwrap(), record.result.result_desc.clone().unwrap_or_default())
}

#[test]
fn the_next_prune_knows_a_permit_that_an_undo_has_brought_back() {
    let mut real = with_users();
    real.run_ok("cluster_apply", applying(1, &[("ci", "app/a")]));
    real.run_ok("cluster_apply", applying(1, &[]));
    assert_eq!(undo(&mut real, "root").0, Outcome::Ok);
    assert_eq!(permits(&real).len(), 1);
    real.run_ok("cluster_apply", applying(1, &[]));
    assert!(permits(&real).is_empty());
}

#[test]
fn an_undo_gives_no_permit_to_a_holder_whose_new_one_was_revoked() {
    let mut real = with_users();
    real.run_ok("cluster_apply", applying(1, &[("ci", "app/a")]));
    real.run_ok("cluster_apply", applying(2, &[("ci", "app")]));
    real.run_ok("permit_revoke", json!({"permit": real.cluster.state.permits.last}));
    let (outcome, text) = undo(&mut real, "root");
    assert!(outcome == Outcome::Conflict && text.contains("permits/ci"), "{text}");
    assert!(permits(&real).is_empty());
}

#[test]
fn a_holder_undoes_a_definition_only_if_it_has_left_the_permits_alone() {
    for (path, expected) in [("app/a", Outcome::Ok), ("app", Outcome::Declined)] {
        let mut real = with_users();
        real.run_ok("permit_issue", json!({"to": "web", "may": ["team"], "paths": ["app/v"]}));
        real.run_ok("cluster_apply", applying(1, &[("ci", "app/a")]));
        real.run_ok("cluster_apply", applying(2, &[("ci", path)]));
        assert_eq!(undo(&mut real, "web").0, expected, "{path}");
    }
}

/// Returns how many undos have changed permits.
fn run_case(case: u64) -> u64 {
    let all = [("ci", "app/a"), ("ci", "app/b"), ("web", "app/a")];
    let (mut dice, mut real) = (SplitMixRng::new(case), with_users());
    let look = |real: &ArchivingCluster| (real.cluster.value("app/v"), permits(real));
    let (mut jobs, mut count) = (Vec::new(), 0);
    for _ in 0..STEPS {
        let before = look(&real);
        let undone = jobs.iter().rev().nth(dice.below(4) as usize).filter(|_| dice.below(2) == 0);
        let undone: Option<(u64, [Look; 2])> = undone.cloned();
        let last = real.cluster.state.permits.last;
        let (job, params) = match &undone {
            Some((revision, _)) => ("config_undo", json!({"revision": revision})),
            None if last > 0 && dice.below(5) == 0 => ("permit_revoke", json!({"permit": last})),
            None => {
                let listed = Vec::from_iter(all.into_iter().filter(|_| dice.below(2) == 0));
                ("cluster_apply", applying(dice.below(2), &listed))
            }
        };
        let record = real.run("root", job, &params, false);
        let after = look(&real);
        if let Some((_, [old, new])) = undone {
            let about = format!("case {case}: {old:?} to {new:?}, undone at {before:?}");
            let mut expected = before.clone();
            if record.outcome == Some(Outcome::Ok) {
                expected.1 = &(&before.1 - &(&new.1 - &old.1)) | &(&old.1 - &new.1);
                expected.0 = if old.0 == new.0 { expected.0 } else { old.0 };
            } else {
                assert!(before != new || old == new, "{about} fails: {:?}", record.result);
            }
            assert_eq!(after, expected, "{about}");
            count += u64::from(after.1 != before.1);
        }
        jobs.extend(record.result.result_revision.map(|it| (it, [before, after])));
    }
    count
}

mod seeded {
    use super::*;

    #[test]
    fn an_undo_takes_back_all_values_and_permits_of_its_job_or_none() {
        let first = seed(1);
        let count: u64 = (0..CASES).map(|case| run_case(first.wrapping_add(case))).sum();
        println!("{CASES} cases: {count} undos have changed permits");
        assert!(count > CASES / 2);
    }
}
