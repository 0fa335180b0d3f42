//! The rules of schedules, one case each.

use super::site::{HOUR, MINUTE, Site, assert_ended, time};
use serde_json::{Value, json};
use tiebeam_core::state_snapshot;
use tiebeam_jobs::schedules::due_runs::ScheduleDueTimeCache;
use tiebeam_proto::record::Mode;
use tiebeam_proto::{ErrorCode, Outcome};

const NOW: &str = "2027-01-01T10:20:00Z";

fn hourly(name: &str) -> Value {
    json!({"name": name, "cron": "@hourly", "job": "db_list"})
}

fn with_hourly_schedule() -> Site {
    let mut site = Site::new(NOW);
    site.ok("alice", "schedule_add", hourly("a"));
    site
}

/// Submits the due runs, without running them.
fn poll(site: &mut Site) {
    for body in site.poll_schedules(&mut ScheduleDueTimeCache::default()) {
        site.apply(body);
    }
}

fn wait_and_run(site: &mut Site, microseconds: i64) {
    site.wait(microseconds);
    poll(site);
    site.finish_jobs();
}

/// The due times of the runs of `a`, as `hh:mm`.
fn due_times(site: &Site) -> Vec<String> {
    let times = site.runs("a").into_iter().filter_map(|run| run.scheduling.not_before);
    times.map(|due| due.to_rfc3339()[11..16].to_owned()).collect()
}

#[test]
fn a_run_is_a_job_of_the_owner() {
    let mut site = with_hourly_schedule();
    wait_and_run(&mut site, 39 * MINUTE);
    wait_and_run(&mut site, MINUTE);
    let [run] = &site.runs("a")[..] else { panic!("{:?}", due_times(&site)) };
    assert_eq!((&*run.user, run.mode, run.outcome), ("alice", Mode::Scheduled, Some(Outcome::Ok)));
    let listed = site.ok("alice", "schedule_list", json!({})).result.result_output.clone().unwrap();
    let last = json!({"job": run.job, "due": time("2027-01-01T11:00:00Z"), "outcome": "ok"});
    assert_eq!(listed[0]["last"], last);
    assert_eq!(listed[0]["next"], json!(time("2027-01-01T12:00:00Z")));
}

#[test]
fn a_resumed_or_replaced_schedule_makes_up_for_nothing() {
    let mut site = with_hourly_schedule();
    site.ok("alice", "schedule_pause", json!({"name": "a"}));
    wait_and_run(&mut site, 2 * HOUR);
    site.ok("alice", "schedule_resume", json!({"name": "a"}));
    wait_and_run(&mut site, MINUTE);
    site.wait(HOUR);
    let in_flight = site.poll_schedules(&mut ScheduleDueTimeCache::default());
    site.ok("alice", "schedule_add", json!({"name": "a", "cron": "0 * * * *", "job": "db_list"}));
    in_flight.into_iter().for_each(|body| drop(site.apply(body)));
    wait_and_run(&mut site, 0);
    wait_and_run(&mut site, HOUR);
    assert_eq!(due_times(&site), ["14:00"]);
}

#[test]
fn after_an_outage_only_the_newest_due_time_has_a_job() {
    let mut site = with_hourly_schedule();
    let mut strict = hourly("strict");
    strict["start_within_s"] = json!(60);
    site.ok("alice", "schedule_add", strict);
    wait_and_run(&mut site, 5 * HOUR);
    assert_eq!(due_times(&site), ["15:00"]);
    assert_ended(&site.runs("strict")[0], Outcome::Timeout, "start_within_s");
    assert_eq!(site.state.failing_schedule_count(), 1);
    wait_and_run(&mut site, 40 * MINUTE);
    assert_eq!(site.state.failing_schedule_count(), 0);
}

#[test]
fn a_run_is_declined_while_the_last_one_is_live() {
    let mut site = with_hourly_schedule();
    for _ in 0..3 {
        site.wait(HOUR);
        poll(&mut site);
    }
    let live = site.state.jobs.values().next().unwrap().record.job.clone();
    assert_eq!(due_times(&site), ["12:00", "13:00"]);
    site.runs("a").iter().for_each(|run| assert_ended(run, Outcome::Declined, &live));
}

#[test]
fn a_run_needs_its_owner_with_the_right() {
    let mut site = Site::new(NOW);
    let groups = |groups: &[&str]| json!({"username": "alice", "additional_groups": groups});
    site.ok("admin", "user_modify", groups(&["exaadm"]));
    site.ok("alice", "schedule_add", json!({"name": "a", "cron": "@hourly", "job": "group_list"}));
    let last_run = |site: &mut Site| {
        wait_and_run(site, HOUR);
        site.runs("a").pop().unwrap()
    };
    // The owner's entry changes while the run is on its way, as with a new password.
    site.wait(HOUR);
    let in_flight = site.poll_schedules(&mut ScheduleDueTimeCache::default());
    site.ok("admin", "user_modify", groups(&["exaadm", "monitor"]));
    in_flight.into_iter().for_each(|body| drop(site.apply(body)));
    wait_and_run(&mut site, 0);
    assert_ended(&site.runs("a")[0], Outcome::Ok, "");
    site.ok("admin", "user_modify", groups(&[]));
    assert_ended(&last_run(&mut site), Outcome::Declined, "alice may not do this");
    site.ok("admin", "user_modify", json!({"username": "alice", "login_enabled": false}));
    assert_ended(&last_run(&mut site), Outcome::Declined, "disabled");
    site.ok("admin", "user_delete", json!({"username": "alice"}));
    site.create_user("alice", 1001);
    site.ok("admin", "user_modify", groups(&["exaadm"]));
    let run = last_run(&mut site);
    assert_ended(&run, Outcome::Declined, "alice was deleted");
    assert_eq!(&*run.user, "root");
}

