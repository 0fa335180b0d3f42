//! Handles the snapshots that raft offers to a node which is far behind: the leader repeats its
//! offers, and the follower installs the file once it has been downloaded.

use super::*;

impl RaftThread {
    /// Repeats snapshot offers that were not fetched in time. Also resumes log replication for a
    /// member that has installed an older snapshot than the latest offer. Raft would otherwise wait
    /// for the member to install the newer snapshot.
    pub(super) fn retry_snapshot_offers(&mut self, now: Instant) {
        if self.offered.is_empty() {
            return;
        }
        let status = self.node.status();
        for peer in &status.peers {
            if peer.in_snapshot && peer.matched >= status.floor.index {
                self.node
                    .receive_input(RaftNodeInput::SnapshotSent { peer: peer.id, delivered: false });
            }
        }
        let is_late = |(_, (at, index)): &(&u64, &(Instant, u64))| {
            now - *at > OFFER_TIMEOUT && !self.outbox.is_serving_snapshot(*index)
        };
        let late = self.offered.iter().filter(is_late).map(|(peer, offer)| (*peer, offer.1));
        for (peer, index) in late.collect::<Vec<_>>() {
            self.allow_snapshot_reoffer(peer, now);
            if index == 0 {
                self.offered.remove(&peer);
            }
        }
    }

    /// Lets raft offer a member another snapshot, if the member still needs one. The member stays
    /// registered as waiting for a snapshot, because it may still be downloading the previous one.
    /// That registration keeps the log entries that the member needs next in memory.
    pub(super) fn allow_snapshot_reoffer(&mut self, peer: u64, now: Instant) {
        self.offered.insert(peer, (now, 0));
        self.node.receive_input(RaftNodeInput::SnapshotSent { peer, delivered: false });
    }

    /// Passes the withheld snapshot message to the raft node once the snapshot is downloaded. The
    /// node may ignore the message if it has caught up from the log or follows another leader.
    pub(super) fn on_snapshot_fetched(&mut self, position: RaftLogPosition, state: Box<State>) {
        let Some(offer) = self.offer.take_if(|offer| offer.position == position) else { return };
        self.fetched = Some(state);
        let message = RaftNodeInput::Message { from: offer.from, bytes: offer.message };
        for output in self.node.step(message) {
            self.handle_output(output);
        }
        self.fetched = None;
    }

    /// Installs the downloaded snapshot. The raft node's next write batch resets the log to start
    /// after the snapshot.
    pub(super) fn install_snapshot(&mut self, position: RaftLogPosition) {
        let Some(state) = self.fetched.take() else {
            let why = std::io::Error::other(format!("{position:?}"));
            exit_fatally("raft took a snapshot that is not here", &why);
        };
        // Fail the waiters for all proposals up to the snapshot's index. The outcome of those
        // proposals is unknown, because the snapshot replaces their log entries.
        let later = self.waiters.split_off(&(position.index + 1, 0));
        let gone = std::mem::replace(&mut self.waiters, later);
        fail_waiters(gone);
        self.compaction.on_snapshot_installed(SnapshotCompactionPoint {
            index: position.index,
            record: state.chain.index,
        });
        let _ = self.to_apply.send(ApplyThreadMessage::Install(state));
        self.entry_cache.reset(position.index);
    }
}
