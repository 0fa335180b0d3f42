//! Routes read-only probe requests and device actions to a node's probe process, which talks to the
//! devices. That node decrypts the secrets, and its own settings decide which programs may run.

use crate::cluster::peer_rpc::PeerRpcError;
use crate::engine::config_secrets::wait_for_cluster_key;
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use crate::engine::{Engine, probe_process};
use http::StatusCode;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_devices::check::FailureKind;
use tiebeam_devices::probe_action_request::{
    BmcFirmwareUpdateOperation, DeviceActionRequest, PreparedDeviceRequest,
};
use tiebeam_devices::probe_protocol::{
    DeviceCredentials, DevicePollRequest, DevicePollResult, ProbeRequestEnvelope,
    SiteProgramExecPermission,
};
use tiebeam_devices::site_program::{SiteDefinedDeviceProgram, SiteProgramRunLocation};
use tiebeam_proto::report;
use tiebeamd_host::SpawnSpec;
use zeroize::Zeroizing;

/// Runs a read-only probe request on the given node, either locally or through a peer request.
///
/// # Errors
/// The node is unreachable or could not run the probe request.
pub async fn probe_from_node(
    engine: &Arc<Engine>,
    node: u32,
    survey: DevicePollRequest,
) -> DevicePollResult {
    let limit = Duration::from_secs(survey.timeout_s) + probe_process::TIMEOUT_MARGIN;
    let why = match engine.request(node, survey, limit).await {
        Ok(found) => return found,
        Err(PeerRpcError::NoMember) => "it is not in the cluster".to_owned(),
        Err(error) => report::chain(&error),
    };
    Err(FailureKind::Failed.into_failure(format!("node {node} could not run the probe: {why}")))
}

/// Runs a read-only probe request in this node's probe process.
///
/// # Errors
/// The probe process could not run the request.
async fn probe_from_local_node(engine: &Engine, mut survey: DevicePollRequest) -> DevicePollResult {
    decrypt_credentials(engine, &mut survey.logins).await;
    let grants = survey
        .programs
        .iter()
        .map(|(name, one)| (name.clone(), authorize_site_program(engine, one)));
    let grants = grants.collect();
    engine.probe.request(ProbeRequestEnvelope { number: 0, survey, grants }).await
}

/// Decrypts device credentials in place. A secret that cannot be decrypted becomes empty, so only
/// the checks that need it fail.
pub(crate) async fn decrypt_credentials(engine: &Engine, logins: &mut DeviceCredentials) {
    for login in logins.values_mut() {
        wait_for_cluster_key(&engine.keys.cluster, &login.secret).await;
        let opened = engine.keys.cluster.open(&login.secret).ok();
        let secret = opened.and_then(|json| serde_json::from_slice(json.expose()).ok());
        login.secret = secret.unwrap_or_default();
    }
}

fn authorize_site_program(
    engine: &Engine,
    program: &SiteDefinedDeviceProgram,
) -> Result<SiteProgramExecPermission, String> {
    let granted = match program.on {
        SiteProgramRunLocation::Member => {
            engine.host.policy().authorize_health_check_program(&program.argv)
        }
        SiteProgramRunLocation::Device => {
            engine.host.policy().check_enabled().and(Ok(Default::default()))
        }
    };
    let node = engine.identity.node_id;
    let (program, account) =
        granted.map_err(|error| format!("node {node}: {}", error.format_with_sources()))?;
    Ok(SiteProgramExecPermission { program, account })
}

/// Fills in `spec` so that the command performs a device action. The command runs the daemon's
/// executable as a probe process, with the action as JSON on stdin.
pub async fn prepare_device_action_command(
    engine: &Engine,
    mut act: PreparedDeviceRequest,
    spec: &mut SpawnSpec,
) {
    decrypt_credentials(engine, &mut act.logins).await;
    if let DeviceActionRequest::Program { program, .. } = &act.to {
        act.grant = Some(authorize_site_program(engine, program));
    }
    if let DeviceActionRequest::Update(BmcFirmwareUpdateOperation::Upload(upload)) = &mut act.to {
        let file_store = engine.file_store.clone();
        let digest = upload.file.sha256.clone();
        let checked = tokio::task::spawn_blocking(move || file_store.verified_path(&digest)).await;
        upload.copy = checked.ok().flatten();
    }
    let program = engine.host.daemon_binary_path().to_string_lossy();
    spec.argv =
        [&program, tiebeamd_probe::SUBCOMMAND, tiebeamd_probe::ACT].map(String::from).into();
    spec.cwd = Some(probe_process::create_device_action_dir(&engine.data).await);
    spec.env = probe_process::probe_environment();
    spec.stdin = Zeroizing::new(serde_json::to_vec(&act).unwrap_or_default());
    // List the passwords explicitly, because the filter that masks secrets in the output would not
    // find them inside the JSON on stdin.
    spec.secrets = act.logins.into_values().map(|login| Zeroizing::new(login.secret)).collect();
}

impl PeerRequest for DevicePollRequest {
    const ROUTE: Route = Route::post("survey")
        .if_unreadable("the probe request cannot be read")
        .master_only_or(Refusal(StatusCode::FORBIDDEN, "only the master may request probes"));
    type Response = DevicePollResult;

    async fn serve(self, engine: &Arc<Engine>) -> Result<Self::Response, Refusal> {
        Ok(probe_from_local_node(engine, self).await)
    }
}
