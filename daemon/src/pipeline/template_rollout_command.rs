//! Prepares the command for one step of a template rollout, which renders files from the
//! configuration on this node. Checks the files and service commands against the node's settings,
//! and collects the values that the template reads.

use super::plugin_command::NodeCommandSetupError;
use crate::engine::Engine;
use crate::engine::config_secrets::decrypt_secrets_in_place;
use nix::unistd::{Gid, Group, Uid, User};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use tiebeam_core::templates::{ConfigFileTemplateSet, NodeConfigFileTemplate, find_template};
use tiebeam_core::{ConfigTree, State};
use tiebeam_jobs::environment_traits::TemplateRolloutStepRequest;
use tiebeamd_host::managed_files::{
    self, ManagedFileSpec, PostInstallVoterReachabilityCheck, TemplateHookCommand,
    TemplateRolloutSubprocessInput, install_record,
};
use tiebeamd_host::{CommandProgramOrigin, CommandStartRequest};
use zeroize::Zeroizing;

/// The folder, inside the data directory, for the old versions of files that were overwritten when
/// a file template was rolled out with the option `force`.
const REPLACED_FOLDER: &str = "replaced-files";

fn check_target_file_allowed(engine: &Engine, path: &Path) -> Result<(), String> {
    let folder = path.parent().unwrap_or(path);
    let shown = path.display();
    if !engine.settings.load().files.allow.iter().any(|allowed| folder.starts_with(allowed)) {
        return Err(format!(
            "this node does not allow the file {shown} (node setting files.allow)"
        ));
    }
    let real = folder.canonicalize().map_err(|error| format!("the folder of {shown}: {error}"))?;
    if real != folder {
        return Err(format!("{shown} is behind a link; name the folder {}", real.display()));
    }
    match engine.data.canonicalize() {
        Ok(data) if !real.starts_with(&data) => Ok(()),
        _ => Err(format!("{shown} is in the node's data directory")),
    }
}

fn build_managed_file_spec(
    engine: &Engine,
    path: PathBuf,
    file: &NodeConfigFileTemplate,
) -> Result<ManagedFileSpec, String> {
    check_target_file_allowed(engine, &path)?;
    let find_user = |name: &str| {
        User::from_name(name).ok().flatten().ok_or(format!("this node has no user {name:?}"))
    };
    let find_group = |name: &str| {
        Group::from_name(name).ok().flatten().ok_or(format!("this node has no group {name:?}"))
    };
    let owner = file.owner.as_deref().map(find_user).transpose()?;
    let group = file.group.as_deref().map(find_group).transpose()?;
    let gid = group.map(|group| group.gid).or(owner.as_ref().map(|owner| owner.gid));
    Ok(ManagedFileSpec {
        path,
        text: file.text.clone(),
        uid: owner.map_or_else(Uid::effective, |owner| owner.uid).as_raw(),
        gid: gid.unwrap_or_else(Gid::effective).as_raw(),
        mode: file.mode_bits(),
    })
}

fn build_service_command(
    engine: &Engine,
    argv: &[String],
    user: Option<&String>,
    node_name: &str,
) -> Result<Option<TemplateHookCommand>, String> {
    if argv.is_empty() {
        return Ok(None);
    }
    let argv = Vec::from_iter(argv.iter().map(|word| word.replace("{node}", node_name)));
    let policy = engine.host.policy();
    let allowed = policy.authorize_program_as(&argv, user.cloned());
    let (program, account) = allowed.map_err(|error| error.format_with_sources())?;
    let search =
        Vec::from_iter(policy.search.iter().filter_map(|folder| folder.to_str())).join(":");
    Ok(Some(TemplateHookCommand { program, argv, account, search }))
}

