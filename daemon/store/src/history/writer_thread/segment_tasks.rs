//! The history writer's maintenance of full segments: sealing, pruning and deleting them.

use super::*;

impl HistoryWriter {
    /// Joins a finished background task and starts the next one. Sealing a full segment takes
    /// priority over pruning a sealed one.
    pub(super) fn poll_segment_background_task(&mut self) {
        if let Some(sealing) = self.sealing.take_if(|sealing| sealing.is_finished()) {
            self.finish_segment_task(sealing.join());
        }
        if self.sealing.is_some() {
            return;
        }
        let is_next = |segment: &Arc<Segment>| {
            !self.tried.contains(&(HistorySegmentTaskKind::Seal, segment.first))
        };
        let unsealed = self.segments.segments_to_seal().into_iter().find(is_next);
        let below = self.shared.reads.removable_below();
        let prunable = if unsealed.is_none() { self.next_prunable_segment(below) } else { None };
        let work = if unsealed.is_some() {
            HistorySegmentTaskKind::Seal
        } else {
            HistorySegmentTaskKind::Prune(below)
        };
        let Some(segment) = unsealed.or(prunable) else {
            return;
        };
        let shared = Arc::clone(&self.shared);
        let stop = Arc::clone(&self.stop_sealing);
        let digests_from = shared.reads.digest_chain_start().0;
        let attempt = (work, segment.first);
        let thread = std::thread::Builder::new().name("history-seal".to_owned());
        let started = thread.spawn(move || {
            let result = match work {
                HistorySegmentTaskKind::Seal => {
                    hot_indexer::seal_segment_cancellable(&segment, &stop)
                }
                HistorySegmentTaskKind::Prune(_) => read_job_pruning::prune_segment(
                    &shared.segment_set,
                    &segment,
                    digests_from,
                    &stop,
                ),
            };
            // Ignore the error, because the writer may already have stopped.
            let _ = shared.queue.push_command(HistoryWriterCommand::Wake);
            (work, result)
        });
        self.sealing = started.ok();
        self.tried.extend(self.sealing.is_some().then_some(attempt));
    }

    pub(super) fn finish_segment_task(
        &mut self,
        ended: std::thread::Result<(HistorySegmentTaskKind, Result<(), HistoryError>)>,
    ) {
        let metrics = &self.shared.metrics;
        if matches!(ended, Ok((_, Ok(())))) {
            self.tried.pop();
        }
        match ended {
            Ok((HistorySegmentTaskKind::Seal, Ok(()))) => {
                metrics.sealed.fetch_add(1, Relaxed);
                self.prune_checked = (0, 0);
            }
            Ok((HistorySegmentTaskKind::Prune(_), Ok(()))) => {
                metrics.pruned.fetch_add(1, Relaxed);
            }
            Ok((HistorySegmentTaskKind::Seal, Err(error))) => {
                tracing::error!(reason = %chain(&error), "a segment cannot be sealed");
            }
            Ok((HistorySegmentTaskKind::Prune(_), Err(error))) => {
                tracing::warn!(reason = %chain(&error), "a segment keeps its reads for now");
            }
            Err(_) => tracing::error!("the thread that seals and prunes panicked"),
        }
    }

    /// The oldest sealed segment that ends before index `below`, holds records of read jobs, and
    /// has no failed pruning attempt.
    pub(super) fn next_prunable_segment(&mut self, below: u64) -> Option<Arc<Segment>> {
        let segments = self.shared.segments_above_floor();
        if below <= self.prune_checked.0 && segments.len() == self.prune_checked.1 {
            return None;
        }
        let is_next = |segment: &&Arc<Segment>| {
            let attempt = (HistorySegmentTaskKind::Prune(below), segment.first);
            !self.tried.contains(&attempt) && read_job_pruning::needs_pruning(segment, below)
        };
        let found = segments.iter().find(is_next).cloned();
        if found.is_none() {
            self.prune_checked = (below, segments.len());
        }
        found
    }

    /// Removes the segments that end before record `drop_below`. Does nothing while the sealing
    /// thread is running.
    pub(super) fn drop_segments_if_requested(&mut self) -> Result<(), HistoryError> {
        if self.drop_below > 0 && self.sealing.is_none() {
            let dropped = self.segments.delete_segments_below(self.drop_below)?;
            self.shared.metrics.dropped.fetch_add(dropped, Relaxed);
            self.drop_below = 0;
        }
        Ok(())
    }
}
