//! One step of a template's rollout on this machine. A node runs it as `tiebeamd render`, and
//! another server through [`standalone`].
//!
//! The daemon runs this subcommand as a supervised OS command, so the step survives a restart of
//! the daemon. The process reads its request from standard input, and writes its report to a file.
//! Its standard output carries the output of the template's `check`, `reload` and `verify`
//! commands, unless a file has a secret.
//!
//! Between a package upgrade and its restart, an older daemon starts this program. The request
//! therefore only gains fields, and each has a default.

mod file_spec;
mod hook_commands;
mod install;
pub mod install_record;
mod plan;
mod private_output;
mod render;
pub mod server;
mod service_lock;
pub mod standalone;
mod target_file_io;

use nix::sys::resource::{Resource, setrlimit};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use service_lock::ServiceLock;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use tiebeam_proto::rollout::{TemplateRolloutStep, TemplateRolloutStepResult};

pub use file_spec::FileSpec;
pub use hook_commands::{Hook, QuorumCheck};
pub use tiebeam_jinja::{Dialect, check as check_syntax};

/// The first argument of `tiebeamd` that selects [`main`].
pub const SUBCOMMAND: &str = "render";

/// The input of `tiebeamd render` for one rollout step. It contains secrets in plaintext.
#[derive(Serialize, Deserialize)]
pub struct RenderInput {
    pub job: String,
    pub step: TemplateRolloutStep,
    pub force: bool,
    pub files: Vec<FileSpec>,
    pub values: Value,
    /// A copy of `values` with placeholders for the secrets. A file contains a secret if it renders
    /// differently with this copy.
    pub masked_values: Value,
    pub check: Option<Hook>,
    pub reload: Option<Hook>,
    pub verify: Option<Hook>,
    pub peers: QuorumCheck,
    pub record_folder: PathBuf,
    /// The folder for backups of files that were created or edited outside of the template. A
    /// rollout overwrites such files only if `force` is set.
    pub replaced_folder: PathBuf,
    /// The file for the report. A preview has none, and prints its report.
    pub result_path: Option<PathBuf>,
    #[serde(default)]
    pub dialect: Dialect,
    /// The revision of the configuration that is rolled out.
    #[serde(default)]
    pub revision: u64,
    /// The files that a reverted change brought, each with the revision of that change.
    #[serde(default)]
    pub retracted: BTreeMap<PathBuf, u64>,
    /// The rollout of the same inputs that ended before this node could report.
    #[serde(default)]
    pub unreported_job: Option<String>,
    /// The other templates of the same service. This template's commands may quote their files.
    #[serde(default)]
    pub siblings: Vec<String>,
    /// Whether `tiebeam render` asks, whose errors name other remedies.
    #[serde(default)]
    pub is_standalone: bool,
    #[serde(default)]
    pub server: server::Request,
    /// The time for each command.
    #[serde(default)]
    pub timeout_s: Option<u64>,
}

/// A step's result, with what only `tiebeam render` needs.
#[derive(Default, Serialize, Deserialize)]
pub struct Report {
    #[serde(flatten)]
    pub result: TemplateRolloutStepResult,
    pub refusal: Option<server::Refusal>,
    /// The failed command or the refusal, without any text of a file.
    pub cause: Option<String>,
    /// Whether `--no-reload` has left the files alone, which is no error.
    #[serde(default)]
    pub is_skipped: bool,
    /// Whether the step has written nothing, and only `verify` has failed.
    #[serde(default)]
    pub is_unverified: bool,
}

impl From<TemplateRolloutStepResult> for Report {
    fn from(result: TemplateRolloutStepResult) -> Report {
        Report { result, ..Report::default() }
    }
}

impl Report {
    fn failure(error: String) -> Report {
        let mut report = Report::default();
        report.result.error = Some(error);
        report
    }

    fn skipped(warning: String) -> Report {
        let mut report = Report { is_skipped: true, ..Report::default() };
        report.result.warnings.push(warning);
        report
    }
}

fn run_step(request: &RenderInput) -> Result<Report, String> {
    let unreadable = |error| format!("the record in {}: {error}", request.record_folder.display());
    if request.step == TemplateRolloutStep::Diff {
        // A dry run takes no lock, so that it does not wait for a rollout's commands.
        let record = install_record::read(&request.record_folder).map_err(unreadable)?;
        return Ok(plan::Plan::new(request, &record)?
            .report_with_diff(&record, request.is_standalone)
            .into());
    }
    let Some((lock, folder)) = ServiceLock::acquire(request).map_err(unreadable)? else {
        return Ok(Report::skipped(
            "another run reloads the service, so its files stay".to_owned(),
        ));
    };
    let mut rollout = install::Installer::new(request, lock, folder)?;
    match request.step {
        TemplateRolloutStep::Restore => {
            rollout.undo_install_by_current_job().map(|()| Report::default())
        }
        TemplateRolloutStep::Install => rollout.install(),
        _ => rollout.prepare().map(Report::from),
    }
}

pub fn main() -> ExitCode {
    if std::env::args_os().nth(2).is_some_and(|word| word == hook_commands::AS_USER) {
        return hook_commands::exec_as_user();
    }
    let _ = nix::sys::prctl::set_dumpable(false);
    let _ = setrlimit(Resource::RLIMIT_CORE, 0, 0);
    let input = std::io::read_to_string(std::io::stdin()).unwrap_or_default();
    let Ok(request) = serde_json::from_str::<RenderInput>(&input) else {
        eprintln!("tiebeamd: only the daemon starts `render`");
        return ExitCode::FAILURE;
    };
    let report = run_step(&request).unwrap_or_else(Report::failure);
    if request.is_standalone {
        return standalone::send_report(&report);
    }
    let report = report.result;
    let Some(result_path) = &request.result_path else {
        println!("{}", serde_json::json!(report));
        return ExitCode::SUCCESS;
    };
    let json = serde_json::json!({"output": report}).to_string();
    match tiebeam_os::durable_file::replace_atomically(result_path, json.as_bytes(), 0o600) {
        Ok(()) if report.error.is_none() => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}
