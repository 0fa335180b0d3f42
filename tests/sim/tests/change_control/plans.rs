//! The rules of saved plans that need long times, many plans or an exact order of entries.

use super::site::{HOUR, Site, assert_ended};
use serde_json::{Value, json};
use tiebeam_core::{ApplyResult, Body, saved_plans};
use tiebeam_proto::{ErrorCode, Outcome};

const NOW: &str = "2027-01-01T00:00:00Z";

fn port(value: u32) -> Value {
    json!({"path": "app/web/port", "value": value})
}

fn plan(site: &mut Site, params: Value) -> Value {
    let dry_run = site.call("admin", "config_set", json!({"params": params, "dry_run": true}));
    json!({"plan": dry_run.unwrap().job})
}

#[test]
fn a_plan_lasts_a_day() {
    let mut site = Site::new(NOW);
    let first = plan(&mut site, port(1));
    let second = plan(&mut site, port(2));
    site.wait(24 * HOUR - 1_000);
    site.restart();
    assert_ended(&site.call("admin", "config_set", first).unwrap(), Outcome::Ok, "");
    site.wait(2_000);
    assert_eq!(site.call("admin", "config_set", second).unwrap_err().code, ErrorCode::UnknownJobId);
}

#[test]
fn a_users_oldest_plan_goes_first() {
    let mut site = Site::new(NOW);
    let kwargs =
        json!({"params": {"name": "a", "cron": "@daily", "job": "db_list"}, "dry_run": true});
    let of_alice = json!({"plan": site.call("alice", "schedule_add", kwargs).unwrap().job});
    let plans =
        Vec::from_iter((0..=saved_plans::PLANS_PER_USER_MAX).map(|_| plan(&mut site, port(1))));
    let error = site.call("admin", "config_set", plans[0].clone()).unwrap_err();
    assert_eq!(error.code, ErrorCode::UnknownJobId);
    assert_ended(&site.call("admin", "config_set", plans[1].clone()).unwrap(), Outcome::Ok, "");
    assert_ended(&site.call("alice", "schedule_add", of_alice).unwrap(), Outcome::Ok, "");
}

#[test]
fn apply_compares_the_diff_after_the_function_has_run() {
    let mut site = Site::new(NOW);
    let kwargs = plan(&mut site, port(8080));
    let in_flight = site.propose("admin", "config_set", &kwargs).unwrap();
    let twin = site.propose("admin", "config_set", &kwargs).unwrap();
    site.ok("admin", "config_set", port(81));
    let ApplyResult::Job { record: Some(record), id } = site.apply(in_flight) else { panic!() };
    assert_ended(&record, Outcome::Conflict, "app/web/port has changed");
    assert_eq!(site.value("app/web/port"), Some(json!(81)));
    let ApplyResult::Refused(error) = site.apply(twin) else { panic!("two jobs for one plan") };
    assert!(error.message.ends_with(&format!("used by job {id}")), "{error}");
}

#[test]
fn a_deferred_job_is_compared_when_it_begins() {
    let mut site = Site::new(NOW);
    let mut kwargs = plan(&mut site, port(8080));
    kwargs["not_before"] = json!("2027-01-03T00:00:00Z");
    let id = site.start("admin", "config_set", &kwargs).unwrap();
    site.ok("admin", "config_delete", json!({"path": "app/web/port"}));
    site.wait(48 * HOUR);
    site.restart();
    site.apply(Body::Enqueue(site.state.due_deferred_jobs(site.now)[0]));
    site.finish_jobs();
    assert_ended(&site.records[&id], Outcome::Conflict, "app/web/port");
}
