//! Compares, installs and restores the files of one template.
//!
//! The node's record of the installed versions is written before any file changes. After a crash at
//! any point, each file is therefore complete, is recognized as written by this node, and can be
//! restored.

use super::TemplateRolloutSubprocessInput;
use super::hook_commands::TemplateHookCommand;
use super::install_record::{
    LockedTemplateInstallRecordDir, OwnVersions, TemplateInstallRecord, TemplateUndoRecord,
};
use super::render::{READABLE_BY_OTHERS, RenderedTemplateFile};
use super::target_file_io::{
    self, ExistingTemplateTargetFile, rename_staged_file, stage_file, staged_path,
};
use std::io;
use std::path::Path;
use tiebeam_proto::rollout::{TemplateRolloutStep, TemplateRolloutStepResult};
use tiebeamd_store::crash_point::crash_point;
use tiebeamd_store::durable_file::{ensure_dir, replace_atomically};

const DIFF_CHARS_MAX: usize = 12_000;

pub(super) struct ManagedFileInstaller<'a> {
    request: &'a TemplateRolloutSubprocessInput,
    folder: LockedTemplateInstallRecordDir,
    record: TemplateInstallRecord,
    /// Whether the service that uses the template's files may have loaded their new versions. If
    /// so, restoring the old files must also run the template's `reload` command.
    has_reloaded: bool,
}

fn prefix_error_with_path(path: &Path) -> impl Fn(io::Error) -> String + use<'_> {
    move |error| format!("{}: {error}", path.display())
}

fn expected_file_versions(files: &[RenderedTemplateFile]) -> OwnVersions {
    files.iter().map(|file| (file.path.clone(), vec![Some(file.facts.clone())])).collect()
}

fn is_up_to_date(file: &RenderedTemplateFile, old: Option<&ExistingTemplateTargetFile>) -> bool {
    old.is_some_and(|old| old.facts == file.facts)
}

/// Describes the change of one file as a unified diff. The diff is omitted unless both versions are
/// world-readable, because any other file may contain a secret.
fn describe_change(
    file: &RenderedTemplateFile,
    old: Option<&ExistingTemplateTargetFile>,
) -> String {
    let path = file.path.to_string_lossy();
    let mut versions = old.map(|old| &old.facts).into_iter().chain([&file.facts]);
    if versions.any(|facts| facts.mode & READABLE_BY_OTHERS == 0) {
        return format!("{path} changes, and is not for others to read\n");
    }
    if old.is_some_and(|old| old.facts.sha256 == file.facts.sha256) {
        return format!("{path} gets another owner or mode\n");
    }
    let before = String::from_utf8_lossy(old.map_or(&[][..], |old| &old.content));
    let diff = similar::TextDiff::from_lines(&*before, file.content.as_str());
    diff.unified_diff().header(&path, &path).to_string()
}

fn run_optional_hook_command(
    name: &str,
    command: Option<&TemplateHookCommand>,
) -> Result<(), String> {
    command.map_or(Ok(()), |command| command.run(name, Path::new("")))
}

