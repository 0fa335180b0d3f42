//! `service_restart`: restarts a service on nodes.

use crate::Job;
use crate::nodes::systemctl;
use tiebeam_core::declaration::Declaration;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "service_restart",
        group: "nodes",
        summary: "Restart a service on nodes",
        description: "Stops it if it runs, starts it, waits for both, and `settle_s` longer: a \
                      service that has failed by then is a failure. Returns, for each node, the \
                      state of the service after: `{node: {unit, load, active, sub, pid, \
                      exit_status, enabled, since, restarts}}`. If one node fails, the job fails \
                      and its text names the node. All nodes restart it at once, unless `batch` \
                      says how many; with `batch: 1` and `stop_after_failures: 1` the first node \
                      that fails is the last one.",
        params: systemctl::START_PARAMS,
        examples: &[
            r#"{"service": "chronyd", "nodes": [11, 12]}"#,
            r#"{"service": "chronyd", "batch": 1, "stop_after_failures": 1}"#,
        ],
        locks: systemctl::write_lock,
        precheck: systemctl::check,
        ..Declaration::ACT
    },
    run: |run| Box::pin(systemctl::control_service(run, "restart")),
};
