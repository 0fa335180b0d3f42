//! Runs one child job for each device of a rollout, a few at a time, and resumes them after a
//! failover. The parent records each child's start and result, because the history may prune the
//! child's record.

use crate::{JobError, Run};
use futures_util::StreamExt;
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;

/// What the parent records of a device.
#[derive(Clone, Copy)]
pub enum Mark {
    Begun,
    /// The device counts as a failure already, although its result is still to come.
    Failed,
    End,
}

impl Mark {
    pub fn key(self, device: &str) -> String {
        match self {
            Mark::Begun => format!("begun {device}"),
            Mark::Failed => format!("failed {device}"),
            Mark::End => format!("end {device}"),
        }
    }
}

pub type Ends<R> = BTreeMap<String, <R as Rollout>::End>;

pub trait Rollout: Sync {
    type End: Serialize + DeserializeOwned + Send;
    /// The interval of progress reports between the ends of child jobs.
    const PROGRESS_MS: Option<u64> = None;

    /// An error is not recorded, so the next master waits for the child again.
    fn run_child(&self, device: &str) -> impl Future<Output = Result<Self::End, JobError>> + Send;

    fn has_failed(end: &Self::End) -> bool;

    fn report_progress(&self, at_work: usize, done: usize, failed: usize) -> Result<(), JobError>;

    /// The device that must end before this one starts.
    fn predecessor(&self, _device: &str) -> Option<&String> {
        None
    }

    /// The result of a device that must not start.
    fn decline(&self, _device: &str, _ends: &Ends<Self>) -> Option<Self::End> {
        None
    }
}

pub struct Window<'a, R: Rollout> {
    run: &'a Run,
    rollout: &'a R,
    failures_max: usize,
    pub ends: Ends<R>,
    /// The devices in the order in which they ended.
    pub order: Vec<String>,
}

impl<'a, R: Rollout> Window<'a, R> {
    pub fn new(run: &'a Run, rollout: &'a R, failures_max: usize) -> Self {
        Window { run, rollout, failures_max, ends: BTreeMap::new(), order: Vec::new() }
    }

    pub async fn run(&mut self, devices: &[String], at_once: usize) -> Result<(), JobError> {
        let Window { run, rollout, .. } = *self;
        let has =
            |mark: Mark, name: &str| run.environment().recorded_value(&mark.key(name)).is_some();
        let (mut begun, mut new): (Vec<_>, Vec<_>) =
            devices.iter().partition(|name| has(Mark::Begun, name));
        new.reverse();
        let mut live = FuturesUnordered::new();
        // The children of an earlier master come first, so that their failures count before a new
        // child starts.
        for name in &begun {
            let child = run_once(run, rollout, name);
            if has(Mark::End, name) { self.add_end(child.await?) } else { live.push(child) }
        }
        loop {
            begun.retain(|name| !self.ends.contains_key(*name));
            let failures = self.ends.values().filter(|end| R::has_failed(end)).count()
                + begun.iter().filter(|name| has(Mark::Failed, name)).count();
            while live.len() < at_once
                && failures < self.failures_max
                && run.stop_reason().is_none()
                && let Some(at) = new.iter().rposition(|name| self.may_start(name, devices))
            {
                let name = new.remove(at);
                begun.push(name);
                match rollout.decline(name, &self.ends) {
                    Some(end) => self.add_end((name.clone(), end)),
                    None => live.push(run_once(run, rollout, name)),
                }
            }
            rollout.report_progress(live.len(), self.ends.len(), failures)?;
            // Once the job is stopping, `sleep` returns at once, and this loop would spin.
            let end = match R::PROGRESS_MS.filter(|_| run.stop_reason().is_none()) {
                None => live.next().await,
                Some(pause_ms) => match select(live.next(), run.clock().sleep(pause_ms)).await {
                    Either::Left((end, _)) => end,
                    Either::Right(_) => continue,
                },
            };
            let Some(end) = end else { return Ok(()) };
            self.add_end(end?);
        }
    }

    fn may_start(&self, device: &str, group: &[String]) -> bool {
        let predecessor = self.rollout.predecessor(device);
        predecessor.is_none_or(|other| self.ends.contains_key(other) || !group.contains(other))
    }

    fn add_end(&mut self, (device, end): (String, R::End)) {
        self.order.push(device.clone());
        self.ends.insert(device, end);
    }
}

async fn run_once<R: Rollout>(
    run: &Run,
    rollout: &R,
    device: &str,
) -> Result<(String, R::End), JobError> {
    let end = async {
        run.environment().record_value(&Mark::Begun.key(device), Value::Null).await?;
        rollout.run_child(device).await
    };
    Ok((device.to_owned(), run.memoize_across_reruns(&Mark::End.key(device), end).await?))
}