impl<'a> ManagedFileInstaller<'a> {
    pub fn new(
        request: &'a TemplateRolloutSubprocessInput,
        folder: LockedTemplateInstallRecordDir,
    ) -> Result<ManagedFileInstaller<'a>, String> {
        let record = folder.read().map_err(prefix_error_with_path(&request.record_folder))?;
        Ok(ManagedFileInstaller { request, folder, has_reloaded: record.is_reload_due, record })
    }

    fn save_record(&self) -> Result<(), String> {
        self.folder.write(&self.record).map_err(prefix_error_with_path(&self.request.record_folder))
    }

    /// The reason not to overwrite the file on disk, if it was created or edited outside of this
    /// template.
    fn overwrite_refusal_reason(
        &self,
        file: &RenderedTemplateFile,
        old: Option<&ExistingTemplateTargetFile>,
    ) -> Option<&'static str> {
        match self.record.own.get(&file.path) {
            _ if is_up_to_date(file, old) => None,
            Some(own) if own.contains(&old.map(|old| old.facts.clone())) => None,
            Some(_) => Some("has been changed by somebody else"),
            None if old.is_none_or(|old| old.facts.sha256 == file.facts.sha256) => None,
            None => Some("exists with other content"),
        }
    }

    fn read_old_files(
        &self,
        files: &[RenderedTemplateFile],
    ) -> Result<Vec<Option<ExistingTemplateTargetFile>>, String> {
        let read = |file: &RenderedTemplateFile| {
            let old = target_file_io::read_file(&file.path)
                .map_err(prefix_error_with_path(&file.path))?;
            match self.overwrite_refusal_reason(file, old.as_ref()).filter(|_| !self.request.force)
            {
                Some(why) => {
                    Err(format!("{} {why}; `force: true` overwrites it", file.path.display()))
                }
                None => Ok(old),
            }
        };
        files.iter().map(read).collect()
    }

    fn build_change_report(
        &self,
        files: &[RenderedTemplateFile],
        olds: &[Option<ExistingTemplateTargetFile>],
    ) -> TemplateRolloutStepResult {
        let mut changed = files
            .iter()
            .zip(olds)
            .filter(|(file, old)| !is_up_to_date(file, old.as_ref()))
            .peekable();
        let mut report = TemplateRolloutStepResult::default();
        report.is_changed = changed.peek().is_some() || self.record.is_reload_due;
        report.needs_install =
            report.is_changed || self.record.own != expected_file_versions(files);
        if self.request.step == TemplateRolloutStep::Diff {
            let diff: String =
                changed.map(|(file, old)| describe_change(file, old.as_ref())).collect();
            report.diff = diff.chars().take(DIFF_CHARS_MAX).collect();
        }
        report
    }

    pub fn compare_with_disk(
        &self,
        files: &[RenderedTemplateFile],
    ) -> Result<TemplateRolloutStepResult, String> {
        Ok(self.build_change_report(files, &self.read_old_files(files)?))
    }

    fn back_up_overwritten_file(
        &self,
        path: &Path,
        old: &ExistingTemplateTargetFile,
    ) -> io::Result<()> {
        let folder = &self.request.replaced_folder;
        let name = format!("{}{}", self.request.job, path.to_string_lossy().replace('/', "-"));
        let name = &name[..name.floor_char_boundary(200)];
        let kept = ensure_dir(folder, 0o700)
            .and_then(|()| replace_atomically(&folder.join(name), &old.content, 0o600));
        kept.map_err(|error| error.source)
    }

    /// Saves the current files and an undo record, before any file is replaced. If an earlier
    /// installation was interrupted, the undo record keeps the files from before that installation.
    fn record_undo_state(
        &mut self,
        files: &[RenderedTemplateFile],
        olds: &[Option<ExistingTemplateTargetFile>],
    ) -> Result<(), String> {
        let job = self.request.job.clone();
        let unfinished = self.record.undo.take().filter(|_| self.record.is_reload_due);
        let mut undo = match unfinished {
            Some(undo) => TemplateUndoRecord { job, ..undo },
            None => {
                TemplateUndoRecord { job, files: Default::default(), own: self.record.own.clone() }
            }
        };
        for (file, old) in files.iter().zip(olds) {
            if let Some(old) = old {
                if self.overwrite_refusal_reason(file, Some(old)).is_some() {
                    self.back_up_overwritten_file(&file.path, old)
                        .map_err(prefix_error_with_path(&self.request.replaced_folder))?;
                }
                self.folder
                    .write_file(&old.facts.sha256, &old.content)
                    .map_err(prefix_error_with_path(&self.request.record_folder))?;
            }
            let old = old.as_ref().map(|old| old.facts.clone());
            let oldest = undo.files.entry(file.path.clone()).or_insert(old.clone()).clone();
            self.record.own.insert(file.path.clone(), vec![oldest, old, Some(file.facts.clone())]);
        }
        self.record.undo = Some(undo);
        self.record.is_reload_due = true;
        self.save_record()
    }

    fn write_and_reload(&mut self, changed: &[&RenderedTemplateFile]) -> Result<(), String> {
        let request = self.request;
        for file in changed {
            stage_file(&file.path, file.content.as_bytes(), &file.facts)
                .map_err(prefix_error_with_path(&file.path))?;
            crash_point("render.staged");
        }
        let early_check =
            request.check.as_ref().filter(|check| check.has_staged_file_placeholder());
        if let Some((check, file)) = early_check.zip(changed.first()) {
            check.run("check", &staged_path(&file.path))?;
        }
        for file in changed {
            rename_staged_file(&file.path).map_err(prefix_error_with_path(&file.path))?;
            crash_point("render.renamed");
        }
        run_optional_hook_command(
            "check",
            request.check.as_ref().filter(|_| early_check.is_none()),
        )?;
        crash_point("render.checked");
        self.has_reloaded = true;
        run_optional_hook_command("reload", request.reload.as_ref())?;
        crash_point("render.reloaded");
        run_optional_hook_command("verify", request.verify.as_ref())?;
        request.peers.check()
    }

    pub fn install(
        &mut self,
        files: &[RenderedTemplateFile],
    ) -> Result<TemplateRolloutStepResult, String> {
        let olds = self.read_old_files(files)?;
        let mut report = self.build_change_report(files, &olds);
        if report.is_changed {
            self.record_undo_state(files, &olds)?;
            crash_point("render.recorded");
            let changed =
                files.iter().zip(&olds).filter(|(file, old)| !is_up_to_date(file, old.as_ref()));
            let written = self.write_and_reload(&Vec::from_iter(changed.map(|(file, _)| file)));
            written.map_err(|why| match self.restore() {
                Ok(()) => why,
                Err(also) => format!("{why}, and the old files may not be in use: {also}"),
            })?;
        }
        self.record.own = expected_file_versions(files);
        self.record.is_reload_due = false;
        self.save_record()?;
        crash_point("render.finished");
        // Report a change if this job installed the files, even if the current process wrote
        // nothing. An earlier process for the same job may have installed them and been killed
        // before it could report that.
        report.is_changed = self.was_installed_by_current_job();
        Ok(report)
    }

    fn was_installed_by_current_job(&self) -> bool {
        self.record.undo.as_ref().is_some_and(|undo| undo.job == self.request.job)
    }

    pub fn undo_install_by_current_job(&mut self) -> Result<(), String> {
        let Some(undo) = self.record.undo.as_ref().filter(|_| self.was_installed_by_current_job())
        else {
            return Ok(());
        };
        for (path, old) in &undo.files {
            self.record.own.entry(path.clone()).or_default().push(old.clone());
        }
        self.record.is_reload_due = true;
        self.has_reloaded = true;
        self.save_record()?;
        self.restore()
    }

    fn restore(&mut self) -> Result<(), String> {
        let Some(undo) = self.record.undo.clone() else { return Ok(()) };
        for (path, old) in &undo.files {
            let found = target_file_io::read_file(path).ok();
            let is_own = |file: &&ExistingTemplateTargetFile| {
                self.record.own.get(path).is_some_and(|own| own.contains(&Some(file.facts.clone())))
            };
            if let Some(edited) = found.iter().flatten().find(|file| !is_own(file)) {
                self.back_up_overwritten_file(path, edited)
                    .map_err(prefix_error_with_path(&self.request.replaced_folder))?;
            }
            let now = found.map(|found| found.map(|file| file.facts));
            let restored = match old {
                _ if now.as_ref() == Some(old) => Ok(()),
                None => target_file_io::remove_file(path),
                Some(facts) => (self.folder.read_previous_content(facts))
                    .and_then(|content| stage_file(path, &content, facts))
                    .and_then(|()| rename_staged_file(path)),
            };
            restored
                .and_then(|()| target_file_io::remove_file(&staged_path(path)))
                .map_err(prefix_error_with_path(path))?;
            crash_point("render.restored");
        }
        run_optional_hook_command(
            "reload",
            self.request.reload.as_ref().filter(|_| self.has_reloaded),
        )?;
        self.record = TemplateInstallRecord { own: undo.own, is_reload_due: false, undo: None };
        self.save_record()
    }
}
