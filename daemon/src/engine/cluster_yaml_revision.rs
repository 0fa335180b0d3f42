//! Tracks the config revision that this node last wrote to `cluster.yaml`.

use parking_lot::Mutex;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// A failed write is tried again at least once within this time.
const PROBLEM_AFTER: Duration = Duration::from_secs(30);

pub struct ClusterYamlRevisionWatch {
    revision: watch::Sender<u64>,
    failing_since: Mutex<Option<Instant>>,
}

impl Default for ClusterYamlRevisionWatch {
    fn default() -> ClusterYamlRevisionWatch {
        ClusterYamlRevisionWatch {
            revision: watch::Sender::new(0),
            failing_since: Mutex::default(),
        }
    }
}

impl ClusterYamlRevisionWatch {
    /// Records that this config revision has been written to `cluster.yaml`.
    pub fn set(&self, revision: u64) {
        *self.failing_since.lock() = None;
        self.revision.send_replace(revision);
    }

    pub fn record_failure(&self) {
        self.failing_since.lock().get_or_insert_with(Instant::now);
    }

    pub fn keeps_failing(&self) -> bool {
        self.failing_since.lock().is_some_and(|since| since.elapsed() >= PROBLEM_AFTER)
    }

    /// The config revision that this node last wrote to `cluster.yaml`, or 0 if it has written none
    /// yet.
    pub fn revision(&self) -> u64 {
        *self.revision.borrow()
    }

    /// Subscribes to changes of the published revision.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    /// Waits until this node has written this config revision, or a later one, to `cluster.yaml`.
    pub fn wait_for(&self, revision: u64) -> impl Future<Output = ()> + Send + 'static {
        let mut follow = self.revision.subscribe();
        async move {
            let _ = follow.wait_for(|published| *published >= revision).await;
        }
    }
}
