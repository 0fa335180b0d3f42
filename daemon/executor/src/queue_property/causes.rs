//! The cause that a waiting job names must be true, and must show only what the viewer may see.

use super::USERS;
use super::model::{ModelJob, Phase};
use super::pair::{Pair, real_lock, wall_time};
use tiebeam_core::access::user_name_reuse::Visibility;
use tiebeam_core::job::live::parse_job_id;
use tiebeam_core::job::wait::{BlockerState, Wait};
use tiebeam_proto::record::JobRecord;

fn may_see(viewer: &str, owner: &str) -> bool {
    viewer == USERS[0] || viewer == owner
}

pub fn check_wait(pair: &Pair, id: u64, viewer: &str) {
    let Pair { case, state, model, .. } = pair;
    let Some(job) = model.jobs.get(&id) else { return };
    let wait = state.wait_of(&state.jobs[&id], &Visibility::new(state, viewer, 0));
    let is_true = match job.phase {
        Phase::Deferred => wait == Some(Wait::Time { until: wall_time(job.due_s), freeze: None }),
        Phase::Waiting if !model.startable().contains(&id) => {
            wait.as_ref().is_some_and(|wait| names_a_blocker(pair, id, viewer, wait))
        }
        Phase::Waiting | Phase::Running => wait.is_none(),
    };
    assert!(is_true, "case {case}: {viewer} is told {wait:?} of job {id}, {job:?}");
}

fn names_a_blocker(pair: &Pair, id: u64, viewer: &str, wait: &Wait) -> bool {
    let Wait::Lock { lock, state, blocker } = wait else { return false };
    let jobs = &pair.model.jobs;
    let own = jobs[&id].locks.iter().find(|it| real_lock(it.path, it.writes).to_string() == *lock);
    let Some(own) = own else { return false };
    let is_named = |number: u64, other: &ModelJob| match blocker {
        Some(named) => {
            may_see(viewer, other.call.user)
                && parse_job_id(&named.job) == Some((11, number))
                && named.user.as_deref() == Some(other.call.user)
        }
        None => !may_see(viewer, other.call.user),
    };
    jobs.iter().any(|(number, other)| {
        let is_ahead = match state {
            BlockerState::Running => other.phase == Phase::Running,
            BlockerState::Waiting => other.phase == Phase::Waiting && *number < id,
            BlockerState::InDoubt => false,
        };
        is_ahead && other.blocks(own) && is_named(*number, other)
    })
}

/// A record's error is for the job's owner. At level 21 it must be the text of older nodes.
pub fn check_last_words(pair: &Pair, record: &JobRecord) {
    let (case, text) = (pair.case, record.result.result_desc.as_deref().unwrap_or_default());
    for user in USERS {
        assert!(may_see(&record.user, user) || !text.contains(user), "case {case}: {text}");
    }
    assert!(!(pair.model.is_level_21 && text.contains("lock")), "case {case}: {text}");
}
