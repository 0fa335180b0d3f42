//! `tiebeam config import`: merges a file below `app`, after a preview.

use super::import_file::{Content, Source};
use super::large_import::{self, LargeImport};
use super::params_without_nulls;
use super::preview::diff_of;
use super::preview_and_apply::{PreviewedConfigChange, may_run};
use super::secret_flags::SecretFlags;
use crate::StartOptions;
use crate::cli::args::file_placeholders::read_file_limited;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use tiebeam_proto::limits::CONFIG_LIMITS;
use tiebeam_proto::path::escape;
use tiebeam_proto::record::is_hidden_secret;

/// An export is several times as large as its values.
const FILE_BYTES_MAX: usize = 4 * CONFIG_LIMITS.1;

/// Merge a file below `app`: show the diff, ask, then apply exactly that diff
///
/// FILE is YAML, JSON, TOML, .env, .properties, or an export of Consul or etcd. Without --path,
/// only its section `app` is imported. Keys that the file lacks stay, and a key without a value is
/// null. If the configuration changes before you confirm, nothing is applied (`conflict`).
/// A file that is too large for one call makes several revisions, and a repeat continues it.
///
///   tiebeam config import shop.env --path app/shop --secret
///   tiebeam config import export.json --format consul --path app
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct ConfigImportCommand {
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    options: super::ConfigWriteCliArgs,
    #[command(flatten)]
    flags: SecretFlags,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl ConfigImportCommand {
    pub(super) fn run(mut self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let name = self.source.file.to_string_lossy();
        let bytes = read_file_limited(&name, FILE_BYTES_MAX, "an import")?;
        self.source.read_lock_prefixes(session, &bytes)?;
        let Content { path, value, notes, mut warnings, takes_in } = self.source.parse(&bytes)?;
        drop(bytes);
        find_expressions(&path, &value, &mut warnings);
        session.print_warnings(warnings);
        notes.iter().for_each(|note| session.print_note_to_stderr(note));
        // Without `keep`, a null would delete its key.
        let nulls = if contains_null(&value) { json!("keep") } else { Value::Null };
        if takes_in.is_empty() && !large_import::fits_one_call(&value) {
            let Self { options, flags, yes, .. } = self;
            return LargeImport { path: &path, nulls, options, flags, yes }.run(session, value);
        }
        let change = PreviewedConfigChange {
            job: "config_merge",
            path: &path,
            question: format!("Merge this into {path}?"),
            options: self.options,
            yes: self.yes,
            base_revision: None,
        };
        let params = |expected| {
            let value = value.clone();
            let nulls = nulls.clone();
            let path = ("path", json!(path));
            params_without_nulls([
                path,
                ("value", value),
                ("expect_revision", expected),
                ("nulls", nulls),
            ])
        };
        self.flags.answer(session, |session, answers| {
            let mut answers = answers.clone();
            if !takes_in.is_empty() {
                let call = answers.add_to(params(Value::Null));
                answers.secrets.extend(derived_secrets(session, &path, call, &takes_in)?);
            }
            change.confirm_and_run(session, |expected| answers.add_to(params(expected)))
        })
    }
}

/// The paths of the values that have taken in a secret, as `DSN=shop:${DB_PASSWORD}@db` has.
fn derived_secrets(
    session: &mut CliSession,
    path: &str,
    call: Value,
    takes_in: &[(String, String)],
) -> Result<Vec<String>, CliError> {
    let path = path.trim_start_matches('/');
    let options = StartOptions { dry_run: true, ..StartOptions::volatile() };
    let preview = session.client()?.run("config_merge", call, &options)?;
    // The diff lacks an unchanged secret only for a caller who may read it.
    let stored = match may_run(session, "config_get", path)? {
        true => session.client()?.config_get::<Option<Value>>(path)?,
        false => None,
    };
    let changes = diff_of(&preview).as_array().into_iter().flatten();
    let changes = changes.filter_map(|it| Some((it["path"].as_str()?, &it["value"])));
    let known = Vec::from_iter(changes.chain(stored.iter().map(|value| (path, value))));
    let is_secret = |at: &str| {
        let mut parts = known.iter().filter_map(|(above, it)| it.pointer(at.strip_prefix(above)?));
        parts.any(is_hidden_secret)
    };
    let mut derived = Vec::new();
    for (key, source) in takes_in {
        let [key, source] = [key, source].map(|it| format!("{path}/{}", escape(it)));
        if derived.contains(&source) || is_secret(&source) {
            derived.push(key);
        }
    }
    Ok(derived)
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
