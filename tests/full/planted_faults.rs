//! The simulation notices faults: each planted fault is caught by the expected invariants.

use tiebeam_tests::sim::{Plant, Settings, run};

/// Seeds within which a planted fault must be caught.
const SEEDS_OF_A_PLANT: u64 = 400;

/// What catches each planted fault: numbers of invariants.
const CAUGHT_BY: [(Plant, &[u32]); 14] = [
    (Plant::AcknowledgeBeforeSync, &[1, 12, 18]),
    (Plant::ForgetAppliedIndex, &[1, 13, 18]),
    (Plant::SkipReadsCheck, &[2]),
    (Plant::AnswerBeforeApply, &[2]),
    (Plant::ReuseRequestId, &[2, 6]),
    (Plant::ShareRequestIds, &[15]),
    (Plant::DropRequestId, &[6]),
    (Plant::DropRecord, &[11, 13]),
    (Plant::RestartWithoutReplay, &[3, 4, 5, 9, 18]),
    (Plant::LeaveInputsOpen, &[16]),
    (Plant::IgnoreFailedSync, &[1, 12, 18]),
    (Plant::DecideByWallClock, &[19]),
    (Plant::ForgetWaitingJobs, &[7]),
    (Plant::BringLoginsBack, &[22]),
];

#[test]
fn every_planted_fault_is_caught_by_its_invariants() {
    for (plant, numbers) in CAUGHT_BY {
        let caught = (0..SEEDS_OF_A_PLANT).find_map(|seed| {
            let settings = Settings { plant: Some(plant), ..Settings::alone(seed) };
            run(&settings).result.err()
        });
        let name = plant.name();
        let caught = caught.unwrap_or_else(|| panic!("{name} is not caught"));
        assert!(numbers.contains(&caught.number), "{name}: {caught}");
    }
}

/// What catches the faults that only a cluster has, or that it has in another way. The search
/// begins at a seed that caught the fault, because most seeds do not meet the rare ones.
/// If this test has become slow, `tiebeam-tests sim --plant NAME --from SEED` finds the new seed.
const CAUGHT_IN_A_CLUSTER: [(Plant, &[u32], u64); 13] = [
    (Plant::SkipTermCheck, &[1, 2, 6], 280),
    (Plant::ReadWithoutWait, &[2, 9], 0),
    (Plant::LeadWithGap, &[20], 309),
    (Plant::SpoilHistory, &[11], 0),
    (Plant::ForgetJournal, &[8], 0),
    (Plant::GuessTheEnd, &[6], 0),
    (Plant::TellBeforeFence, &[6], 531),
    (Plant::DropLogUnasked, &[20], 0),
    (Plant::CountRemoved, &[23], 0),
    (Plant::SeatUnready, &[24], 0),
    (Plant::ForgetCancel, &[6, 10, 18], 0),
    (Plant::KeepHangingMaster, &[25], 0),
    (Plant::ForgetLastMember, &[26], 0),
];

#[test]
fn every_fault_that_is_planted_in_a_cluster_is_caught_by_its_invariants() {
    for (plant, numbers, from) in CAUGHT_IN_A_CLUSTER {
        let caught = (from..from + SEEDS_OF_A_PLANT).find_map(|seed| {
            let settings = Settings { plant: Some(plant), ..Settings::standard(seed) };
            run(&settings).result.err()
        });
        let name = plant.name();
        let caught = caught.unwrap_or_else(|| panic!("{name} is not caught"));
        assert!(numbers.contains(&caught.number), "{name}: {caught}");
    }
}
