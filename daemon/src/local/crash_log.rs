//! The file `crashes.json`: this node's crashes of the last day, and the jobs that it has ended
//! because of crashes. A normal restart empties it.

use super::crash_trace::{self, Cause, Trace};
use super::previous_daemon_exit::{self, PreviousDaemonExit};
use super::wall_clock::wall_now;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use tiebeam_executor::crash_loop::{Death, Position};
use tiebeam_proto::report;
use tiebeam_proto::time::Time;
use tiebeamd_store::durable_file;

const NAME: &str = "crashes.json";
const KEPT_US: u64 = 24 * 3_600_000_000;
const ENTRIES_MAX: usize = 100;
const WAY_OUT: &str = "This notice ends after a day, or with a normal restart of this node";

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Entry {
    Crash(Cause, Death),
    EndedJob(String),
}

pub struct CrashLog {
    path: PathBuf,
    entries: Mutex<Vec<(Time, Entry)>>,
    /// `None` if the file cannot be made, as on a full disk.
    trace: Option<Trace>,
}

impl CrashLog {
    /// Adds the previous run's crash, if there was one, and begins this run's trace.
    pub fn open(data: &Path) -> CrashLog {
        let path = data.join(NAME);
        let exit = previous_daemon_exit::read(data);
        if exit == PreviousDaemonExit::Stopped {
            // Usually there is no such file.
            let _ = std::fs::remove_file(&path);
        }
        let stored = std::fs::read(&path).ok().and_then(|json| serde_json::from_slice(&json).ok());
        let crash = crash_trace::read(data).filter(|_| exit == PreviousDaemonExit::Killed);
        let trace = Trace::create(data)
            .inspect_err(|error| tracing::warn!(%error, "a crash of this run will leave no trace"))
            .ok();
        let log = CrashLog { path, entries: Mutex::new(stored.unwrap_or_default()), trace };
        if let Some((cause, death)) = crash
            && (cause != Cause::Unknown || !death.is_empty())
        {
            let jobs = Vec::from_iter(death.iter().map(|position| position.job));
            tracing::warn!(?cause, ?jobs, "the previous run crashed");
            log.add(Entry::Crash(cause, death));
        }
        log
    }

    fn add(&self, entry: Entry) {
        let json = {
            let mut entries = self.entries.lock();
            if entries.len() >= ENTRIES_MAX {
                entries.remove(0);
            }
            entries.push((wall_now(), entry));
            serde_json::to_vec(&*entries).unwrap_or_default()
        };
        if let Err(error) = durable_file::replace_atomically(&self.path, &json, 0o600) {
            tracing::warn!(error = %report::chain(&error), "the crash log cannot be written");
        }
    }

    fn recent(&self) -> Vec<(Time, Entry)> {
        let now = wall_now();
        let mut entries = self.entries.lock();
        entries.retain(|(time, _)| time.0.abs_diff(now.0) < KEPT_US);
        entries.clone()
    }

    /// Runs a step of a job's function. If the process dies meanwhile, the next run knows the job.
    pub fn compute<T>(&self, job: Position, work: impl FnOnce() -> T) -> T {
        match &self.trace {
            Some(trace) => trace.compute(job, work),
            None => work(),
        }
    }

    pub fn refresh_trace(&self) {
        self.trace.iter().for_each(Trace::refresh);
    }

    pub fn add_ended_job(&self, id: &str) {
        self.add(Entry::EndedJob(id.to_owned()));
    }

    pub fn deaths(&self) -> Vec<Death> {
        let death = |(_, entry)| match entry {
            Entry::Crash(_, death) => Some(death),
            Entry::EndedJob(_) => None,
        };
        self.recent().into_iter().filter_map(death).collect()
    }

    /// Describes the last crash that was the daemon's own fault.
    pub fn crash_problem(&self) -> Option<String> {
        self.recent().into_iter().rev().find_map(|(time, entry)| {
            let how = match entry {
                Entry::Crash(Cause::Abort, _) => "it aborted, and its log has the reason",
                Entry::Crash(Cause::OutOfMemory, _) => "it was killed, probably for lack of memory",
                Entry::Crash(Cause::Unknown, _) | Entry::EndedJob(_) => return None,
            };
            Some(format!("the daemon crashed before its start at {time}: {how}. {WAY_OUT}"))
        })
    }

    pub fn ended_jobs_problem(&self) -> Option<String> {
        let ended =
            Vec::from_iter(self.recent().into_iter().filter_map(|(_, entry)| match entry {
                Entry::EndedJob(id) => Some(id),
                Entry::Crash(..) => None,
            }));
        let (last, earlier) = ended.split_last()?;
        let others = match earlier {
            [] => String::new(),
            _ => format!(" Earlier such jobs: {}.", earlier.join(", ")),
        };
        Some(format!(
            "job {last} was ended because masters died while they planned it: see `tiebeam show \
             {last}`, and do not repeat it.{others} {WAY_OUT}"
        ))
    }
}
