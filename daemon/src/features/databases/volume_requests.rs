//! Runs queries and commands on a node's database volumes.

use super::child_process;
use crate::cluster::peer_rpc::{PeerRpcError, RESPONSE_TIMEOUT};
use crate::engine::Engine;
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_databases::backup_upgrade_node_requests::{
    BackupRepositoryConnection, DatabaseBackupStoreOperation, DatabaseRestoreOptions,
};
use tiebeam_databases::node_requests::{InitOptions, NodeOperation, NodeRequest};
use tiebeamd_host::SpawnSpec;
use zeroize::Zeroizing;

pub async fn send_volume_query_to_node(
    engine: &Arc<Engine>,
    node: u32,
    request: NodeRequest,
) -> Result<Value, String> {
    let timeout = Duration::from_secs(request.operation.timeout_s()) + RESPONSE_TIMEOUT;
    engine.request(node, request, timeout).await.map_err(|error| match error {
        PeerRpcError::NoMember => "it is no member".to_owned(),
        error => tiebeam_proto::report::chain(&error),
    })?
}

/// Runs a read-only request about a database volume on this node, in a `tiebeamd postgres` process.
///
/// # Errors
/// The request failed, or it is not read-only. A request that changes something must run as a job
/// command, which is recorded in the raft log.
async fn run_local_volume_query(engine: &Engine, request: NodeRequest) -> Result<Value, String> {
    if !request.operation.is_query() {
        return Err("this request must be a command".to_owned());
    }
    let disk = engine.settings.load().databases.disks.get(&request.disk).cloned();
    if let Some(disk) = disk.filter(|disk| disk.starts_with(&engine.data)) {
        return Err(format!(
            "{} is inside the daemon's data directory, which is closed to PostgreSQL: change \
             databases.disks",
            disk.display()
        ));
    }
    let timeout_s = request.operation.timeout_s();
    let store = backup_store_for_request(engine, &request);
    let input = encode_volume_request_stdin(engine, request, store);
    let program = engine.host.daemon_binary_path();
    let output = child_process::run_volume_request(program, &input, timeout_s).await?;
    serde_json::from_slice(&output).map_err(|error| error.to_string())
}

fn backup_store_for_request(
    engine: &Engine,
    request: &NodeRequest,
) -> Option<BackupRepositoryConnection> {
    let NodeOperation::Store { remote_volume, .. } = &request.operation else {
        return None;
    };
    child_process::backup_store_with_keys(engine, &engine.applied.state(), remote_volume)
}

fn encode_volume_request_stdin(
    engine: &Engine,
    request: NodeRequest,
    store: Option<BackupRepositoryConnection>,
) -> Zeroizing<Vec<u8>> {
    let settings = engine.settings.load();
    let login = login_for_request(engine, &request);
    let listen = settings.listen.ip();
    child_process::encode_volume_request(&settings.databases, listen, request, store, login)
}

/// A password that was read from a file usually ends with a line break that is not part of it.
fn login_for_request(engine: &Engine, request: &NodeRequest) -> Option<(String, String)> {
    let NodeOperation::Import(import) = &request.operation else { return None };
    let state = engine.applied.state();
    let (user, secret) = child_process::decrypt_credential(engine, &state, &import.credential)?;
    Some((user, secret.trim_end_matches(['\r', '\n']).to_owned()))
}

/// Fills in `spec` so that the command runs `tiebeamd postgres` with the volume request on standard
/// input.
pub fn prepare_volume_command(engine: &Engine, mut request: NodeRequest, spec: &mut SpawnSpec) {
    let fill_password = |options: &mut InitOptions| {
        let state = engine.applied.state();
        let stored =
            || child_process::decrypt_database_passwords(engine, &state, &options.database);
        options.admin_password = options.admin_password.clone().or_else(|| stored()?.admin);
        options.admin_password.clone()
    };
    let password = match &mut request.operation {
        NodeOperation::Import(import) => fill_password(&mut import.seed),
        NodeOperation::CreateInstance(options)
        | NodeOperation::Store {
            operation:
                DatabaseBackupStoreOperation::Restore(DatabaseRestoreOptions { seed: options, .. }),
            ..
        } => fill_password(options),
        NodeOperation::SetAdminPassword(change) => Some(change.password.clone()),
        _ => None,
    };
    let store = backup_store_for_request(engine, &request);
    let secret_key = store.as_ref().and_then(|store| store.keys.clone()).map(|(_, secret)| secret);
    let source_password = login_for_request(engine, &request).map(|(_, secret)| secret);
    let secrets = [password, secret_key, source_password].into_iter().flatten();
    spec.secrets = secrets.map(Zeroizing::new).collect();
    let program = engine.host.daemon_binary_path().to_string_lossy();
    let argv = [&program, tiebeamd_postgres::SUBCOMMAND, tiebeamd_postgres::REQUEST];
    spec.argv = argv.map(String::from).into();
    spec.env.extend(std::env::var("PATH").map(|path| ("PATH".to_owned(), path)));
    spec.stdin = encode_volume_request_stdin(engine, request, store);
}

impl PeerRequest for NodeRequest {
    const ROUTE: Route = Route::post("volume-query").master_only();
    type Response = Result<Value, String>;

    async fn serve(self, engine: &Arc<Engine>) -> Result<Self::Response, Refusal> {
        Ok(run_local_volume_query(engine, self).await)
    }
}
