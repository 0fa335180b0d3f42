//! `template_set` and `template_remove`: create, replace and delete the templates from which nodes
//! render files.

use super::{NAME, find_template_from_params, name_param};
use crate::framework::params::{Strings, params};
use crate::shared::node_selector::{self, NODES_HELP};
use crate::shared::plugin_job_definitions;
use crate::shared::template_changes::node_work::dialect;
use crate::shared::template_changes::{
    check_files_are_free, dropped_files, warn_that_files_stay, with_config,
};
use crate::{Job, JobError, Run};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_core::templates::{NodeConfigFileTemplate, SECTION, Template};
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::rollout::COMMAND_TIMEOUT_S_MAX;
use tiebeam_proto::{Kind, RpcError};

const FILES_MAX: usize = 16;
const TEXT_BYTES_MAX: usize = 60 << 10;
const READABLE_SECTIONS: [&str; 3] = ["app", "nodes", "devices"];

const MODIFY: Declaration =
    Declaration { kind: Kind::Modify, locks: |_, _| vec![PathLock::write(SECTION)], ..super::READ };

params! { struct SetArgs<'a> {
    name: &'a str = NAME;
    /// `{PATH: {text, owner, group, mode}}`; only `text` is required
    files: Option<&'a Params> = mandatory(Dict).with_string_only_pointers(&[""]);
    /// paths below app, nodes or devices
    reads: Strings<'a> = optional(Lines);
    nodes: Option<&'a Value> = optional(Nodes).with_help(NODES_HELP);
    /// a command that tests the files; `{staged}` is the one new file before its rename
    check: Strings<'a> = optional(Texts);
    /// a command that makes the service read them
    reload: Strings<'a> = optional(Texts);
    /// a command that tests the service
    verify: Strings<'a> = optional(Texts);
    /// the system user for the commands (default: the first of `exec.users`)
    user: Option<&'a str> = optional(Name);
    /// how many nodes change at once (default: 1)
    batch: Option<u64> = optional(Int).with_range(1, 1000);
    /// roll out after each change of the values (default: true)
    auto: bool = optional(Bool), default true;
    /// false: an undefined value in a filter, list or map only warns (default: true)
    strict: bool = optional(Bool), default true;
    /// the seconds that each command may take (default: 60)
    timeout_s: Option<u64> = optional(Int).with_range(1, COMMAND_TIMEOUT_S_MAX.cast_signed());
}}

pub(crate) static SET: Job = Job {
    declaration: Declaration {
        name: "template_set",
        summary: "Create or replace a template, from which nodes render files",
        description: "`tiebeam template set FILE` runs this job. A text is Jinja, and sees `node` \
            and what `reads` names. Paths and commands may have `{node}`, the node's name. The \
            commands run under the node settings `exec`, and the files must lie \
            below `files.allow`. Returns the diff. The plan of a dry run has `rollout`, with each \
            node's diff or error.",
        params: SetArgs::PARAMS,
        examples: &[
            r#"{"name": "motd", "files": {"/etc/motd": {"text": "This is {{ node.name }}."}}}"#,
        ],
        precheck: |params| parse_template(params).map(drop),
        state_check: |state, _, params| check_template(state, params).map(drop),
        ..MODIFY
    },
    run: |run| Box::pin(async move { template_set(&run) }),
};

params! { struct RemoveArgs<'a> {
    name: &'a str = NAME;
}}

pub(crate) static REMOVE: Job = Job {
    declaration: Declaration {
        name: "template_remove",
        summary: "Remove a template",
        description: "Its files stay on the nodes. For a reverted template, this gives up the \
            files that a node could not revert.",
        params: RemoveArgs::PARAMS,
        examples: &[r#"{"name": "motd"}"#],
        state_check: |state, _, params| find_template_from_params(state, params).map(drop),
        ..MODIFY
    },
    run: |run| {
        let template = name_param(run.params()).to_owned();
        let at = path(&[SECTION, &template]);
        if run.state().retractions.contains_key(&template) {
            run.add_state_write(PlannedStateWrite::DropRetractions { template });
        }
        let removed = if run.has_config_path(&at) { run.remove_config(&at) } else { Ok(()) };
        Box::pin(async { removed.map(|()| Value::Null) })
    },
};

fn parse_template_file(path: &str, given: &Value) -> Result<NodeConfigFileTemplate, String> {
    let is_plain =
        |name: &str| !["", ".", ".."].contains(&name) && !name.contains(char::is_control);
    if !path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_plain)) {
        return Err("give an absolute path without `.`, `..` and a final `/`".to_owned());
    }
    let file = NodeConfigFileTemplate::deserialize(given)
        .map_err(|_| "give `text`, and perhaps `owner`, `group` and `mode`, each as a string")?;
    if file.mode.is_some() && file.mode_bits().is_none() {
        return Err("`mode` is octal, from \"0000\" to \"0777\"".to_owned());
    }
    if file.text.len() > TEXT_BYTES_MAX {
        return Err("a text may have 60 KiB; put a larger file into a bucket".to_owned());
    }
    Ok(file)
}

