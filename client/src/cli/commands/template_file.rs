//! Reads a template from a local YAML file, with the texts that it names.

use super::template_includes::Includes;
use crate::cli::output::cli_error::CliError;
use serde_json::Value;
use std::path::{Path, PathBuf};
use tiebeam_proto::yaml;

/// JSON pointers to the template fields whose scalars stay strings, so that `0644` or `8.10` is not
/// parsed as a number.
pub(super) const STRING_POINTERS: [&str; 4] = ["/files", "/check", "/reload", "/verify"];

pub(super) fn read_bytes(path: &Path) -> Result<Vec<u8>, CliError> {
    std::fs::read(path).map_err(|source| CliError::File {
        what: "read",
        path: path.to_owned(),
        source,
    })
}

/// Reads a template file as parameters for `template_set`. Each `source` path is resolved relative
/// to the template file, and replaced by that file's content as `text`.
pub(super) fn read_template(path: &Path) -> Result<Value, CliError> {
    let unusable =
        |why: &dyn std::fmt::Display| CliError::usage(format!("{}: {why}", path.display()));
    let text = tiebeam_proto::text::decode(&read_bytes(path)?).map_err(|error| unusable(&error))?;
    let document = yaml::read(&text).map_err(|error| unusable(&error))?;
    let mut document = document.ok_or_else(|| unusable(&"it is empty"))?;
    document.stringify_scalars_at(&STRING_POINTERS);
    let mut params = document.to_value().map_err(|error| unusable(&error))?;
    if !params.is_object() {
        return Err(unusable(&"it must be a map with `name` and `files`"));
    }
    let locate = |source: &str| Ok(path.with_file_name(source));
    read_sources(&mut params, path.parent().unwrap_or(path), &|why| unusable(&why), locate)?;
    Ok(params)
}

/// Replaces each `source` in a template's `files` by `text`. `locate` gives the source's path.
pub(super) fn read_sources(
    params: &mut Value,
    directory: &Path,
    unusable: &dyn Fn(String) -> CliError,
    locate: impl Fn(&str) -> Result<PathBuf, CliError>,
) -> Result<(), CliError> {
    let files = params.get_mut("files").and_then(Value::as_object_mut).into_iter().flatten();
    for file in files.filter_map(|(_, file)| file.as_object_mut()) {
        let Some(source) = file.remove("source") else { continue };
        let source = source.as_str().filter(|_| !file.contains_key("text"));
        let source = source
            .ok_or_else(|| unusable("`source` is a file's name, in place of `text`".to_owned()))?;
        let read = |path: PathBuf, name: &str| {
            String::from_utf8(read_bytes(&path)?)
                .map_err(|_| unusable(format!("{name} is not UTF-8")))
        };
        let read_included = |name: &str| {
            let beside = Path::new(source).with_file_name(name);
            let is_beside = directory.join(&beside).symlink_metadata().is_ok();
            read(locate(beside.to_str().filter(|_| is_beside).unwrap_or(name))?, name)
        };
        let text =
            Includes { read: &read_included, unusable }.paste(&read(locate(source)?, source)?)?;
        file.insert("text".to_owned(), text.into());
    }
    Ok(())
}
