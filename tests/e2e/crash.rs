//! Runs a few crash rounds of each kind. For more, use `tiebeam-tests kill`, `power` or `flip`.

use tiebeam_tests::crash::{Options, bit_flips, kill, kill_rounds, power, power_rounds};
use tiebeam_tests::prerequisites::not_run;

#[test]
fn nothing_acknowledged_is_lost_or_done_twice_when_the_daemon_is_killed() {
    let rounds = kill::ROUNDS_FOR_ALL_POINTS;
    let report = kill_rounds(&Options { rounds, number: 11, ..Options::default() });
    let report = report.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(report.findings, Vec::<String>::new());
    assert_eq!(report.rounds, rounds);
    assert_eq!(report.by_point.len(), kill::CRASH_POINTS.len(), "{:?}", report.by_point);
}

#[test]
fn acknowledged_jobs_survive_power_loss() {
    if let Some(reason) = power::missing_prerequisite() {
        return not_run("power", &reason);
    }
    let report = power_rounds(&Options { rounds: 2, number: 12, ..Options::default() });
    let report = report.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(report.findings, Vec::<String>::new());
    assert_eq!(report.control_lost, 2, "a round that loses nothing proves nothing");
}

mod long {
    use super::*;

    #[test]
    fn bit_flips_are_reported_and_never_yield_wrong_data() {
        let report = bit_flips(&Options { number: 13, ..Options::default() });
        let report = report.unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(report.findings(), Vec::<String>::new());
    }
}
