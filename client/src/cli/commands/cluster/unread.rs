//! Finds the files below a definition's directory that look like a part of it, but are not read.
//! An apply would ignore their entries, and a prune would remove them.

use crate::Error;
use crate::cli::output::cli_error::CliError;
use crate::cli::session::CliSession;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use tiebeam_proto::ErrorCode;
use tiebeam_proto::yaml::{Content, Node};

/// The keys that say whose definition it is.
const LABELS: [&str; 2] = ["cluster", "name"];
const SECTIONS: &str = "settings groups users schemas values credentials programs profiles advice \
    devices templates feeds schedules permits";

pub(super) struct UnreadFile {
    path: PathBuf,
    has_entries: bool,
    /// Its values of [`LABELS`].
    labels: [Option<String>; 2],
}

/// The YAML and JSON files below a directory. Hidden ones are left out.
pub(super) fn candidates(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut pending = vec![directory.to_owned()];
    let mut visited = BTreeSet::new();
    while let Some(directory) = pending.pop() {
        if !directory.canonicalize().is_ok_and(|real| visited.insert(real)) {
            continue;
        }
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            let path = entry.path();
            let suffix = path.extension().unwrap_or_default().to_string_lossy().to_lowercase();
            if entry.file_name().as_encoded_bytes().starts_with(b".") {
                continue;
            }
            if path.is_dir() {
                pending.push(path);
            } else if ["yaml", "yml", "json"].contains(&&*suffix) && path.is_file() {
                files.push(path);
            }
        }
    }
    files.sort();
    files
}

/// Whether a definition of this name was applied. Other tools' files have a `name` too.
fn has_definition(session: &mut CliSession, name: &str) -> Result<bool, CliError> {
    match session.client()?.config_get::<Value>("definitions") {
        // A user who may not read this may not apply a definition either.
        Err(Error::Rpc(error)) if error.code == ErrorCode::Forbidden => Ok(false),
        definitions => Ok(definitions?.get(name).is_some()),
    }
}

impl UnreadFile {
    /// Returns `None` unless the file has only a definition's keys.
    pub fn new(path: PathBuf, node: &Node) -> Option<UnreadFile> {
        let Content::Map(members) = &node.content else { return None };
        let mut file = UnreadFile { path, has_entries: false, labels: [None, None] };
        for (key, node) in members {
            if let Some(place) = LABELS.iter().position(|it| *it == key.text) {
                file.labels[place] = Some(node.to_value().ok()?.as_str()?.to_owned());
                continue;
            }
            SECTIONS.split(' ').find(|it| *it == key.text)?;
            file.has_entries |= match &node.content {
                Content::Scalar { .. } => false,
                Content::List(permits) if key.text == "permits" => !permits.is_empty(),
                Content::Map(entries) => !entries.is_empty(),
                _ => return None,
            };
        }
        Some(file)
    }

    fn is_of_another(&self, definition: &Value) -> bool {
        LABELS.iter().zip(&self.labels).any(|(key, label)| {
            definition[key].as_str().zip(label.as_deref()).is_some_and(|(own, its)| own != its)
        })
    }
}

/// Refuses a file that may belong to `definition`.
pub(super) fn refuse(
    session: &mut CliSession,
    files: &[UnreadFile],
    definition: &Value,
) -> Result<(), CliError> {
    for file in files.iter().filter(|file| !file.is_of_another(definition)) {
        let lost_name = match &file.labels {
            [_, Some(name)] if definition["name"].is_null() => has_definition(session, name)?,
            _ => false,
        };
        if file.has_entries || lost_name {
            return Err(CliError::usage_with_hint(
                format!(
                    "{}: it looks like a part of the definition, but is not read",
                    file.path.display()
                ),
                "give its path too, or move it beside the others as *.yaml. If it is no part, give \
                 the files in place of their directory",
            ));
        }
    }
    Ok(())
}
