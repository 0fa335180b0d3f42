//! Tracks the config revision that this node last wrote to `cluster.yaml`.

use tokio::sync::watch;

pub struct ClusterYamlRevisionWatch {
    revision: watch::Sender<u64>,
}

impl Default for ClusterYamlRevisionWatch {
    fn default() -> ClusterYamlRevisionWatch {
        ClusterYamlRevisionWatch { revision: watch::Sender::new(0) }
    }
}

impl ClusterYamlRevisionWatch {
    /// Records that this config revision has been written to `cluster.yaml`.
    pub fn set(&self, revision: u64) {
        self.revision.send_replace(revision);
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
