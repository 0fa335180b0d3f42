//! Makes the templates of one service take turns on a server. On nodes, the jobs' locks do that.
//!
//! The locks are empty folders in `<state>/locks`. If one cannot be made, the run goes on without
//! it, so that a full disk fails no run that has nothing to write.

use crate::RenderInput;
use crate::install_record::{LockedRecords, digest, open_folder};
use crate::server::Mode;
use std::fs::{File, TryLockError};
use std::io;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(crate) struct ServiceLock {
    /// Shared by all templates with the same `reload`.
    turn: Option<File>,
    /// Locked while the service may be starting: one for the service, one for the template.
    reloading: Vec<File>,
}

impl ServiceLock {
    /// Waits for the service's turn and the template's record. Returns `None` for a run with
    /// `--no-reload` while the holder reloads, because that reload may be waiting for this run.
    pub fn acquire(request: &RenderInput) -> io::Result<Option<(ServiceLock, LockedRecords)>> {
        let own =
            if request.is_standalone { ServiceLock::open(request) } else { ServiceLock::default() };
        if request.server.mode != Mode::BeforeStart {
            own.turn.iter().try_for_each(File::lock)?;
            return Ok(Some((own, LockedRecords::lock(&request.record_folder)?)));
        }
        let folder = open_folder(&request.record_folder)?;
        for lock in own.turn.iter().chain([&folder]) {
            while let Err(TryLockError::WouldBlock) = lock.try_lock() {
                if own.is_reloading() {
                    return Ok(None);
                }
                std::thread::sleep(POLL);
            }
        }
        drop(folder);
        Ok(Some((own, LockedRecords::lock(&request.record_folder)?)))
    }

    fn open(request: &RenderInput) -> ServiceLock {
        let locks = request.replaced_folder.with_file_name("locks");
        let service = request.reload.as_ref().map(|reload| digest(&reload.argv));
        let template = request.record_folder.file_name().map(|it| it.display().to_string());
        let open = |name: String| open_folder(&locks.join(name)).ok();
        let markers = service.iter().chain(&template).map(|name| format!("{name}.reloading"));
        ServiceLock { reloading: markers.filter_map(open).collect(), turn: service.and_then(open) }
    }

    fn is_reloading(&self) -> bool {
        self.reloading.iter().any(|marker| {
            let is_locked = matches!(marker.try_lock_shared(), Err(TryLockError::WouldBlock));
            let _ = marker.unlock();
            is_locked
        })
    }

    pub fn while_reloading<T>(&self, command: impl FnOnce() -> T) -> T {
        self.reloading.iter().for_each(|marker| drop(marker.lock()));
        let ended = command();
        self.reloading.iter().for_each(|marker| drop(marker.unlock()));
        ended
    }
}
