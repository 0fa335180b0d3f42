//! Reads several paths at one revision, for the commands that merge or compare them.

use crate::cli::commands::render::block_on;
use crate::cli::commands::render::values::{Secrets, Snapshot};
use crate::cli::output::cli_error::CliError;
use crate::cli::session::CliSession;
use crate::values::Reading;
use serde_json::Value;
use tiebeam_proto::path::escape;
use tiebeam_proto::phrases::NOTHING_AT;

/// A misspelt layer would leave the defaults in use.
pub(super) fn check_present(reading: &Reading) -> Result<(), CliError> {
    reading.missing_path().map_or(Ok(()), |path| {
        let hint = Some("`tiebeam config keys` lists the paths".to_owned());
        Err(CliError::Failed { message: format!("{NOTHING_AT}{path}"), hint })
    })
}

pub(super) async fn read_revealed(
    client: &crate::Client,
    paths: &[String],
) -> Result<Reading, CliError> {
    let mut snapshot = Snapshot::new(paths);
    snapshot.refresh(client).await?;
    Secrets::default().reveal(client, &mut snapshot).await
}

pub(super) fn read(
    session: &mut CliSession,
    paths: &[String],
    reveals: bool,
) -> Result<Reading, CliError> {
    let reading = match reveals {
        true => block_on(read_revealed(&session.long_lived_client()?, paths))?,
        false => session.client()?.values(&as_strs(paths))?.to_reading(),
    };
    check_present(&reading).map(|()| reading)
}

pub(super) fn as_strs(paths: &[String]) -> Vec<&str> {
    paths.iter().map(String::as_str).collect()
}

pub(super) fn merge(reading: &Reading, paths: &[String]) -> Value {
    reading.merged(paths).map(|it| it.to_value()).unwrap_or_default()
}

/// The path of these keys below `above`, which may be empty.
pub(super) fn join(above: &str, keys: &[&str]) -> String {
    let above = Some(above.to_owned()).filter(|it| !it.is_empty());
    Vec::from_iter(above.into_iter().chain(keys.iter().map(|key| escape(key).to_string())))
        .join("/")
}
