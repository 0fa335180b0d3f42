//! The jobs that manage plug-ins.

pub(crate) mod plugin_add;
pub(crate) mod plugin_list_and_info;
pub(crate) mod plugin_remove;

use crate::Run;
use crate::framework::error::list_some;
use tiebeam_core::plugins::plugin_archive;

/// Names the jobs that have not begun, and whose version of the plug-in this run takes away.
fn warn_of_doomed_jobs(run: &Run, plugin: &str) {
    let state = run.state();
    let installed = plugin_archive(&run.config(), plugin).map(|archive| archive.sha256);
    let queued = state.waiting.iter().chain(&state.deferred).map(|job| &state.jobs[job]);
    let doomed = queued.filter(|job| {
        let version = job.controls.as_ref().and_then(|controls| controls.plugin.as_ref());
        version.is_some_and(|it| it.name == plugin && Some(it.sha256) != installed)
    });
    let jobs = Vec::from_iter(doomed.map(|it| format!("{} ({})", it.record.job, it.record.name)));
    if !jobs.is_empty() {
        run.warn(format!(
            "these waiting jobs need the plug-in's former version, and will end in conflict \
             without running: {}",
            list_some(&jobs, 20)
        ));
    }
}
