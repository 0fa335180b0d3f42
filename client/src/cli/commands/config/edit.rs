//! `tiebeam config edit`: opens a subtree in an editor, then previews and applies the change.

use super::preview_and_apply::{PreviewedConfigChange, edit_conflict, last_change_revision};
use super::secret_flags::SecretFlags;
use super::{params_without_nulls, run_job};
use crate::StartOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use tiebeam_proto::{jobfile, yaml};

/// Edit a part of the configuration: opens $VISUAL or $EDITOR, shows the diff, asks
///
/// Secrets appear as `{secret: …}` and are kept unless you edit them. If the text cannot be parsed
/// afterwards, or you answer no, the file is kept and its path is printed.
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct ConfigEditCommand {
    /// The path to edit, e.g. app/web (default: all of `app`)
    #[arg(value_name = "PATH", default_value = "app")]
    path: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    options: super::ConfigWriteCliArgs,
    #[command(flatten)]
    flags: SecretFlags,
}

impl ConfigEditCommand {
    fn read(&self, session: &mut CliSession) -> Result<String, CliError> {
        let found =
            run_job(session, "config_get", json!({"path": self.path}), &StartOptions::default())?;
        Ok(jobfile::yaml(&found.result_output.unwrap_or(json!({}))))
    }

    pub(super) fn run(mut self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let base_revision = Some(last_change_revision(session, &self.path)?);
        let before = self.read(session)?;
        let file = write_temp_file(&before)?;
        let after = run_editor(&file)?;
        if after == before {
            remove_temp_file(&file);
            session.print_note_to_stderr("nothing to change");
            return Ok(CliExitStatus::Ok);
        }
        let file_hint = format!("your text is kept in {}", file.display());
        let value: Value = yaml::from_str(&after)
            .map_err(|error| CliError::usage_with_hint(error.to_string(), &file_hint))?;
        if let Ok(Some(node)) = yaml::read(&after) {
            node.check_numbers(&after).map_err(|why| CliError::usage_with_hint(why, &file_hint))?;
        }
        if base_revision == Some(Value::Null) && self.read(session)? != before {
            session.print_note_to_stderr(&file_hint);
            return Err(edit_conflict(&self.path));
        }
        let is_applied = !self.options.dry_run;
        let change = PreviewedConfigChange {
            job: "config_set",
            path: &self.path,
            question: format!("Put this in place of {}?", self.path),
            options: self.options,
            yes: self.yes,
            base_revision,
        };
        let params = |expected| {
            let mut params =
                params_without_nulls([("path", json!(self.path)), ("expect_revision", expected)]);
            // Set `value` directly, because null is a valid value and `params_without_nulls` drops
            // nulls.
            params["value"] = value.clone();
            params
        };
        // The editor has shown each secret.
        self.flags.may_remove = true;
        let result = self.flags.answer(session, |session, answers| {
            change.confirm_and_run(session, |expected| answers.add_to(params(expected)))
        });
        match result {
            Ok(CliExitStatus::Ok) if is_applied => remove_temp_file(&file),
            _ => session.print_note_to_stderr(&file_hint),
        }
        result
    }
}

/// Writes `text` to a new temporary file that only the owner can read.
pub(super) fn write_temp_file(text: &str) -> Result<PathBuf, CliError> {
    let name = format!("tiebeam-{}.yaml", uuid::Uuid::now_v7().simple());
    let path = std::env::temp_dir().join(name);
    let file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(&path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    match written {
        Ok(()) => Ok(path),
        Err(source) => Err(CliError::File { what: "write", path, source }),
    }
}

/// Runs the editor, and returns the file's content afterwards.
fn run_editor(path: &Path) -> Result<String, CliError> {
    let named = ["VISUAL", "EDITOR"].iter().find_map(|name| std::env::var(name).ok());
    let editor = named.filter(|text| !text.trim().is_empty()).unwrap_or_else(|| "vi".to_owned());
    // The editor setting may include arguments, as in `code --wait`.
    let mut words = editor.split_whitespace();
    let program = words.next().unwrap_or("vi");
    let status = Command::new(program).args(words).arg(path).status();
    match status {
        Ok(status) if status.success() => {}
        Ok(status) => return Err(CliError::usage(format!("{program} ended with {status}"))),
        Err(source) => {
            return Err(CliError::File { what: "run the editor", path: program.into(), source });
        }
    }
    std::fs::read_to_string(path).map_err(|source| CliError::File {
        what: "read",
        path: path.into(),
        source,
    })
}

fn remove_temp_file(path: &Path) {
    // Ignore errors, because a leftover file in the temporary directory is harmless.
    let _ = std::fs::remove_file(path);
}
