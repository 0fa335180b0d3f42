//! The tests of recorded data directories still pass when the nodes' certificates have expired.
//!
//! Each test runs again under libfaketime, so that nodes and clients all see the later date.

use crate::e2e::released_6808c253::crash_time;
use crate::e2e::released_data::recorded_node;
use crate::e2e::released_f9a292d6::request_expiry;
use crate::e2e::{released_c3dd9765, released_e5d9fc90};
use tiebeam_tests::net::TestNetwork;
use tiebeam_tests::program::command;
use tiebeam_tests::{Options, ProgramOutput, need, run};
use tiebeamd::local::wall_clock::wall_now;

const GROUP: &str = "aged fixtures";
/// A node's certificate is valid for one year.
const LATER: &str = "+2y";
const C3DD9765: &str = "e2e::released_c3dd9765::a_data_directory";
const E5D9FC90: &str = "e2e::released_e5d9fc90::";

fn run_at(offset: &str, argv: &[&str]) -> ProgramOutput {
    let mut faketime = command("faketime", &["-m", "--exclude-monotonic", "-f", offset]);
    // The recorded files keep their dates.
    run(faketime.env("NO_FAKE_STAT", "1").args(argv), "")
}

fn assert_passes_later(fixtures: &[&str], test: &str) {
    assert_passes_at(LATER, fixtures, test);
}

fn assert_passes_at(offset: &str, expired: &[&str], test: &str) {
    if !need(GROUP, &["faketime", "-f", LATER, "openssl", "version"]) {
        return;
    }
    // The recorded addresses are fixed, and the same test may be running with today's date.
    let Some(_network) = TestNetwork::new(GROUP, 1) else { return };
    for name in expired {
        let node = recorded_node(name, Options::default());
        let ca = node.ca_file.display().to_string();
        let certificate = node.data.join("keys/node.crt").display().to_string();
        let checked = run_at(offset, &["openssl", "verify", "-CAfile", &ca, &certificate]);
        assert!(checked.err.contains("certificate has expired"), "{name}: {checked:?}");
    }
    let tests = std::env::current_exe().expect("a process knows its program");
    let printed = run_at(offset, &[&tests.display().to_string(), test]).ok();
    assert!(printed.contains("ok. 1 passed"), "{printed}");
}

#[test]
fn v1_works_with_expired_certificates() {
    assert_passes_later(&["v1/n11", "v1/n12"], "e2e::released_data::upgraded_data_opens");
}

#[test]
fn release_e5d9fc90_works_with_an_expired_certificate() {
    assert_passes_later(&["e5d9fc90/n11"], E5D9FC90);
}

/// Its changes wait for a confirmation only that day.
#[test]
fn release_e5d9fc90_works_on_the_day_of_its_recording() {
    let seconds = (released_e5d9fc90::recording_time().0 - wall_now().0) / 1_000_000 + 3600;
    assert_passes_at(&format!("{seconds:+}"), &[], E5D9FC90);
}

#[test]
fn release_c3dd9765_works_with_an_expired_certificate() {
    assert_passes_later(&["c3dd9765/n11"], C3DD9765);
}

/// Its kept secret and its override last only that day.
#[test]
fn release_c3dd9765_works_on_the_day_of_its_recording() {
    let seconds = (released_c3dd9765::recording_time().0 - wall_now().0) / 1_000_000 + 3600;
    assert_passes_at(&format!("{seconds:+}"), &[], C3DD9765);
}

/// Its request can be approved only in that week.
#[test]
fn release_f9a292d6_works_on_the_day_before_its_request_expires() {
    let seconds = (request_expiry().0 - wall_now().0) / 1_000_000 - 86_400;
    assert_passes_at(&format!("{seconds:+}"), &[], "e2e::released_f9a292d6::");
}

/// Its approved plan can be applied only on that day.
#[test]
fn release_6808c253_works_on_the_day_of_its_recording() {
    let seconds = (crash_time().0 - wall_now().0) / 1_000_000 + 3600;
    assert_passes_at(&format!("{seconds:+}"), &[], "e2e::released_6808c253::");
}

#[test]
fn all_fixtures_replay_with_expired_certificates() {
    assert_passes_later(&[], "e2e::released_data::every_recorded_folder_replays");
}

mod long {
    use super::*;

    /// Earlier releases kept an old secret for only a day.
    #[test]
    fn release_e5d9fc90_works_on_the_day_before_its_kept_secret_expires() {
        let seconds = (released_e5d9fc90::recording_time().0 - wall_now().0) / 1_000_000;
        assert_passes_at(&format!("{:+}", seconds + 29 * 86_400), &[], E5D9FC90);
    }

    #[test]
    fn release_f9a292d6_works_with_an_expired_certificate() {
        assert_passes_later(&["f9a292d6/n11"], "e2e::released_f9a292d6::");
    }

    #[test]
    fn release_6808c253_works_with_an_expired_certificate() {
        assert_passes_later(&["6808c253/n11"], "e2e::released_6808c253::");
    }

    #[test]
    fn release_9cf14916_works_with_an_expired_certificate() {
        assert_passes_later(&["9cf14916/n11"], "e2e::released_9cf14916::");
    }

    #[test]
    fn dd872d7_works_with_an_expired_certificate() {
        assert_passes_later(&["dd872d7/n11"], "e2e::released_dd872d7::");
    }

    #[test]
    fn c5c898c_works_with_an_expired_certificate() {
        assert_passes_later(&["c5c898c/n11"], "e2e::released_c5c898c::");
    }

    #[test]
    fn power_works_with_an_expired_certificate() {
        assert_passes_later(&["power/n11"], "e2e::devices::upgrade::a_recorded_power_job");
    }
}
