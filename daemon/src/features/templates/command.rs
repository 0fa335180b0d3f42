//! Prepares the command for one step of a template rollout, which renders files from the
//! configuration on this node. Checks the files and service commands against the node's settings,
//! and decrypts the values that the template reads.

use crate::engine::Engine;
use crate::engine::config_secrets::decrypt_secrets_in_place;
use crate::features::SetupError;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tiebeam_core::State;
use tiebeam_core::templates::NodeConfigFileTemplate;
use tiebeam_executor::job_function_driver::state_visible_to_job;
use tiebeam_jobs::framework::environment::{NodeWork, RolloutRequest};
use tiebeam_proto::rollout::TemplateRolloutStep;
use tiebeam_render::{FileSpec, Hook, QuorumCheck, RenderInput, install_record};
use tiebeamd_host::{ProgramOrigin, StartRequest};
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
) -> Result<FileSpec, String> {
    check_target_file_allowed(engine, &path)?;
    let accounts = [&file.owner, &file.group].map(Option::as_deref);
    FileSpec::new(path, file.text.clone(), accounts, file.mode_bits())
        .map_err(|why| format!("this node has {why}"))
}

fn build_service_command(
    engine: &Engine,
    argv: &[String],
    user: Option<&String>,
    node_name: &str,
) -> Result<Option<Hook>, String> {
    if argv.is_empty() {
        return Ok(None);
    }
    let argv = Vec::from_iter(argv.iter().map(|word| word.replace("{node}", node_name)));
    let policy = engine.host.policy();
    let allowed = policy.authorize_program_as(&argv, user.cloned());
    let (program, account) = allowed.map_err(|error| error.format_with_sources())?;
    let search =
        Vec::from_iter(policy.search.iter().filter_map(|folder| folder.to_str())).join(":");
    Ok(Some(Hook { program, argv, account, search }))
}

/// The files to take back. A change is often reverted because this node refused it, so a path that
/// the node does not allow and has not written is no error.
fn retracted_files(
    engine: &Engine,
    work: &NodeWork,
    node_name: &str,
    owned: &[PathBuf],
) -> Result<BTreeMap<PathBuf, u64>, String> {
    let mut files = BTreeMap::new();
    for retraction in &work.retractions {
        for path in &retraction.paths {
            let path = PathBuf::from(path.replace("{node}", node_name));
            match check_target_file_allowed(engine, &path) {
                Ok(()) => drop(files.entry(path).or_insert(retraction.since)),
                Err(why) if owned.contains(&path) && path.exists() => return Err(why),
                Err(_) => {}
            }
        }
    }
    Ok(files)
}

fn build_quorum_reachability_check(engine: &Engine, state: &State) -> QuorumCheck {
    let own = engine.identity.node_id;
    let others = Vec::from_iter(state.voters().map(|(node, _)| node).filter(|node| *node != own));
    let address = |node: &u32| {
        Some(state.config.get(&State::node_path(*node))?.string_field("address")?.to_owned())
    };
    let is_voter = others.len() < state.voters().count();
    let needed = if is_voter { state.voters().count() / 2 } else { 1 };
    QuorumCheck { addresses: others.iter().filter_map(address).collect(), needed }
}

fn absolute(path: PathBuf) -> Result<PathBuf, SetupError> {
    std::path::absolute(path).map_err(|error| SetupError::Failed(error.to_string()))
}

/// Builds the input for a preview of `work`, and adds its secrets to `secrets`.
pub(crate) fn preview_input(
    engine: &Engine,
    work: NodeWork,
    secrets: &mut Vec<Zeroizing<String>>,
) -> Result<RenderInput, SetupError> {
    use SetupError::{Failed, Refused};
    let name = work.masked_values["node"]["name"].as_str().unwrap_or_default().to_owned();
    let record_folder = absolute(engine.data.join(install_record::FOLDER).join(&work.name))?;
    let owned = install_record::owned_paths(&record_folder);
    let retracted = retracted_files(engine, &work, &name, &owned).map_err(Refused)?;
    let NodeWork { template, sealed_values: mut values, .. } = work;
    decrypt_secrets_in_place(engine, &mut values, secrets)
        .ok_or_else(|| Failed("this node cannot open the template's secrets".to_owned()))?;
    let file = |(path, file): (&String, _)| {
        build_managed_file_spec(engine, path.replace("{node}", &name).into(), file)
    };
    let service = |argv: &[String]| {
        build_service_command(engine, argv, template.user.as_ref(), &name).map_err(Refused)
    };
    let has_no_files = template.files.is_empty() && owned.is_empty();
    Ok(RenderInput {
        job: String::new(),
        step: TemplateRolloutStep::Diff,
        force: work.ignores_files,
        files: template.files.iter().map(file).collect::<Result<_, _>>().map_err(Refused)?,
        values,
        masked_values: work.masked_values,
        check: service(&template.check)?,
        reload: if has_no_files { None } else { service(&template.reload)? },
        verify: service(&template.verify)?,
        peers: build_quorum_reachability_check(engine, &engine.applied.state()),
        record_folder,
        replaced_folder: absolute(engine.data.join(REPLACED_FOLDER))?,
        result_path: None,
        dialect: work.dialect,
        revision: work.revision,
        retracted,
        unreported_job: work.unreported_job,
        siblings: work.siblings,
        is_standalone: false,
        server: Default::default(),
        timeout_s: template.timeout_s,
    })
}

pub(crate) fn prepare(
    engine: &Engine,
    command: &RolloutRequest,
    start: &mut StartRequest,
) -> Result<(), SetupError> {
    use SetupError::Failed;
    let state = engine.applied.state();
    let job = state.live_job(&start.job).ok_or_else(|| Failed("the job has ended".to_owned()))?;
    let node = engine.identity.node_id;
    let work = NodeWork::new(&state_visible_to_job(&state, job), &command.name, node);
    let result_path = engine.host.program_result_path(&start.job, &start.key);
    let result_path = result_path.map_err(|error| Failed(error.format_with_sources()))?;
    let request = RenderInput {
        job: start.job.clone(),
        step: command.step,
        force: command.force,
        result_path: Some(absolute(result_path)?),
        ..preview_input(engine, work, &mut start.spec.secrets)?
    };
    let spec = &mut start.spec;
    let program = engine.host.daemon_binary_path().to_string_lossy();
    spec.argv = [&program, tiebeam_render::SUBCOMMAND].map(String::from).into();
    spec.stdin = Zeroizing::new(serde_json::to_vec(&request).unwrap_or_default());
    spec.stdin_is_secret = false;
    // Leave child processes running when the command ends, because the template's `reload` command
    // may start a service.
    spec.leave_running = true;
    #[cfg(feature = "crash-points")]
    for name in tiebeamd_store::crash_point::VARIABLES {
        spec.env.extend(std::env::var(name).map(|value| (name.to_owned(), value)));
    }
    start.origin = ProgramOrigin::BuiltIn;
    Ok(())
}
