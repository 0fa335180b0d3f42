//! Monitors a plug-in's run inside the shim (its supervisor process). It creates the run's folder,
//! enforces the resource limits and stores the result.

use super::resource_limits::{MEASURE_INTERVAL, describe_exceeded_limit};
use super::result_validation::parse_result;
use super::run_folder::RunFolder;
use super::sandbox::{SandboxSpec, is_landlock_available};
use crate::command::journal::JournalDir;
use crate::command::output_capture::Redactor;
use crate::command::process_tree::ProcessTree;
use crate::command::spec::LaunchSpec;
use std::io;
use std::time::Instant;
use tiebeamd_store::durable_file::replace_atomically;
use zeroize::Zeroizing;

pub(crate) struct Monitor {
    sandbox: SandboxSpec,
    folder: RunFolder,
    redactor: Redactor,
    pub measure_at: Instant,
    exceeded: Option<String>,
}

impl Monitor {
    /// Creates the private folder and the monitor for a plug-in's run. Returns `None` for an
    /// ordinary command, which has no plug-in sandbox.
    pub fn begin(launch: &LaunchSpec, secrets: &[String]) -> io::Result<Option<Monitor>> {
        let Some(sandbox) = &launch.sandbox else { return Ok(None) };
        Ok(Some(Monitor {
            folder: RunFolder::create(sandbox, &launch.account)?,
            sandbox: sandbox.clone(),
            redactor: Redactor::new(secrets.to_vec(), &[]),
            measure_at: Instant::now() + MEASURE_INTERVAL,
            exceeded: None,
        }))
    }

    /// Kills the plug-in's processes if they exceed their limit on memory or process count. Usage
    /// is measured at most once per `MEASURE_INTERVAL`.
    pub fn enforce_limits(&mut self, tree: &ProcessTree) {
        if Instant::now() < self.measure_at {
            return;
        }
        if self.exceeded.is_none() {
            self.exceeded = describe_exceeded_limit(&self.sandbox, &tree.sample_pids());
        }
        if self.exceeded.is_some() {
            tree.kill();
        }
        self.measure_at = Instant::now() + MEASURE_INTERVAL;
    }

    pub fn missing_landlock_warning(&self) -> Option<String> {
        let text = "this kernel has no Landlock, so only its system user confined the program";
        (!is_landlock_available()).then(|| text.to_owned())
    }

    /// Stores the program's result durably in the command's directory.
    ///
    /// # Errors
    /// The reason why the run has failed, whatever its exit status.
    pub fn finish(mut self, dir: &JournalDir) -> Result<(), String> {
        if let Some(limit) = self.exceeded {
            return Err(format!("it was killed: {limit}"));
        }
        let bytes = self.folder.read_result();
        let bytes = bytes.map_err(|error| format!("its result cannot be read: {error}"))?;
        let parsed = parse_result(&bytes, self.sandbox.may_merge, &mut self.redactor)?;
        let Some(result) = parsed else { return Ok(()) };
        let json = Zeroizing::new(serde_json::to_vec(&result).unwrap_or_default());
        replace_atomically(&dir.result_path(), &json, 0o600)
            .map_err(|error| format!("its result cannot be kept: {}", error.source))?;
        result.error.map_or(Ok(()), Err)
    }
}
