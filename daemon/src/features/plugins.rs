//! Prepares a run of a plug-in on this node: its user, its files, its input and its sandbox.
//!
//! A plug-in's declaration is in the configuration, so every node has the same catalogue. The shim
//! enforces the limits and checks the result, which enters the log encrypted.

use super::files::fetch::{self, FILE_ROUTE};
use super::files::with_file_store;
use crate::engine::Engine;
use crate::engine::config_secrets::{collect_strings_to_redact, decrypt_secrets_in_place};
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use crate::features::SetupError;
use crate::local::plugin_folder::UnpackedPluginsDirectory;
use nix::unistd::{Uid, User};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tiebeam_jobs::framework::environment::PluginRunRequest;
use tiebeamd_host::plugin::sandbox::{SandboxSpec, is_landlock_available};
use tiebeamd_host::{ProgramOrigin, SpawnSpec, StartRequest};
use zeroize::Zeroizing;

const DEFAULT_USER: &str = "nobody";

/// Returns the system user that runs a plug-in on this node.
///
/// # Errors
/// This node does not allow the plug-in to run. The message gives the reason, and names the node
/// setting if one is the cause.
pub fn plugin_system_user(engine: &Engine, plugin: &str) -> Result<String, String> {
    let settings = engine.settings.load();
    engine.host.policy().check_enabled().map_err(|error| error.to_string())?;
    let entry = |wanted: &str| settings.exec.plugin_entries().find(|(name, _)| *name == wanted);
    let (_, named) = entry(plugin).or(entry("*")).ok_or_else(|| {
        format!("this node does not allow the plug-in {plugin} (node setting exec.plugins)")
    })?;
    if settings.files.folder.is_none() {
        return Err("this node has no folder for plug-ins (node setting files.folder)".to_owned());
    }
    let own = Uid::effective();
    let user = match named.or(own.is_root().then_some(DEFAULT_USER)) {
        Some(name) => User::from_name(name),
        None => User::from_uid(own),
    };
    let user = user.ok().flatten().ok_or_else(|| {
        format!(
            "this node has no user {} (node setting exec.plugins)",
            named.unwrap_or(DEFAULT_USER)
        )
    })?;
    if !own.is_root() && user.uid != own {
        let name = user.name;
        return Err(format!("only root can run a plug-in as {name} (node setting exec.plugins)"));
    }
    if !own.is_root() && !is_landlock_available() {
        return Err("without Landlock, a daemon that is not root runs no plug-ins".to_owned());
    }
    Ok(user.name)
}

/// Resolves the folders that a plug-in may write to canonical paths. Fails if a folder is inside a
/// `protected` directory or contains one.
fn resolve_writable_folders(
    writes: &[String],
    protected: [&Path; 2],
) -> Result<Vec<PathBuf>, String> {
    let resolve = |folder: &String| {
        let real = Path::new(folder).canonicalize();
        let real = real.map_err(|error| format!("`writes` has {folder}: {error}"))?;
        match protected.iter().find(|own| own.starts_with(&real) || real.starts_with(own)) {
            Some(own) => Err(format!("`writes` has {folder}, which overlaps {}", own.display())),
            None => Ok(real),
        }
    };
    writes.iter().map(resolve).collect()
}

/// Writes the plug-in's JSON input to `spec.stdin`. The input includes the plug-in's config section
/// as of the revision at which the job was scheduled, with its secrets decrypted.
fn build_plugin_stdin(
    engine: &Engine,
    job: &str,
    command: &PluginRunRequest,
    spec: &mut SpawnSpec,
) -> Option<()> {
    let state = engine.applied.state();
    let own = state.base_config_of(state.live_job(job)?).get_by_segments(&["app", &command.plugin]);
    let mut config = own.map_or_else(|| json!({}), |own| own.to_sealed_value());
    decrypt_secrets_in_place(engine, &mut config, &mut spec.secrets)?;
    let mut input = Value::Object(command.input.clone());
    for name in &command.secret_params {
        collect_strings_to_redact(&input["params"][name], &mut spec.secrets);
    }
    let node = engine.identity.node_id;
    input["node"] = json!({"id": node, "name": state.node_name(node)});
    input["config"] = config;
    spec.stdin = Zeroizing::new(format!("{input}\n").into_bytes());
    spec.stdin_is_secret = false;
    Some(())
}

pub(crate) async fn prepare(
    engine: &Engine,
    command: PluginRunRequest,
    start: &mut StartRequest,
) -> Result<(), SetupError> {
    let failed =
        |what: &str, why: &dyn std::fmt::Display| SetupError::Failed(format!("{what}: {why}"));
    let spec = &mut start.spec;
    spec.user = Some(plugin_system_user(engine, &command.plugin).map_err(SetupError::Refused)?);
    let files_folder = engine.settings.load().files.folder.clone().unwrap_or_default();
    let folder = UnpackedPluginsDirectory::open(&files_folder)
        .map_err(|why| failed("files.folder", &why))?;
    let data = engine.data.canonicalize().map_err(|why| failed("the data directory", &why))?;
    let writes = resolve_writable_folders(&command.writes, [&data, folder.path()]);
    let writes = writes.map_err(SetupError::Refused)?;
    let digest = command.archive.sha256.to_string();
    let unpacked = folder.unpacked_path(&digest);
    if !unpacked.is_dir() {
        let stored = fetch::fetch_file_if_missing(engine, command.archive, FILE_ROUTE, None).await;
        stored.map_err(|why| failed("the plug-in's archive", &why))?;
        let folder = folder.clone();
        let unpack =
            with_file_store(engine, move |store| folder.unpack(store.open(&digest)?, &digest));
        unpack.await.map_err(|why| failed("the plug-in cannot be unpacked", &why))?;
    }
    build_plugin_stdin(engine, &start.job, &command, spec).ok_or_else(|| {
        failed("the plug-in's configuration", &"this node cannot open its secrets")
    })?;
    if let Some(program) = spec.argv.first_mut() {
        *program = unpacked.join(&*program).to_string_lossy().into_owned();
    }
    spec.cwd = Some(unpacked);
    spec.sandbox = Some(SandboxSpec {
        run_folder: folder.job_dir_path(&start.job),
        hidden: vec![data, folder.job_dirs_root()],
        writes,
        may_merge: command.may_merge,
        memory_mib: command.memory_mib,
        processes: command.processes,
    });
    start.origin = ProgramOrigin::Declared;
    Ok(())
}

/// Asks as which system user a node runs a plug-in.
#[derive(serde::Serialize, serde::Deserialize)]
pub struct UserRequest {
    pub plugin: String,
}

impl PeerRequest for UserRequest {
    const ROUTE: Route = Route::get("plugin-user");
    type Response = Result<String, String>;

    async fn serve(self, engine: &Arc<Engine>) -> Result<Self::Response, Refusal> {
        Ok(plugin_system_user(engine, &self.plugin))
    }

    fn encode(&self) -> String {
        self.plugin.clone()
    }

    fn decode(text: &str) -> Option<Self> {
        Some(Self { plugin: text.to_owned() })
    }
}
