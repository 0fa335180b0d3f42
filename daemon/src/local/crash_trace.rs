//! The file `crash-trace`, which tells the next run what this one was doing when it died.
//!
//! The file is never synced, because the page cache outlives the process. Its first byte is a
//! space until the handler of SIGABRT overwrites it. A JSON object follows.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use signal_hook::consts::SIGABRT;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tiebeam_executor::crash_loop::{Death, Position};

const NAME: &str = "crash-trace";
/// The kernel counts its kills for the whole machine, so they explain only a recent death.
const OOM_WINDOW: Duration = Duration::from_secs(120);
/// After this wait for another thread's write, the disk counts as hung.
const WRITE_WAIT: Duration = Duration::from_millis(100);

#[derive(Default, Serialize, Deserialize)]
struct Content {
    oom_kills: Option<u64>,
    computing: Vec<Position>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    Abort,
    OutOfMemory,
    /// Such as `kill -9`.
    Unknown,
}

/// Reads the trace of a run that has died since the machine's boot.
pub fn read(data: &Path) -> Option<(Cause, Death)> {
    let path = data.join(NAME);
    let age = path.metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default();
    parse(&std::fs::read(path).ok()?, oom_kills().filter(|_| age < OOM_WINDOW))
}

fn parse(bytes: &[u8], oom_kills: Option<u64>) -> Option<(Cause, Death)> {
    let (mark, json) = bytes.split_first()?;
    // The end of an earlier, longer object may follow.
    let content = Content::deserialize(&mut serde_json::Deserializer::from_slice(json)).ok()?;
    let cause = match mark {
        b' ' if oom_kills > content.oom_kills => Cause::OutOfMemory,
        b' ' => Cause::Unknown,
        _ => Cause::Abort,
    };
    Some((cause, content.computing))
}

/// How many processes the kernel has killed for lack of memory, also within a cgroup.
fn oom_kills() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/vmstat").ok()?;
    text.lines().find_map(|line| line.strip_prefix("oom_kill "))?.parse().ok()
}

pub struct Trace {
    content: Mutex<Content>,
    file: Mutex<File>,
    is_hung: AtomicBool,
}

impl Trace {
    pub fn create(data: &Path) -> io::Result<Trace> {
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(data.join(NAME))?;
        file.write_all_at(b" ", 0)?;
        signal_hook::low_level::pipe::register(SIGABRT, file.try_clone()?)?;
        signal_hook::flag::register_conditional_default(SIGABRT, Arc::new(true.into()))?;
        let trace = Trace { content: Mutex::default(), file: file.into(), is_hung: false.into() };
        trace.refresh();
        Ok(trace)
    }

    /// Notes the kills that this run has survived, so that they do not explain a later death.
    pub fn refresh(&self) {
        let kills = oom_kills();
        self.update(|content| content.oom_kills = kills);
    }

    pub fn compute<T>(&self, job: Position, work: impl FnOnce() -> T) -> T {
        self.update(|content| content.computing.push(job));
        let result = work();
        self.update(|content| content.computing.retain(|other| *other != job));
        result
    }

    /// A hung disk holds up one thread. The others go on without writing.
    fn update(&self, change: impl FnOnce(&mut Content)) {
        change(&mut self.content.lock());
        let wait = if self.is_hung.load(Relaxed) { Duration::ZERO } else { WRITE_WAIT };
        let file = self.file.try_lock_for(wait);
        self.is_hung.store(file.is_none(), Relaxed);
        if let Some(file) = file {
            let json = serde_json::to_vec(&*self.content.lock()).unwrap_or_default();
            // A job must not fail because its trace cannot be written.
            let _ = file.write_all_at(&json, 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_and_the_kernels_count_give_the_cause() {
        let cause = |mark: &str, kills| {
            let text = mark.to_owned() + r#"{"oom_kills":2,"computing":[]}"steps":0}]}"#;
            parse(text.as_bytes(), Some(kills)).map(|(cause, _)| cause)
        };
        assert_eq!(cause(" ", 2), Some(Cause::Unknown));
        assert_eq!(cause(" ", 3), Some(Cause::OutOfMemory));
        assert_eq!(cause("X", 3), Some(Cause::Abort));
        assert_eq!(cause("\0\0", 2), None);
    }
}
