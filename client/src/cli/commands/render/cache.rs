//! `--cache FILE`, with the errors and warnings of the command line.

use super::step::warn;
use crate::Client;
use crate::cli::output::cli_error::CliError;
use crate::values::Reading;
use crate::values_cache::{Cache, is_refusal};
use std::path::Path;

pub(crate) fn at(file: Option<&Path>) -> Cache<'_> {
    Cache { file, warn: |text| warn(&[text.to_owned()]), needs_secrets: true }
}

fn of_call(error: &CliError) -> Option<&crate::Error> {
    if let CliError::Call(error) = error { Some(error) } else { None }
}

pub(super) fn discard_if_refused(file: Option<&Path>, error: &CliError) {
    if of_call(error).is_some_and(is_refusal) {
        at(file).discard();
    }
}

pub(crate) async fn or_cached(
    client: &Client,
    file: Option<&Path>,
    paths: &[String],
    read: impl Future<Output = Result<Reading, CliError>>,
) -> Result<Reading, CliError> {
    at(file).or_cached(client, paths, read, of_call).await
}
