//! `tiebeam config import`: merges a file below `app`, after a preview.

use super::params_without_nulls;
use super::preview_and_apply::PreviewedConfigChange;
use crate::cli::args::file_placeholders::{ArgumentFileReader, CachingArgumentFileReader};
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use tiebeam_proto::path::escape;
use tiebeam_proto::yaml::{self, YamlError};

/// Merge a file below `app`: show the diff, ask, then apply exactly that diff
///
/// FILE is YAML or JSON; `-` is standard input. Without --path, FILE is an edited copy of a node's
/// config/cluster.yaml (the daemon saves hand edits as config/edited-TIME.yaml), and only its `app`
/// section is imported; other sections have their own jobs. With --path, FILE may be any mapping. A
/// key without a value is kept as null. If the configuration changes before you confirm, nothing is
/// applied (`conflict`).
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct ConfigImportCommand {
    /// The file
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Merge the whole file at this path, e.g. app/web, instead of only its `app` section
    #[arg(long, value_name = "PATH")]
    path: Option<String>,
    #[command(flatten)]
    options: super::ConfigWriteCliArgs,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl ConfigImportCommand {
    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let content = CachingArgumentFileReader::default().read(&self.file.to_string_lossy())?;
        let (path, value, left_out) =
            parse_import_file(&self.file, &content, self.path.as_deref())?;
        if let Ok(text) = yaml::decode(&content) {
            session.print_warnings(super::ambiguous_number_warnings(&text));
        }
        let mut expressions = Vec::new();
        find_expressions(&path, &value, &mut expressions);
        session.print_warnings(expressions);
        if !left_out.is_empty() {
            session.print_note_to_stderr(&format!("not imported: {}", left_out.join(", ")));
        }
        // The parameter `nulls: keep` makes `config_merge` store null values instead of deleting
        // their keys. Send it only if the file has a null, because an older master does not know
        // this parameter.
        let nulls = if contains_null(&value) { json!("keep") } else { Value::Null };
        let change = PreviewedConfigChange {
            job: "config_merge",
            path: &path,
            question: format!("Merge this into {path}?"),
            options: self.options,
            yes: self.yes,
            base_revision: None,
        };
        change.confirm_and_run(session, |expected| {
            let value = value.clone();
            let nulls = nulls.clone();
            let path = ("path", json!(path));
            params_without_nulls([
                path,
                ("value", value),
                ("expect_revision", expected),
                ("nulls", nulls),
            ])
        })
    }
}

/// The variables of an Ansible role often refer to each other, and only Ansible resolves that.
fn find_expressions(path: &str, value: &Value, warnings: &mut Vec<String>) {
    match value {
        Value::String(text) if text.split_once("{{").is_some_and(|it| it.1.contains("}}")) => {
            warnings.push(format!("{path} has `{{{{ … }}}}`, which stays text in a rendered file"));
        }
        Value::Array(items) => {
            for (at, item) in items.iter().enumerate() {
                find_expressions(&format!("{path}/{at}"), item, warnings);
            }
        }
        Value::Object(members) => {
            for (key, member) in members {
                find_expressions(&format!("{path}/{}", escape(key)), member, warnings);
            }
        }
        _ => {}
    }
}

fn contains_null(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.iter().any(contains_null),
        Value::Object(members) => members.values().any(contains_null),
        _ => false,
    }
}

/// Returns the target path, the value to merge, and the sections of the file that are left out.
fn parse_import_file(
    file: &Path,
    content: &[u8],
    path: Option<&str>,
) -> Result<(String, Value, Vec<String>), CliError> {
    let name = file.display();
    let invalid = |error: YamlError| CliError::usage(format!("{name}: {error}"));
    let document = yaml::decode(content).and_then(|text| yaml::read(&text)).map_err(invalid)?;
    let document = document.ok_or_else(|| {
        CliError::usage_with_hint(
            format!("{name} is empty: there is nothing to import"),
            "`tiebeam config rollback` reverts changes",
        )
    })?;
    let Value::Object(mut content) = document.to_value().map_err(invalid)? else {
        return Err(CliError::usage(format!("{name} holds no mapping (`name: value`)")));
    };
    if let Some(path) = path {
        return Ok((path.to_owned(), Value::Object(content), Vec::new()));
    }
    let app = content.remove("app").filter(Value::is_object).ok_or_else(|| {
        CliError::usage_with_hint(
            format!("{name} has no section `app`"),
            "--path app/NAME merges the whole file there",
        )
    })?;
    Ok(("app".to_owned(), app, content.keys().cloned().collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_app_is_taken_from_a_published_file() {
        let text = "# revision: 18\napp: {web: {port: 80}}\nusers: {alice: {id: 1}}\n";
        let (path, value, left) = parse_import_file(Path::new("f"), text.as_bytes(), None).unwrap();
        assert_eq!((path.as_str(), value), ("app", json!({"web": {"port": 80}})));
        assert_eq!(left, ["users"]);
        let (path, value, left) =
            parse_import_file(Path::new("f"), b"port: 80", Some("app/web")).unwrap();
        assert_eq!((path.as_str(), value, left.len()), ("app/web", json!({"port": 80}), 0));
        for nothing in ["users: {}", "", "# nothing\n", "- a", "app: ~"] {
            assert!(
                parse_import_file(Path::new("f"), nothing.as_bytes(), None).is_err(),
                "{nothing}"
            );
        }
    }

    /// Importing an unedited published file must change nothing.
    #[test]
    fn published_strings_stay_strings() {
        let texts = [
            "no",
            "y",
            "Off",
            "NULL",
            "~",
            "1_000",
            "0644",
            "1e3",
            "1:30",
            "0x1f",
            ".inf",
            "=",
            "<<",
            "2026-11-20",
            "a: b",
            "a #b",
            "x, [y]: z",
            "-",
            "Infinity",
            "nan",
            "a\u{2028}b",
            " a",
            "a\n b\n",
            "\n",
            "|",
            "true ",
        ];
        let app = json!({"list": texts, "in": {"map": texts.map(|text| json!({text: text}))}});
        let text = tiebeam_proto::jobfile::yaml(&json!({"app": app}));
        assert_eq!(
            parse_import_file(Path::new("f"), text.as_bytes(), None).unwrap().1,
            app,
            "{text}"
        );
    }
}
