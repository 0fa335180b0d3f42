//! Reads several paths at one revision, for the commands that merge or compare them.

use crate::cli::commands::render::block_on;
use crate::cli::commands::render::values::{Secrets, Snapshot};
use crate::cli::output::cli_error::CliError;
use crate::cli::session::CliSession;
use crate::layers::Merged;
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
    Merged::of(reading, paths).map(|it| it.to_value()).unwrap_or_default()
}

/// The path of these keys below `above`, which may be empty.
pub(super) fn join(above: &str, keys: &[&str]) -> String {
    let above = Some(above.to_owned()).filter(|it| !it.is_empty());
    Vec::from_iter(above.into_iter().chain(keys.iter().map(|key| escape(key).to_string())))
        .join("/")
}

/// The keys of a value that differs, with the old and the new one.
pub(super) type Difference<'a> = (Vec<&'a str>, [Option<&'a Value>; 2]);

/// Compares two values, each given with its hashes and as it is shown. A map that only one side has
/// stands for its leaves.
pub(super) fn differences<'a>(sides: [Option<[&'a Value; 2]>; 2]) -> Vec<Difference<'a>> {
    let maps = sides.map(|side| side.map(|[masked, _]| crate::layers::members(masked)));
    let keys = maps.iter().flatten().flatten().flat_map(|map| map.keys());
    let keys = std::collections::BTreeSet::from_iter(keys);
    let shown = sides.map(|side| side.map(|[_, shown]| shown));
    if keys.is_empty() || maps.iter().flatten().any(Option::is_none) {
        return Vec::from_iter((shown[0] != shown[1]).then_some((Vec::new(), shown)));
    }
    let below = keys.into_iter().flat_map(|key| {
        let sides = sides
            .map(|side| side.and_then(|[masked, shown]| Some([masked.get(key)?, &shown[key]])));
        differences(sides)
            .into_iter()
            .map(|(keys, values)| ([vec![key.as_str()], keys].concat(), values))
    });
    below.collect()
}
