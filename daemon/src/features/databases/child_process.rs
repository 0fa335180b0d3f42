//! Starts `tiebeamd postgres`, the child process that runs as the databases' system user.

use crate::engine::Engine;
use crate::engine::config_secrets::decrypt_secret;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::database_failover::SECTION;
use tiebeam_databases::backup_upgrade_node_requests::BackupRepositoryConnection;
use tiebeam_databases::config::{
    ADMIN_PASSWORD_KEY, PASSWORDS_KEY, Passwords, SUPERUSER_PASSWORD_KEY,
};
use tiebeam_databases::node_requests::{DatabaseNodeSettings, NodeRequest};
use tiebeam_devices::firmware::image_store_protocol::region_in_url;
use tiebeamd_postgres::{PostgresHelperProcessRequest, REQUEST, SUBCOMMAND};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// Builds the command `tiebeamd postgres <mode>`, with piped standard input and output. Depending
/// on `mode`, the process either supervises a PostgreSQL instance for as long as it runs, or
/// performs one operation on a database's data directory and exits.
pub fn postgres_helper_command(program: &Path, mode: &str) -> Command {
    let mut command = Command::new(program);
    command.arg0("tiebeamd").args([SUBCOMMAND, mode]);
    // Clear the environment except for `PATH`, which the child process uses to find PostgreSQL's
    // programs.
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.env("MIMALLOC_PURGE_DELAY", "0");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    command
}

/// Decrypts a database's passwords. Returns `None` if it has none, or if this node has not fetched
/// the cluster key yet.
pub fn decrypt_database_passwords(engine: &Engine, state: &State, name: &str) -> Option<Passwords> {
    let first: Passwords = decrypt_secret(engine, state, &[SECTION, name, PASSWORDS_KEY])?;
    let changed = decrypt_secret(engine, state, &[SECTION, name, ADMIN_PASSWORD_KEY]);
    // A node that lacks the newest cluster key must not bring the replaced password back.
    let replaced = [SECTION, name, SUPERUSER_PASSWORD_KEY];
    let superuser = match state.config.get_by_segments(&replaced) {
        Some(_) => decrypt_secret(engine, state, &replaced)?,
        None => first.superuser,
    };
    Some(Passwords { admin: changed.or(first.admin), superuser })
}

/// The user and the secret of a `credential_set`.
pub fn decrypt_credential(engine: &Engine, state: &State, name: &str) -> Option<(String, String)> {
    let user = state.config.get_by_segments(&["credentials", name])?.string_field("user")?;
    Some((user.to_owned(), decrypt_secret(engine, state, &["credentials", name, "secret"])?))
}

/// Returns the backup location of the remote volume `name`, with its decrypted access keys. If the
/// credential cannot be decrypted, dummy keys are used, which the object store rejects. Omitting
/// the keys instead would make pgBackRest fall back to the machine's cloud role.
pub fn backup_store_with_keys(
    engine: &Engine,
    state: &State,
    name: &str,
) -> Option<BackupRepositoryConnection> {
    let entry = state.config.get_by_segments(&["remote_volumes", name])?;
    let text = |key: &str| entry.string_field(key).map(str::to_owned);
    let open_keys = |credential: &str| {
        let (user, secret) = decrypt_credential(engine, state, credential)?;
        // The keys are written into pgBackRest's configuration file, where a line break in a key
        // would inject further options.
        let one_line =
            |text: &str| Some(text.trim().to_owned()).filter(|own| !own.contains(char::is_control));
        one_line(&user).zip(one_line(&secret))
    };
    let missing = || ("missing".to_owned(), "missing".to_owned());
    let url = text("url")?;
    let passphrase = ["remote_volumes", name, "passphrase"];
    Some(BackupRepositoryConnection {
        region: text("region").or_else(|| region_in_url(&url).map(str::to_owned)),
        url,
        authority: text("authority"),
        keys: entry.string_field("credential").map(|name| open_keys(name).unwrap_or_else(missing)),
        // A restore without secrets removes the passphrase, and leaves this field.
        passphrase: (entry.leaf_child_value("encrypted") == Some(&true.into()))
            .then(|| decrypt_secret(engine, state, &passphrase).unwrap_or_default()),
    })
}

/// Serializes one operation on a database's data volume, such as its creation or a backup, as the
/// standard input of `tiebeamd postgres`. The buffer is
/// zeroized on drop, because it may contain a password.
pub fn encode_volume_request(
    settings: &DatabaseNodeSettings,
    listen: IpAddr,
    request: NodeRequest,
    store: Option<BackupRepositoryConnection>,
    login: Option<(String, String)>,
) -> zeroize::Zeroizing<Vec<u8>> {
    let input =
        PostgresHelperProcessRequest { settings: settings.clone(), listen, request, store, login };
    zeroize::Zeroizing::new(serde_json::to_vec(&input).unwrap_or_default())
}

/// Runs `tiebeamd postgres` for one operation on a database's data volume, such as its creation or
/// a backup, and returns the standard output.
///
/// # Errors
/// The process failed or timed out. The error is a message for the operator.
pub async fn run_volume_request(
    program: &Path,
    input: &[u8],
    timeout_s: u64,
) -> Result<Vec<u8>, String> {
    let run = async {
        let mut command = postgres_helper_command(program, REQUEST);
        let mut child = command.stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
        child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?.write_all(input).await?;
        child.wait_with_output().await
    };
    match tokio::time::timeout(Duration::from_secs(timeout_s), run).await {
        Ok(Ok(output)) if output.status.success() => Ok(output.stdout),
        Ok(Ok(output)) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        Ok(Err(error)) => Err(format!("cannot run tiebeamd postgres: {error}")),
        Err(_) => Err(format!("the disk or store has not answered for {timeout_s} s")),
    }
}