/// Collects the template's variables: the config values that it reads, and this node's details as
/// `node`. With `keeps_sealed`, the secrets below the config section `app` are included in
/// encrypted form. Every other secret is replaced by its hash.
fn collect_template_values(
    config: &ConfigTree,
    template: &ConfigFileTemplateSet,
    node: u32,
    keeps_sealed: bool,
) -> Value {
    let entry = config.redacted_value(&State::node_path(node)).unwrap_or_default();
    let labels = entry.get("labels").cloned().unwrap_or_else(|| json!({}));
    let own =
        json!({"id": node, "name": entry["name"], "address": entry["address"], "labels": labels});
    let mut values = json!({"node": own});
    for at in template.input_config_paths() {
        let Some(found) = config.get(&at) else { continue };
        let place = at.segments().fold(&mut values, |parent, name| &mut parent[&*name]);
        *place = match keeps_sealed && at.section() == "app" {
            true => found.to_sealed_value(),
            false => found.to_redacted_value(),
        };
    }
    values
}

fn build_quorum_reachability_check(
    engine: &Engine,
    state: &State,
) -> PostInstallVoterReachabilityCheck {
    let own = engine.identity.node_id;
    let others = Vec::from_iter(state.voters().map(|(node, _)| node).filter(|node| *node != own));
    let address = |node: &u32| {
        Some(state.config.get(&State::node_path(*node))?.string_field("address")?.to_owned())
    };
    let is_voter = others.len() < state.voters().count();
    let needed = if is_voter { state.voters().count() / 2 } else { 1 };
    PostInstallVoterReachabilityCheck {
        addresses: others.iter().filter_map(address).collect(),
        needed,
    }
}

pub(super) fn prepare(
    engine: &Engine,
    command: &TemplateRolloutStepRequest,
    start: &mut CommandStartRequest,
) -> Result<(), NodeCommandSetupError> {
    use NodeCommandSetupError::{Failed, Refused};
    let state = engine.applied.state();
    let config = state.live_job(&start.job).map(|job| state.base_config_of(job));
    let found = config.and_then(|config| Some((config, find_template(config, &command.name)?)));
    let (config, template) = found.ok_or_else(|| Failed("the job has ended".to_owned()))?;
    let node = engine.identity.node_id;
    let masked_values = collect_template_values(config, &template, node, false);
    let mut values = collect_template_values(config, &template, node, true);
    decrypt_secrets_in_place(engine, &mut values, &mut start.spec.secrets)
        .ok_or_else(|| Failed("this node cannot open the template's secrets".to_owned()))?;
    let name = masked_values["node"]["name"].as_str().unwrap_or_default().to_owned();
    let file = |(path, file): (&String, _)| {
        build_managed_file_spec(engine, path.replace("{node}", &name).into(), file)
    };
    let service = |argv: &[String]| {
        build_service_command(engine, argv, template.user.as_ref(), &name).map_err(Refused)
    };
    let absolute =
        |path: PathBuf| std::path::absolute(path).map_err(|error| Failed(error.to_string()));
    let result_path = engine.host.program_result_path(&start.job, &start.key);
    let request = TemplateRolloutSubprocessInput {
        job: start.job.clone(),
        step: command.step,
        force: command.force,
        files: template.files.iter().map(file).collect::<Result<_, _>>().map_err(Refused)?,
        values,
        masked_values,
        check: service(&template.check)?,
        reload: service(&template.reload)?,
        verify: service(&template.verify)?,
        peers: build_quorum_reachability_check(engine, &state),
        record_folder: absolute(engine.data.join(install_record::FOLDER).join(&command.name))?,
        replaced_folder: absolute(engine.data.join(REPLACED_FOLDER))?,
        result_path: absolute(result_path.map_err(|error| Failed(error.format_with_sources()))?)?,
    };
    let spec = &mut start.spec;
    let program = engine.host.daemon_binary_path().to_string_lossy();
    spec.argv = [&program, managed_files::SUBCOMMAND].map(String::from).into();
    spec.stdin = Zeroizing::new(serde_json::to_vec(&request).unwrap_or_default());
    spec.stdin_is_secret = false;
    // Leave child processes running when the command ends, because the template's `reload` command
    // may start a service.
    spec.leave_running = true;
    #[cfg(feature = "crash-points")]
    for name in tiebeamd_store::crash_point::VARIABLES {
        spec.env.extend(std::env::var(name).map(|value| (name.to_owned(), value)));
    }
    start.origin = CommandProgramOrigin::BuiltIn;
    Ok(())
}
