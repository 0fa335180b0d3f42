//! Notices that a package has replaced the program of the running server.
//!
//! Such a server goes on, but each new session loads libraries from the new version.

use super::PostgresAgent;
use super::file_guard::{Stamp, stamp};

#[derive(Default)]
pub(super) struct ProgramGuard {
    pub running_version: Option<String>,
    pub is_replaced: bool,
    /// The installed program at the last comparison.
    compared: Option<Stamp>,
}

impl PostgresAgent {
    pub(super) fn guard_program(&mut self) {
        if self.program.running_version.is_none() {
            let shown = self.execute_sql("SELECT current_setting('server_version')").ok();
            self.program.running_version =
                shown.and_then(|it| Some(it.split_whitespace().next()?.to_owned()));
        }
        let Some(running) = &self.program.running_version else { return };
        let installed = stamp(&self.programs.directory().join("postgres"));
        if self.program.compared != Some(installed) {
            let version = self.programs.installed_version();
            // The program may fail while a package is being installed, so it is asked again.
            self.program.compared = version.is_some().then_some(installed);
            // A link to another directory changes the version, and deletes nothing.
            self.program.is_replaced =
                self.server.is_program_deleted() || version.is_some_and(|it| it != *running);
        }
    }
}
