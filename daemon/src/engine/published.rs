//! The revision of the configuration that this node has published.

use tokio::sync::watch;

pub struct Published {
    revision: watch::Sender<u64>,
}

impl Default for Published {
    fn default() -> Published {
        Published { revision: watch::Sender::new(0) }
    }
}

impl Published {
    /// Notes that this revision is published.
    pub fn note(&self, revision: u64) {
        self.revision.send_replace(revision);
    }

    /// The published revision; 0 before the first.
    pub fn revision(&self) -> u64 {
        *self.revision.borrow()
    }

    /// Follows the published revision.
    pub fn follow(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    /// Waits until at least this revision is published.
    pub fn wait_for(&self, revision: u64) -> impl Future<Output = ()> + Send + 'static {
        let mut follow = self.revision.subscribe();
        async move {
            let _ = follow.wait_for(|published| *published >= revision).await;
        }
    }
}
