//! Probes all devices at the interval of the setting `devices.probe_every_s`, for the metrics.
//!
//! Each round runs the job function of `device_status` without creating a history record. The
//! results stay in the cache of the probe process, from which the web console's overview is served.

use crate::engine::Engine;
use crate::engine::probed_device_states::{
    ProbedDeviceState, ProbedDeviceStates, is_in_maintenance,
};
use crate::pipeline::environment::JobExecutionIdentity;
use crate::pipeline::job_function_runner::run_job_function;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeam_core::config::general_settings::integer_setting;
use tiebeam_core::job::declaration::Params;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Periodically probes all devices while this node is the master. Runs until the node stops.
pub async fn run_device_probe(engine: Arc<Engine>) {
    let mut last_start: Option<Instant> = None;
    while engine.wait_for_next_poll(POLL_INTERVAL).await {
        let every_s = integer_setting(&engine.applied.state().config, "devices", "probe_every_s");
        if every_s == 0 || !engine.runs_controllers() {
            engine.device_states.store(None);
            last_start = None;
            continue;
        }
        if last_start.is_some_and(|start| start.elapsed().as_secs() < every_s) {
            continue;
        }
        last_start = Some(Instant::now());
        let states = engine.stop.run_until_cancelled(probe_all_devices(&engine)).await;
        engine.device_states.store(states.flatten().map(Arc::new));
    }
}

async fn probe_all_devices(engine: &Arc<Engine>) -> Option<ProbedDeviceStates> {
    let job = tiebeam_jobs::find_job("device_status")?;
    let params = Params::from_iter([
        ("checks".to_owned(), json!(["state"])),
        ("max_age_s".to_owned(), json!(0)),
    ]);
    let context = JobExecutionIdentity::default();
    let before = engine.applied.state();
    let plan = run_job_function(engine, job, "root", &params, before.clone(), context, false).await;
    let after = engine.applied.state();
    if let Some(error) = &plan.error {
        tracing::warn!(error, "the periodic probe of the devices has failed");
    }
    let state_of = |row: &Value| {
        let device = row["device"].as_str()?;
        let probed = ProbedDeviceState {
            state: row["state"].as_str()?.to_owned(),
            was_in_maintenance: [&before, &after].iter().any(|at| is_in_maintenance(at, device)),
        };
        Some((device.to_owned(), probed))
    };
    Some(plan.output?["rows"].as_array()?.iter().filter_map(state_of).collect())
}
