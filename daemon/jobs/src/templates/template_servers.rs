//! `template_servers` and `template_release`: the servers that run `tiebeam render --watch`.

use crate::framework::params::params;
use crate::framework::servers::Server;
use crate::shared::config_path_permits::{SERVERS, any_permits, covering_permits, permitted_paths};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::ConfigPath;
use tiebeam_core::config::path::path;
use tiebeam_core::feature_level::SERVER_REPORTS;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::templates::{RELEASE, RETRY, RETRY_BY_PATH};
use tiebeam_proto::Kind;
use tiebeam_proto::time::Time;

params! { struct Args<'a> {
    /// only the servers of this template
    name: Option<&'a str> = optional(Text);
    /// only the servers that read this path, or one above or below it
    path: ConfigPath = optional(Path);
    /// return `{servers, unknown_for_s}`: servers may be missing for that long (default: false)
    coverage: bool = optional(Bool);
}}

params! { struct ReleaseArgs {
    /// only let failing servers try the present values again, and end no hold (default: false)
    retry: bool = optional(Bool);
}}

pub(crate) static LIST: Job = Job {
    declaration: Declaration {
        name: "template_servers",
        summary: "List the servers that run `tiebeam render --watch`, and their states",
        description: "Returns `[{template, host, user, state, error, seen, held_up_by}]`. `state` \
            is current, behind, failing or gone. `held_up_by` is the host whose failure keeps a \
            server from its turn. Each row is its user's own claim. The nodes keep the reports \
            in memory, so servers may be missing for 45 s after a node is lost or has started.",
        params: Args::PARAMS,
        examples: &["{}", r#"{"path": "app/shop"}"#],
        scope: Some(|state, caller, params| covering_permits(SERVERS, state, caller, params)),
        since_level: SERVER_REPORTS,
        ..super::READ
    },
    run: |run| Box::pin(template_servers(run)),
};

pub(crate) static RELEASE_JOB: Job = Job {
    declaration: Declaration {
        name: "template_release",
        kind: Kind::Modify,
        summary: "Let all servers take the cluster's values after a restore, or try them again",
        description: "After a restore or recovery, `tiebeam render` keeps files that differ, \
            because they may be newer than the values. This job ends that hold, also for servers \
            that are off now. Set the newer values first. For nodes, run template_apply. \
            A permit with `config_set` allows `retry`, for the servers that read its paths.",
        params: ReleaseArgs::PARAMS,
        scope: Some(|state, caller, params| {
            let is_team_job = ReleaseArgs::read(params).retry;
            if is_team_job { any_permits("config_set", state, caller) } else { Default::default() }
        }),
        locks: |_, params| {
            let counter = if ReleaseArgs::read(params).retry { RETRY } else { RELEASE };
            vec![PathLock::write(counter.join("/"))]
        },
        since_level: SERVER_REPORTS,
        ..super::READ
    },
    run: |run| Box::pin(async move { template_release(&run) }),
};

async fn template_servers(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let survey = run.cluster().survey_servers().await;
    for node in &survey.silent_nodes {
        let node = run.state().node_name(*node);
        run.warn(format!("node {node} does not answer, so its watchers may be missing"));
    }
    let now = run.clock().now();
    let permitted = permitted_paths(&run, SERVERS);
    let is_wanted = |server: &&Server| {
        args.name.is_none_or(|name| name == server.watcher.report.template)
            && server.reads(&args.path)
            && permitted.as_ref().is_none_or(|own| own.iter().any(|path| server.reads(path)))
    };
    let row = |server: &Server| {
        let Server { watcher, age_ms, state, held_up_by, .. } = server;
        json!({
            "template": watcher.report.template,
            "host": watcher.report.host,
            "user": watcher.user,
            "state": state.name(),
            "error": server.error(),
            "seen": Time(now.0 - 1000 * age_ms.cast_signed()),
            "held_up_by": held_up_by,
        })
    };
    let rows = survey.servers.iter().filter(is_wanted).map(row).collect();
    Ok(match args.coverage {
        true => {
            Value::from_iter([("servers", rows), ("unknown_for_s", survey.unknown_for_s.into())])
        }
        false => rows,
    })
}

fn template_release(run: &Run) -> Result<Value, JobError> {
    let state = run.state();
    let is_retry = ReleaseArgs::read(run.params()).retry;
    let counters = match permitted_paths(run, "config_set") {
        Some(own) => own.iter().map(|at| path(&RETRY_BY_PATH).child(at.as_str())).collect(),
        None => vec![path(if is_retry { &RETRY } else { &RELEASE })],
    };
    for at in counters {
        run.depend_on(&at);
        let old = state.config.redacted_value(&at).and_then(|it| it["count"].as_u64());
        let count = old.unwrap_or(0) + 1;
        run.set_config(&at, json!({"incarnation": state.cluster.incarnation, "count": count}))?;
    }
    Ok(Value::Null)
}
