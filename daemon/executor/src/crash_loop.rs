//! Decides whether a stored job is what kills the masters.
//!
//! Every new master runs the function of every running job again, so a death proves nothing by
//! itself. It counts against a job only if the function was computing at that moment, and only
//! while the job gets no further.

use serde::{Deserialize, Serialize};
use tiebeam_core::Job;

pub const DEATHS_MAX: usize = 3;

/// A job, and how far it has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub job: u64,
    /// Tells two jobs apart that have the same number, as after `tiebeamd recover`.
    pub submitted_us: u64,
    pub steps: usize,
}

impl Position {
    pub fn of(job: &Job) -> Position {
        let steps = job.commands.len() + job.recorded.len();
        Position { job: job.sequence, submitted_us: job.submitted_us, steps }
    }
}

/// The jobs that were computing when a master died.
pub type Death = Vec<Position>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Run,
    /// The job must not compute beside another suspect, so that the next death tells them apart.
    Suspect,
    End {
        deaths: usize,
    },
}

pub fn judge(job: Position, deaths: &[Death]) -> Verdict {
    let own = Vec::from_iter(deaths.iter().filter(|death| death.contains(&job)));
    match own.len() {
        0 => Verdict::Run,
        deaths @ DEATHS_MAX.. if own.iter().any(|death| death.len() == 1) => {
            Verdict::End { deaths }
        }
        _ => Verdict::Suspect,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_job_that_was_alone_and_gets_no_further_is_ended() {
        let job = Position { job: 7, submitted_us: 5, steps: 2 };
        let (other, earlier) = (Position { job: 8, ..job }, Position { steps: 1, ..job });
        for (deaths, verdict) in [
            (vec![vec![]; 10], Verdict::Run),
            (vec![vec![other]; 3], Verdict::Run),
            (vec![vec![earlier]; 3], Verdict::Run),
            (vec![vec![Position { submitted_us: 4, ..job }]; 3], Verdict::Run),
            (vec![vec![job]; 2], Verdict::Suspect),
            (vec![vec![job, other]; 3], Verdict::Suspect),
            (vec![vec![job, other], vec![job], vec![job]], Verdict::End { deaths: 3 }),
        ] {
            assert_eq!(judge(job, &deaths), verdict, "{deaths:?}");
        }
    }
}
