//! Probes, firmware images, and the return of machines to service.

pub mod image_requests;
pub(crate) mod metrics;
pub mod probe_dispatch;
pub mod request_deadline;
pub(crate) mod return_to_service;
pub(crate) mod snapshot_expiry;

use super::{AddProblem, DueJobs, Feature};
use crate::engine::Engine;
use crate::engine::gauges::Gauges;
use tiebeam_core::State;
use tiebeam_history::timeline::Problem;
use tiebeam_jobs::framework::environment::TaskKind;

pub struct Devices;

impl Feature for Devices {
    fn problems(&self, engine: &Engine, _: &State, add: AddProblem<'_>) {
        let held = engine.background_task_errors.errors_of_kind(TaskKind::DeviceReturn);
        if let Some((first, why)) = held.first_key_value() {
            let names = tiebeam_devices::hostlist::compress_names(held.keys().map(String::as_str));
            add(Problem::new(
                "held",
                format!("not back in service after an update: {names:.500}. {first}: {why}"),
            ));
        }
    }

    fn metrics(&self, engine: &Engine, state: &State, gauges: &mut Gauges) {
        gauges.count(
            "devices_held",
            "Devices that a user or a job holds",
            metrics::held_device_count(state),
        );
        // Only the master probes the devices.
        if !engine.is_master() {
            return;
        }
        if let Some(probed) = engine.device_states.load().as_deref() {
            metrics::add_device_gauges(state, probed, gauges);
        }
        metrics::add_firmware_gauges(state, engine.applied.cluster_time_us(), gauges);
    }

    fn due_jobs(&self) -> Option<DueJobs> {
        let mut known_revisions = [None; 2];
        let mut holds = Vec::new();
        let mut snapshots = Vec::new();
        Some(Box::new(move |_, state, now| {
            let revisions = ["devices", "firmware"]
                .map(|name| state.config.get_by_segments(&[name]).map(|node| node.revision()));
            if known_revisions != revisions {
                known_revisions = revisions;
                holds = Vec::from_iter(return_to_service::devices_reserved_by_jobs(state));
                snapshots = Vec::from_iter(snapshot_expiry::snapshots_with_expiry(state));
            }
            let ended = holds.iter().filter(|hold| hold.has_reserving_job_ended(state));
            let expired = snapshots.iter().filter(|it| now.is_some_and(|now| it.has_expired(now)));
            let returns = ended.map(|hold| hold.to_device_return_job());
            returns.chain(expired.map(|snapshot| snapshot.to_delete_job())).collect()
        }))
    }
}
