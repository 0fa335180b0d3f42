//! A year of schedules in three zones, while masters die and the clock is set.
//!
//! The expected due times are computed here from the zone database alone, without a cron parser.

use super::site::{HOUR, MINUTE, SECOND, Site, time};
use jiff::civil::date;
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Timestamp, ToSpan};
use serde_json::json;
use tiebeam_core::{ApplyResult, Body};
use tiebeam_jobs::schedules::due_runs::ScheduleDueTimeCache;
use tiebeam_proto::Outcome;
use tiebeam_proto::time::Time;
use tiebeam_replica::io_traits::memory_disk::SeededRng;

const START: &str = "2026-12-31T23:50:00Z";
const END: &str = "2027-12-31T23:50:00Z";

/// Each zone with a local time in its gap, and one in its repeated time.
const ZONES: [(&str, [(i8, i8); 2]); 3] = [
    ("Europe/Berlin", [(2, 30), (2, 0)]),
    ("Australia/Lord_Howe", [(2, 15), (1, 45)]),
    ("America/Santiago", [(0, 30), (23, 30)]),
];

fn to_time(timestamp: Timestamp) -> Time {
    Time(timestamp.as_microsecond())
}

/// A daily time comes once: at the end of a gap, and in the first pass of a repeated hour.
fn daily_times(zone: &TimeZone, (hour, minute): (i8, i8)) -> Vec<Time> {
    let days = date(2026, 12, 30).series(1.day()).take(370);
    let due = days.map(|day| {
        let local = zone.to_ambiguous_timestamp(day.at(hour, minute, 0, 0));
        let earlier = local.earlier().unwrap();
        match local.offset() {
            AmbiguousOffset::Gap { .. } => zone.following(earlier).next().unwrap().timestamp(),
            _ => earlier,
        }
    });
    due.map(to_time).collect()
}

/// An hourly pattern comes whenever the local clock shows a full hour.
fn hourly_times(zone: &TimeZone) -> Vec<Time> {
    let first: Timestamp = "2026-12-31T00:00:00Z".parse().unwrap();
    let half_hours = first.series(30.minutes()).take(48 * 368);
    half_hours.filter(|time| zone.to_datetime(*time).minute() == 0).map(to_time).collect()
}

#[derive(Debug, Default)]
struct FaultCounts {
    kills: u32,
    lost_proposals: u32,
    stale_proposals: u32,
    clock_steps: u32,
}

fn run_year(site: &mut Site, seed: u64) -> FaultCounts {
    let mut rng = SeededRng::new(seed);
    let mut random = |limit: i64| rng.random_below(limit as u64) as i64;
    let mut counts = FaultCounts::default();
    let mut timer = ScheduleDueTimeCache::default();
    let mut of_dead_master: Vec<Body> = Vec::new();
    while site.now < time(END) {
        let mut proposals = site.poll_schedules(&mut timer);
        if !proposals.is_empty() && random(10) == 0 {
            // The next master computes the same runs before the old proposals arrive or are lost.
            counts.kills += 1;
            let count = proposals.len();
            proposals.retain(|_| random(2) == 0);
            counts.lost_proposals += (count - proposals.len()) as u32;
            of_dead_master.append(&mut proposals);
            timer = ScheduleDueTimeCache::default();
            site.wait(random(3 * SECOND));
            continue;
        }
        match random(2) {
            0 => proposals.append(&mut of_dead_master),
            _ => drop(proposals.splice(0..0, of_dead_master.drain(..))),
        }
        for body in proposals {
            counts.stale_proposals += u32::from(site.apply(body) == ApplyResult::Stale);
        }
        site.finish_jobs();
        // The steps forward and the pauses add up to less than an hour, the shortest period here.
        if random(100) == 0 {
            counts.clock_steps += 1;
            site.now.0 += if random(2) == 0 { -random(2 * HOUR) } else { random(20 * MINUTE) };
        }
        site.wait(random(25 * MINUTE));
    }
    site.now = time(END);
    counts
}

#[test]
fn each_due_time_of_a_year_has_exactly_one_job() {
    let mut site = Site::new(START);
    let mut expected = Vec::new();
    for (name, local_times) in ZONES {
        let zone = TimeZone::get(name).expect("the package tzdata");
        for (hour, minute) in local_times {
            let times = daily_times(&zone, (hour, minute));
            expected.push((name, format!("{minute} {hour} * * *"), times));
        }
        expected.push((name, "0 * * * *".to_owned(), hourly_times(&zone)));
    }
    for (number, (zone, cron, _)) in expected.iter().enumerate() {
        let schedule = json!({"name": format!("s{number}"), "cron": cron, "zone": zone,
                              "job": "group_list"});
        site.ok("admin", "schedule_add", schedule);
    }
    let counts = run_year(&mut site, 1);
    for body in site.poll_schedules(&mut ScheduleDueTimeCache::default()) {
        site.apply(body);
    }
    site.finish_jobs();
    for (number, (zone, cron, mut times)) in expected.into_iter().enumerate() {
        times.retain(|due| time(START) < *due && *due <= time(END));
        let runs = site.runs(&format!("s{number}"));
        println!("{zone} {cron}: {} due times, {} jobs", times.len(), runs.len());
        let had_jobs = Vec::from_iter(runs.iter().filter_map(|run| run.scheduling.not_before));
        let difference = had_jobs.iter().zip(&times).find(|(had_job, due)| had_job != due);
        assert_eq!((difference, runs.len()), (None, times.len()), "{zone} {cron}");
        assert!(runs.iter().all(|run| run.outcome == Some(Outcome::Ok)), "{zone} {cron}");
    }
    println!("{counts:?}");
    assert!(
        counts.lost_proposals > 100 && counts.stale_proposals > 100 && counts.clock_steps > 100
    );
}
