//! Describes unfinished jobs for `what_happened`. Such jobs have no history record yet, so they are
//! read from the replicated state.

use tiebeam_core::access::user_name_reuse::Visibility;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{Job, State};
use tiebeam_history::timeline::{Subject, kinds};
use tiebeam_proto::record::{JobRecord, Mode};
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;
use tiebeam_proto::{Kind, canonical};

/// Maximum number of jobs that one sentence lists.
const NAMED_MAX: usize = 3;

/// Returns one sentence each for the running, waiting and deferred jobs that were submitted by
/// `until`.
pub(super) fn describe_live_jobs(
    state: &State,
    viewer: &Visibility,
    about: Option<&Subject>,
    until: Option<Time>,
) -> Vec<String> {
    let is_relevant = |job: &&Job| {
        let record = &job.record;
        record.kind != Kind::Read
            && record.mode != Mode::DryRun
            && until.is_none_or(|until| record.stages.submitted <= Some(until))
            && viewer.can_see(record)
            && is_about(job, about)
    };
    let queues = [
        ("has been running since", &state.running),
        ("has been waiting for locks since", &state.waiting),
        ("is deferred until", &state.deferred),
    ];
    let sentence = |(verb, queue): (&str, Vec<&Job>)| {
        let named = queue.iter().take(NAMED_MAX).map(|job| describe_job(&job.record, verb));
        let more = queue.len().saturating_sub(NAMED_MAX);
        let more = (more > 0).then(|| format!("The same holds for {more} more."));
        Vec::from_iter(named.chain(more)).join(" ")
    };
    let fitting = queues.into_iter().map(|(label, queue)| {
        (label, Vec::from_iter(queue.iter().map(|job| &*state.jobs[job]).filter(is_relevant)))
    });
    fitting.filter(|(_, jobs)| !jobs.is_empty()).map(sentence).collect()
}

/// Whether an unfinished job concerns `subject`, the user, device or other thing that
/// `what_happened` was asked about. Child jobs are left out if the subject is a user or the entire
/// cluster.
fn is_about(job: &Job, subject: Option<&Subject>) -> bool {
    let record = &job.record;
    let Some(subject) = subject else { return record.part_of().is_none() };
    let name = subject.name.as_str();
    let seen = || Seen::read(&canonical::of_sorted(record));
    match subject.kind.name {
        "user" => *record.user == *name && record.part_of().is_none(),
        "device" => seen().is_about_device(name),
        "database" => {
            &*record.name != "db_set"
                && record.parameters.get("db_name").is_some_and(|own| own == name)
        }
        "file" | "bucket" => kinds::is_job_on_file(&seen(), name),
        "node" => name.parse().is_ok_and(|node| match job.direct_device_action() {
            Some(action) => action.member == Some(node),
            None => record.commands.iter().any(|command| command.node == node),
        }),
        "path" => job.locks.iter().any(|lock| lock.conflicts_with(&PathLock::read(name))),
        "job" => false,
        _ => subject.is_in(&canonical::of_sorted(record)),
    }
}

fn describe_job(record: &JobRecord, verb: &str) -> String {
    let JobRecord { name, job, user, stages, .. } = record;
    let time = stages.scheduled.or(record.scheduling.not_before).or(stages.submitted);
    let reason = record.reason.as_ref().filter(|_| !record.request.is_internal());
    let reason = reason.map(|why| format!(", \"{why}\"")).unwrap_or_default();
    format!("{user}'s {name} {verb} {} (job {job}{reason}).", time.unwrap_or_default())
}
