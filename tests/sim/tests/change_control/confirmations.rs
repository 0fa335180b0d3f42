//! Changes with `confirm_within_s`.

use super::site::{SECOND, Site, assert_ended};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_core::unconfirmed_changes::UNCONFIRMED_MAX;
use tiebeam_core::{ApplyResult, Body, ConfigPath};
use tiebeam_proto::Outcome;
use tiebeam_proto::record::JobRecord;
use tiebeam_replica::io_traits::memory_disk::SeededRng;

const NOW: &str = "2027-01-01T00:00:00Z";

fn unconfirmed(site: &mut Site, job: &str, params: Value) -> Arc<JobRecord> {
    site.call("admin", job, json!({"params": params, "confirm_within_s": 5})).unwrap()
}

/// Runs one race, and returns the name of the job that won it.
fn race(seed: u64) -> String {
    let mut rng = SeededRng::new(seed);
    let mut site = Site::new(NOW);
    let change =
        unconfirmed(&mut site, "config_set", json!({"path": "app/web/port", "value": 443}));
    let kwargs = json!({"params": {"job_id": change.job}});
    site.wait(5 * SECOND);
    let callers =
        [("admin", "config_confirm"), ("admin", "config_revert"), ("root", "config_revert")];
    let mut in_flight: Vec<Body> = Vec::new();
    for step in 0.. {
        assert!(step < 1_000, "seed {seed}: the change stays pending");
        if step > 10 && site.state.unconfirmed.is_empty() && in_flight.is_empty() {
            break;
        }
        match rng.random_below(8) {
            0..=2 if !site.state.unconfirmed.is_empty() => {
                let (user, job) = callers[rng.random_below(3) as usize];
                in_flight.push(site.propose(user, job, &kwargs).unwrap());
            }
            // The master dies, and some of its proposals never reach the log.
            3 => {
                in_flight.retain(|_| rng.one_in(2));
                site.restart();
            }
            4 => site.finish_jobs(),
            _ if !in_flight.is_empty() => {
                let body = in_flight.remove(rng.random_below(in_flight.len() as u64) as usize);
                let result = site.apply(body);
                assert!(
                    matches!(result, ApplyResult::Job { .. } | ApplyResult::Stale),
                    "{result:?}"
                );
            }
            _ => {}
        }
    }
    site.finish_jobs();
    let rivals = site.records.values().filter(|record| record.parameters.contains_key("job_id"));
    let (won, lost): (Vec<_>, Vec<_>) = rivals.partition(|one| one.outcome == Some(Outcome::Ok));
    assert_eq!(won.len(), 1, "seed {seed}");
    lost.iter()
        .for_each(|record| assert_ended(record, Outcome::Failed, "waits for a confirmation"));
    let port = if &*won[0].name == "config_confirm" { 443 } else { 80 };
    assert_eq!(site.value("app/web/port"), Some(json!(port)), "seed {seed}");
    format!("{} by {}{}", won[0].name, won[0].user, if lost.is_empty() { "" } else { ", raced" })
}

#[test]
fn of_confirm_and_revert_exactly_one_wins() {
    let mut winners = BTreeMap::new();
    for seed in 0..2_000 {
        *winners.entry(race(seed)).or_insert(0) += 1;
    }
    println!("{winners:#?}");
    assert_eq!(winners.len(), 6, "each caller wins, alone and in a race: {winners:?}");
}

#[test]
fn a_revert_restores_each_kind_of_change() {
    for (job, params) in [
        ("config_set", json!({"path": "app/web/port", "value": 80})),
        ("config_set", json!({"path": "app/web/empty", "value": 1})),
        ("config_set", json!({"path": "app/new/deep/er", "value": {"a": null}})),
        ("config_set", json!({"path": "app/web", "value": 7})),
        ("config_delete", json!({"path": "app/web"})),
        ("config_merge", json!({"path": "app/web", "value": {"port": null, "tls": true}})),
        ("credential_set", json!({"name": "bmc", "user": "root", "secret": "new"})),
        ("credential_remove", json!({"name": "bmc"})),
        ("user_modify", json!({"username": "alice", "login_enabled": false})),
    ] {
        let mut site = Site::new(NOW);
        site.ok("admin", "config_set", json!({"path": "app/web/empty", "value": null}));
        site.ok("admin", "credential_set", json!({"name": "bmc", "user": "root", "secret": "old"}));
        let before = site.state.config.root().to_sealed_value();
        let change = unconfirmed(&mut site, job, params);
        assert_ended(&change, Outcome::Ok, "");
        site.restart();
        let revert = site.ok("root", "config_revert", json!({"job_id": change.job}));
        assert_eq!(revert.result.result_warnings, [""; 0], "{job}");
        assert_eq!(site.state.config.root().to_sealed_value(), before, "{job}");
    }
}

#[test]
fn an_overlapping_change_conflicts_and_others_are_free() {
    let mut site = Site::new(NOW);
    let change = unconfirmed(&mut site, "config_set", json!({"path": "app/web/port", "value": 1}));
    for (job, params) in [
        ("config_set", json!({"path": "app/web/port", "value": 2})),
        ("config_delete", json!({"path": "app/web"})),
    ] {
        let record = site.call("root", job, json!({"params": params})).unwrap();
        assert_ended(&record, Outcome::Conflict, &format!("job {}", change.job));
    }
    site.ok("admin", "config_set", json!({"path": "app/web/portal", "value": 2}));
    let record = site.call("alice", "config_confirm", json!({"params": {"job_id": change.job}}));
    assert_ended(&record.unwrap(), Outcome::Failed, "no change of yours");
    site.ok("admin", "config_confirm", json!({"job_id": change.job}));
    site.ok("admin", "config_set", json!({"path": "app/web/port", "value": 2}));
}

#[test]
fn a_revert_leaves_what_an_action_has_changed_since() {
    let mut site = Site::new(NOW);
    site.ok("admin", "config_set", json!({"path": "app/gone/key", "value": 1}));
    let merge = json!({"web": {"port": 1, "tls": true}, "gone": {"key": null}});
    let change = unconfirmed(&mut site, "config_merge", json!({"path": "app", "value": merge}));
    let at = |path| ConfigPath::parse(path).unwrap();
    let config = site.state.config.set(&at("app/web/port"), &json!(2), 99).unwrap();
    site.state.config = config.without_path(&at("app/gone"), 99).unwrap();
    let revert = site.ok("root", "config_revert", json!({"job_id": change.job}));
    assert_eq!(revert.result.result_warnings.len(), 2);
    assert_eq!(site.value("app"), Some(json!({"web": {"port": 2}})));
}

#[test]
fn what_cannot_be_reverted_is_declined() {
    let mut site = Site::new(NOW);
    let before = site.state.config.hash();
    for (job, params, what) in [
        ("user_delete", json!({"username": "bob"}), "a revert cannot undo"),
        ("user_create", json!({"username": "c", "userid": 9, "group": "exausers"}), "password"),
    ] {
        assert_ended(&unconfirmed(&mut site, job, params), Outcome::Declined, what);
    }
    assert_eq!(site.state.config.hash(), before);
    let set = |n: usize| json!({"path": format!("app/web/{n}"), "value": n});
    for n in 0..UNCONFIRMED_MAX {
        assert_ended(&unconfirmed(&mut site, "config_set", set(n)), Outcome::Ok, "");
    }
    let one_more = unconfirmed(&mut site, "config_set", set(UNCONFIRMED_MAX));
    assert_ended(&one_more, Outcome::Declined, "100 changes wait");
}
