//! Finds the files below a definition's directory that look like a part of it, but are not read.
//! A prune must not take their entries for removed.

use crate::Error;
use crate::cli::output::cli_error::CliError;
use crate::cli::session::CliSession;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use tiebeam_inventory::hostlist;
use tiebeam_proto::ErrorCode;
use tiebeam_proto::path::{covers, escape};
use tiebeam_proto::yaml::{Content, Node};

const KEYS: &str = "cluster name settings groups users schemas values credentials programs \
    profiles advice devices templates feeds schedules permits";
const REMEDY: &str = "move it beside the others as *.yaml, or give its path too";

pub(super) struct UnreadFile {
    path: PathBuf,
    /// The paths that its entries have in a diff.
    entries: Vec<String>,
    name: Option<String>,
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

fn entry_paths(section: &str, content: &Content) -> Option<Vec<String>> {
    let names: Vec<String> = match content {
        Content::Scalar { .. } => Vec::new(),
        Content::List(permits) if section == "permits" => {
            let holder = |permit: &Node| Some(permit.to_value().ok()?["to"].as_str()?.to_owned());
            permits.iter().filter_map(holder).collect()
        }
        Content::Map(entries) => entries.iter().map(|(name, _)| name.text.clone()).collect(),
        _ => return None,
    };
    let paths = |name: String| match section {
        "values" => vec![name],
        "settings" if name == "ssl" => vec![name],
        "devices" => {
            let names =
                hostlist::split_outside_brackets(&name).flat_map(hostlist::expand).flatten();
            names.map(|name| format!("{section}/{name}")).collect()
        }
        _ => vec![format!("{section}/{}", escape(&name))],
    };
    Some(names.into_iter().flat_map(paths).collect())
}

/// Whether a change takes something away. One change has all permits of a holder.
fn is_removal(change: &Value) -> bool {
    let permits = |key| {
        BTreeSet::from_iter(change[key].as_array().into_iter().flatten().map(Value::to_string))
    };
    change["op"] == "remove"
        || change["path"].as_str().is_some_and(|it| covers("permits", it))
            && !permits("old").is_subset(&permits("value"))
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
    /// Returns `None` unless the file has only a definition's sections.
    pub fn new(path: PathBuf, node: &Node) -> Option<UnreadFile> {
        let Content::Map(sections) = &node.content else { return None };
        let mut entries = Vec::new();
        for (name, node) in sections {
            let section = KEYS.split(' ').find(|key| *key == name.text)?;
            entries.extend(entry_paths(section, &node.content)?);
        }
        let name = sections.iter().find(|(key, _)| key.text == "name");
        let name = name.and_then(|(_, node)| Some(node.to_value().ok()?.as_str()?.to_owned()));
        (!sections.is_empty()).then_some(UnreadFile { path, entries, name })
    }

    pub fn warning(&self) -> String {
        format!(
            "{}: it is not read; if it is a part of the definition, {REMEDY}",
            self.path.display()
        )
    }

    /// `is_listed` tells whether a file that was read has an entry too.
    pub fn check_not_pruned(
        &self,
        session: &mut CliSession,
        changes: &Value,
        is_listed: impl Fn(&str) -> bool,
    ) -> Result<(), CliError> {
        let removals = changes.as_array().into_iter().flatten().filter(|it| is_removal(it));
        let removed = Vec::from_iter(removals.filter_map(|change| change["path"].as_str()));
        if let Some((first, name)) = removed.first().zip(self.name.as_ref())
            && !is_listed("name")
            && has_definition(session, name)?
        {
            let file = self.path.display();
            let why =
                format!("{file}: it is not read, and without its `name` {first} would be pruned");
            return Err(CliError::usage_with_hint(why, REMEDY));
        }
        let is_pruned = |entry: &&String| {
            !is_listed(entry) && removed.iter().any(|at| covers(at, entry) || covers(entry, at))
        };
        let Some(entry) = self.entries.iter().find(is_pruned) else { return Ok(()) };
        let why = format!("{}: it is not read, so {entry} would be pruned", self.path.display());
        Err(CliError::usage_with_hint(why, REMEDY))
    }
}