fn parse_files_param(
    params: &Params,
) -> Result<BTreeMap<String, NodeConfigFileTemplate>, RpcError> {
    let given = SetArgs::read(params).files;
    let given = given.filter(|files| (1..=FILES_MAX).contains(&files.len()));
    let parse = |(path, file): (&String, &Value)| match parse_template_file(path, file) {
        Ok(file) => Ok((path.clone(), file)),
        Err(why) => Err(RpcError::invalid("files", format!("{}: {why}", path.escape_debug()))),
    };
    given
        .ok_or_else(|| RpcError::invalid("files", "give 1 to 16 files"))?
        .iter()
        .map(parse)
        .collect()
}

pub(crate) fn parse_template(params: &Params) -> Result<Template, RpcError> {
    let args = SetArgs::read(params);
    let parse_read = |text: String| {
        let path =
            ConfigPath::parse(&text).ok().filter(|it| READABLE_SECTIONS.contains(&it.section()));
        let path = path
            .ok_or_else(|| RpcError::invalid("reads", "give paths below app, nodes or devices"))?;
        Ok::<_, RpcError>(path.as_str().to_owned())
    };
    let template = Template {
        nodes: args
            .nodes
            .and_then(|it| Vec::<String>::deserialize(it).ok())
            .unwrap_or_else(|| vec!["all".to_owned()]),
        reads: args.reads.to_vec().into_iter().map(parse_read).collect::<Result<_, _>>()?,
        files: parse_files_param(params)?,
        check: args.check.to_vec(),
        reload: args.reload.to_vec(),
        verify: args.verify.to_vec(),
        user: args.user.map(str::to_owned),
        batch: args.batch.map_or(1, |batch| batch as usize),
        auto: args.auto,
        strict: args.strict,
        edition: None,
        timeout_s: args.timeout_s,
    };
    if template.files.len() > 1 && template.check.iter().any(|word| word.contains("{staged}")) {
        return Err(RpcError::invalid("check", "`{staged}` needs a template with one file"));
    }
    Ok(template)
}

/// Refuses a placeholder in a field in which it is not filled in.
fn check_placeholders(template: &Template) -> Result<(), RpcError> {
    if let Some(path) = template.reads.iter().find(|path| path.contains("{node}")) {
        return Err(RpcError::invalid("reads", "`{node}` is not replaced here")
            .hint(format!("read the parent of {path}, and select `[node.name]` in the text")));
    }
    for (key, command) in [("reload", &template.reload), ("verify", &template.verify)] {
        if command.iter().any(|word| word.contains("{staged}")) {
            let error = RpcError::invalid(key, "`{staged}` has a value only in `check`");
            return Err(error.hint("give the file's own path"));
        }
    }
    Ok(())
}

/// Checks the template's syntax, and that no other template writes the same file path on any of its
/// nodes. These checks are expensive, so they run only after the caller has been authorized.
/// Returns the template to store, and warnings.
fn check_template(state: &State, params: &Params) -> Result<(Template, Vec<String>), RpcError> {
    let mut template = parse_template(params)?;
    template.edition = Some(2);
    let mut warnings = Vec::new();
    for (path, file) in &template.files {
        let found = tiebeam_jinja::check(&file.text, dialect(state, &template));
        let found = found.map_err(|why| RpcError::invalid("files", format!("{path}: {why}")))?;
        warnings.extend(found.iter().map(|warning| format!("{path}: {warning}")));
    }
    // A definition must still apply with a template that it has stored already.
    let stored = tiebeam_core::templates::find_template(&state.config, name_param(params));
    if stored.is_none_or(|it| check_placeholders(&it).is_ok()) {
        check_placeholders(&template)?;
    }
    node_selector::job_targets_from_nodes(state, params, SetArgs::nodes)?;
    check_files_are_free(state, name_param(params), &template)
        .map_err(|why| RpcError::invalid("files", why))?;
    Ok((template, warnings))
}

fn template_set(run: &Run) -> Result<Value, JobError> {
    let state = run.state();
    let name = name_param(run.params());
    run.depend_on(&path(&[SECTION]));
    let (template, warnings) = check_template(&state, run.params())?;
    warnings.into_iter().for_each(|warning| run.warn(warning));
    for plugin in tiebeam_core::plugins::plugin_names(&state.config) {
        let jobs = plugin_job_definitions::jobs_of_plugin(&state.config, &plugin).iter();
        let specs = jobs.filter_map(|job| job.declaration.plugin).map(|job| (&job.name, &job.spec));
        plugin_job_definitions::warn_if_plugin_feeds_template(
            run,
            &plugin,
            specs,
            (name, &template),
        );
    }
    run.set_config(&path(&[SECTION, name]), json!(template))?;
    let dropped = dropped_files(&state, &with_config(&state, run.config()), name);
    warn_that_files_stay(run, name, &dropped);
    Ok(json!(run.config_changes()))
}