#[test]
fn a_clock_that_is_set_back_repeats_nothing_unless_it_was_corrected() {
    let mut site = with_hourly_schedule();
    wait_and_run(&mut site, HOUR);
    site.now.0 -= 3 * HOUR;
    (0..4).for_each(|_| wait_and_run(&mut site, HOUR));
    assert_eq!(due_times(&site), ["11:00", "12:00"]);
    site.now.0 -= 5 * HOUR;
    wait_and_run(&mut site, 0);
    wait_and_run(&mut site, HOUR);
    assert_eq!(due_times(&site), ["11:00", "12:00", "08:00"]);
}

#[test]
fn a_secret_parameter_is_sealed_and_reaches_the_run() {
    let mut site = Site::new(NOW);
    let params = json!({"name": "bmc", "user": "root", "secret": "canary"});
    let schedule =
        json!({"name": "a", "cron": "@hourly", "job": "credential_set", "params": params});
    site.ok("admin", "schedule_add", schedule);
    site.ok("admin", "schedule_list", json!({}));
    wait_and_run(&mut site, HOUR);
    let secret = site.state.config.get_by_segments(&["credentials", "bmc", "secret"]).unwrap();
    let sealed = tiebeam_proto::canonical::hex(b"\"canary\"");
    assert_eq!(secret.to_sealed_value()["$sealed"][0], sealed);
    let state = String::from_utf8(state_snapshot::encode(&site.state)).unwrap();
    assert!(!format!("{state} {:?}", site.records).contains("canary"));
}

#[test]
fn only_the_owner_and_administrators_see_or_change_a_schedule() {
    let mut site = with_hourly_schedule();
    let count = |site: &mut Site, user| {
        let listed = site.ok(user, "schedule_list", json!({}));
        listed.result.result_output.as_ref().unwrap().as_array().unwrap().len()
    };
    assert_eq!(["alice", "bob", "admin"].map(|user| count(&mut site, user)), [1, 0, 1]);
    for job in ["schedule_pause", "schedule_resume", "schedule_remove"] {
        let record = site.call("bob", job, json!({"params": {"name": "a"}})).unwrap();
        assert_ended(&record, Outcome::Failed, "there is none yet");
    }
    let mut add =
        |user, name: &str| site.call(user, "schedule_add", json!({"params": hourly(name)}));
    assert_ended(&add("bob", "a").unwrap(), Outcome::Declined, "another user");
    (0..20).for_each(|n| assert_ended(&add("bob", &format!("b{n}")).unwrap(), Outcome::Ok, ""));
    assert_ended(&add("bob", "b20").unwrap(), Outcome::Declined, "you have 20");
    assert_ended(&add("admin", "a").unwrap(), Outcome::Ok, "");
    assert_eq!(count(&mut site, "alice"), 0);
}

#[test]
fn bad_input_names_its_field_and_changes_nothing() {
    let mut site = Site::new(NOW);
    let revision = site.state.revision;
    for (field, value) in [
        ("cron", json!("61 * * * *")),
        ("cron", json!("* * * *")),
        ("cron", json!("0 0 0 1 1 * 2030")),
        ("cron", json!("0 0 30 2 *")),
        ("cron", json!("*/0 * * * *")),
        ("cron", json!("@reboot")),
        ("cron", json!("")),
        ("name", json!("db:shop")),
        ("start_within_s", json!(0)),
    ] {
        let mut params = hourly("a");
        params[field] = value;
        let error = site.call("admin", "schedule_add", json!({"params": params})).unwrap_err();
        assert_eq!(
            (error.code, error.field.as_deref()),
            (ErrorCode::InvalidParameter, Some(field))
        );
    }
    // These need State or the master, so here the job finds them.
    for (field, value, words) in [
        ("job", json!("db_lst"), "db_lst"),
        ("job", json!("schedule_add"), "cannot add schedules"),
        ("params", json!({"nonsense": 1}), "nonsense"),
        ("zone", json!("Europe/Atlantis"), "no time zone \"Europe/Atlantis\""),
    ] {
        let mut params = hourly("a");
        params[field] = value;
        let record = site.call("admin", "schedule_add", json!({"params": params})).unwrap();
        assert_ended(&record, Outcome::Failed, words);
    }
    assert_eq!(site.state.revision, revision);
}

#[test]
fn either_day_field_counts() {
    let mut site = Site::new(NOW);
    let record = site.ok("alice", "schedule_times", json!({"cron": "0 0 13 * fri", "count": 3}));
    let days = ["08", "13", "15"].map(|day| time(&format!("2027-01-{day}T00:00:00Z")));
    assert_eq!(record.result.result_output.as_deref(), Some(&json!(days)));
}
