//! The simulation notices faults: each planted fault is caught by the expected invariants.

use tiebeam_sim::{InjectedBug, Settings, run};

/// Seeds within which a planted fault must be caught.
const SEEDS_OF_A_PLANT: u64 = 400;
/// In a cluster, only about one seed in 200 catches the rarest fault.
const SEEDS_IN_A_CLUSTER: u64 = 1500;

/// Each planted fault, with the numbers of the invariants that may catch it.
const CAUGHT_BY: [(InjectedBug, &[u32]); 14] = [
    (InjectedBug::AcknowledgeBeforeSync, &[1, 12, 18]),
    (InjectedBug::ForgetAppliedIndex, &[1, 13, 18]),
    (InjectedBug::SkipReadsCheck, &[2]),
    (InjectedBug::AnswerBeforeApply, &[2]),
    (InjectedBug::ReuseRequestId, &[2, 6]),
    (InjectedBug::ShareRequestIds, &[15]),
    (InjectedBug::DropRequestId, &[6]),
    (InjectedBug::DropRecord, &[11, 13]),
    (InjectedBug::RestartWithoutReplay, &[3, 4, 5, 9, 18]),
    (InjectedBug::LeaveInputsOpen, &[16]),
    (InjectedBug::IgnoreFailedSync, &[1, 12, 18]),
    (InjectedBug::DecideByWallClock, &[19]),
    (InjectedBug::ForgetWaitingJobs, &[7]),
    (InjectedBug::BringLoginsBack, &[22]),
];

/// Faults that occur only, or differently, in a cluster, with the invariants that may catch them
/// and the first seed to try. That seed is known to catch the fault, because most seeds miss the
/// rare ones. If this test becomes slow, find a new seed with `tiebeam-tests sim --plant NAME
/// --from SEED`.
const CAUGHT_IN_A_CLUSTER: [(InjectedBug, &[u32], u64); 13] = [
    (InjectedBug::SkipTermCheck, &[1, 2, 6], 740),
    (InjectedBug::ReadWithoutWait, &[2, 9], 0),
    (InjectedBug::LeadWithGap, &[20], 356),
    (InjectedBug::SpoilHistory, &[11], 0),
    (InjectedBug::ForgetJournal, &[8], 0),
    (InjectedBug::GuessTheEnd, &[6], 0),
    (InjectedBug::TellBeforeFence, &[6], 609),
    (InjectedBug::DropLogUnasked, &[20], 0),
    (InjectedBug::CountRemoved, &[23], 0),
    (InjectedBug::SeatUnready, &[24], 0),
    (InjectedBug::ForgetCancel, &[6, 10, 18], 0),
    (InjectedBug::KeepHangingMaster, &[25], 0),
    (InjectedBug::ForgetLastMember, &[26], 0),
];

mod long {
    use super::*;

    #[test]
    fn every_fault_that_is_planted_in_a_cluster_is_caught_by_its_invariants() {
        for (plant, numbers, from) in CAUGHT_IN_A_CLUSTER {
            let caught = (from..from + SEEDS_IN_A_CLUSTER).find_map(|seed| {
                let settings = Settings { plant: Some(plant), ..Settings::standard(seed) };
                run(&settings).result.err()
            });
            let name = plant.name();
            let caught = caught.unwrap_or_else(|| panic!("{name} is not caught"));
            assert!(numbers.contains(&caught.number), "{name}: {caught}");
        }
    }

    #[test]
    fn every_planted_fault_is_caught_by_its_invariants() {
        for (plant, numbers) in CAUGHT_BY {
            let caught = (0..SEEDS_OF_A_PLANT).find_map(|seed| {
                let settings = Settings { plant: Some(plant), ..Settings::single_node(seed) };
                run(&settings).result.err()
            });
            let name = plant.name();
            let caught = caught.unwrap_or_else(|| panic!("{name} is not caught"));
            assert!(numbers.contains(&caught.number), "{name}: {caught}");
        }
    }
}
