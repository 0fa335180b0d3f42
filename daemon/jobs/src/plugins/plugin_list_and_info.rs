//! `plugin_list` and `plugin_info`, and the declarations and lookups that all plug-in management
//! jobs share.

use crate::framework::params::params;
use crate::{Job, JobError, Run};
use futures_util::future::join_all;
use serde_json::{Map, Value, json};
use tiebeam_core::job::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_core::plugins::{self, InstalledPlugin};
use tiebeam_core::{State, feature_level};
use tiebeam_proto::RpcError;

const NAME: Param = Param::mandatory("plugin_name", ParamType::Line, "the plug-in's name");

pub(super) const READ: Declaration =
    Declaration { group: "plugins", since_level: feature_level::PLUGINS, ..Declaration::READ };

params! { struct Args<'a> {
    plugin_name: &'a str = NAME;
}}

pub(super) const READ_ONE: Declaration = Declaration {
    params: Args::PARAMS,
    examples: &[r#"{"plugin_name": "disk"}"#],
    state_check: |state, _, params| installed_plugin(state, params).map(drop),
    ..READ
};

pub(crate) static LIST: Job = Job {
    declaration: Declaration {
        name: "plugin_list",
        summary: "List the installed plug-ins",
        description: "Returns their names. `job_list` has their jobs.",
        ..READ
    },
    run: |run| Box::pin(async move { Ok(json!(plugins::plugin_names(&run.state().config))) }),
};

pub(crate) static INFO: Job = Job {
    declaration: Declaration {
        name: "plugin_info",
        summary: "Show a plug-in's declaration, and which nodes can run it",
        description: "`nodes` has for each node `can_run`, with the system `user` or the reason \
            `why` not.",
        ..READ_ONE
    },
    run: |run| Box::pin(plugin_info(run)),
};

pub(super) fn name_param(params: &Params) -> &str {
    Args::read(params).plugin_name
}

pub(super) fn installed_plugin(
    state: &State,
    params: &Params,
) -> Result<InstalledPlugin, RpcError> {
    let name = name_param(params);
    plugins::plugin_entry(&state.config, name).ok_or_else(|| {
        let known = plugins::plugin_names(&state.config);
        RpcError::no_such(NAME.name, "plug-in", name, known.iter().map(String::as_str))
    })
}

/// Lists the schedules whose job name satisfies the predicate `is_meant`, each formatted as
/// `SCHEDULE (JOB)`.
pub(super) fn schedules_using_jobs(run: &Run, is_meant: impl Fn(&str) -> bool) -> Vec<String> {
    let section = tiebeam_core::config::path::path(&[tiebeam_core::schedules::SECTION]);
    let schedules = run.get_config(&section).unwrap_or_default();
    let describe = |(name, schedule): (&String, &Value)| {
        let job = schedule["job"].as_str().filter(|job| is_meant(job))?;
        Some(format!("{name} ({job})"))
    };
    schedules.as_object().into_iter().flatten().filter_map(describe).collect()
}

/// Returns for each node the OS user that would run the plug-in, or the reason why the node cannot
/// run it.
pub(super) async fn plugin_os_user_by_node(
    run: &Run,
    plugin: &str,
) -> Vec<(u32, Result<String, String>)> {
    let nodes = Vec::from_iter(run.state().members.keys().copied());
    let ask =
        |node: &u32| run.environment().files().query_plugin_system_user(*node, plugin.to_owned());
    let answers = join_all(nodes.iter().map(ask)).await;
    nodes.into_iter().zip(answers).collect()
}

async fn plugin_info(run: Run) -> Result<Value, JobError> {
    let name = name_param(run.params());
    let mut info = json!(installed_plugin(&run.state(), run.params())?);
    let describe = |(node, user): (u32, Result<String, String>)| match user {
        Ok(user) => (node.to_string(), json!({"can_run": true, "user": user})),
        Err(why) => (node.to_string(), json!({"can_run": false, "why": why})),
    };
    info["name"] = json!(name);
    info["nodes"] =
        Map::from_iter(plugin_os_user_by_node(&run, name).await.into_iter().map(describe)).into();
    Ok(info)
}
