//! Installs and restores the files of one template.
//!
//! The node's record of the installed versions is written before any file changes. After a crash at
//! any point, each file is therefore complete, is recognized as written by this node, and can be
//! restored.

use super::RenderInput;
use super::hook_commands::Hook;
use super::install_record::{
    self, Failure, InstallRecord, LockedRecords, UndoRecord, read_saved_version,
};
use super::plan::{FileChange, Plan, facts_of};
use super::target_file_io::{
    self, FileVersion, prefix_error_with_path, remove_file, remove_staged_files,
    rename_staged_file, stage_file, staged_path, staged_path_with_suffix,
};
use std::io;
use std::path::{Path, PathBuf};
use tiebeam_os::crash_point::crash_point;
use tiebeam_os::durable_file::{ensure_dir, replace_atomically};
use tiebeam_proto::rollout::TemplateRolloutStepResult;

/// The folder beside `replaced-files` for the output of failed commands that may quote a secret.
const OUTPUT_FOLDER: &str = "template-output";

pub(crate) struct Installer<'a> {
    request: &'a RenderInput,
    folder: LockedRecords,
    record: InstallRecord,
    /// Whether the service that uses the template's files may have loaded their new versions. If
    /// so, restoring the old files must also run the template's `reload` command.
    has_reloaded: bool,
}

impl<'a> Installer<'a> {
    pub fn new(request: &'a RenderInput, folder: LockedRecords) -> Result<Installer<'a>, String> {
        let record = install_record::read(&request.record_folder)
            .map_err(prefix_error_with_path(&request.record_folder))?;
        Ok(Installer { request, folder, has_reloaded: record.is_reload_due, record })
    }

    fn save_record(&self) -> Result<(), String> {
        self.folder.write(&self.record).map_err(prefix_error_with_path(&self.request.record_folder))
    }

    fn run_hook(&self, name: &str, command: Option<&Hook>, staged: &Path) -> Result<(), String> {
        let Some(command) = command else { return Ok(()) };
        let had_secret = self.record.undo.as_ref().is_some_and(|it| it.has_secret == Some(true));
        let template = self.request.record_folder.file_name().unwrap_or_default().display();
        let folder = self.request.replaced_folder.with_file_name(OUTPUT_FOLDER);
        let log = folder.join(format!("{template}.{name}.log"));
        let has_secret = |sibling| {
            let record = install_record::read(&self.request.record_folder.with_file_name(sibling));
            record.is_ok_and(|record| record.may_have_secret())
        };
        let is_private = had_secret
            || self.record.may_have_secret()
            || self.request.siblings.iter().any(has_secret);
        command.run(name, staged, is_private.then_some(&log))
    }

    pub fn prepare(&self) -> Result<TemplateRolloutStepResult, String> {
        if let Some(Failure { job, error }) = &self.record.last_failure
            && self.request.unreported_job.as_ref() == Some(job)
        {
            return Err(format!("in job {job}: {error}"));
        }
        Ok(Plan::new(self.request, &self.record)?.report(&self.record))
    }

    fn backup_path(&self, path: &Path) -> PathBuf {
        let name = format!("{}{}", self.request.job, path.to_string_lossy().replace('/', "-"));
        self.request.replaced_folder.join(&name[..name.floor_char_boundary(200)])
    }

    fn back_up_overwritten_file(&self, path: &Path, old: &FileVersion) -> io::Result<()> {
        let kept = ensure_dir(&self.request.replaced_folder, 0o700)
            .and_then(|()| replace_atomically(&self.backup_path(path), &old.content, 0o600));
        kept.map_err(|error| error.source)
    }

    /// A lost file that is written as it was stays after a failure. Its service may be down for
    /// lack of it, and then `reload` fails.
    fn version_to_restore<'b>(&self, file: &'b FileChange) -> &'b Option<FileVersion> {
        let is_as_it_was = self.record.own.get(&file.path) == Some(&vec![facts_of(&file.new)]);
        if file.old.is_none() && is_as_it_was { &file.new } else { &file.old }
    }

    fn save_old_files(&self, plan: &Plan) -> Result<(), String> {
        for file in &plan.files {
            let Some(old) = self.version_to_restore(file) else { continue };
            if file.needs_backup && file.is_needed() {
                self.back_up_overwritten_file(&file.path, old)
                    .map_err(prefix_error_with_path(&self.request.replaced_folder))?;
            }
            self.folder
                .write_file(&old.facts.sha256, &old.content)
                .map_err(prefix_error_with_path(&self.request.record_folder))?;
        }
        Ok(())
    }

    /// Saves an undo record, before any file is replaced. If an earlier installation was
    /// interrupted, the undo record keeps the files from before that installation.
    fn record_undo_state(&mut self, plan: &Plan) -> Result<(), String> {
        let had_secret = self.record.may_have_secret();
        let unfinished = self.record.undo.take().filter(|_| self.record.is_reload_due);
        let mut undo = unfinished.unwrap_or_else(|| UndoRecord {
            own: self.record.own.clone(),
            originals: self.record.originals.clone(),
            has_secret: Some(had_secret),
            ..UndoRecord::default()
        });
        undo.job.clone_from(&self.request.job);
        for file in &plan.files {
            let old = facts_of(&file.old);
            let kept = facts_of(self.version_to_restore(file));
            let oldest = undo.files.entry(file.path.clone()).or_insert(kept).clone();
            if let Some(xattrs) = file.old.as_ref().and_then(|old| old.xattrs.clone()) {
                undo.xattrs.entry(file.path.clone()).or_insert(xattrs);
            }
            self.record.own.insert(file.path.clone(), vec![oldest, old, facts_of(&file.new)]);
        }
        self.record.originals.extend(plan.originals.clone());
        self.record.has_secret = Some(had_secret || plan.has_secret);
        self.record.undo = Some(undo);
        self.record.is_reload_due = true;
        self.save_record()
    }

    fn write_and_reload(&mut self, plan: &Plan) -> Result<(), String> {
        let request = self.request;
        let early_check =
            request.check.as_ref().filter(|check| check.has_staged_file_placeholder());
        let staged = if early_check.is_some() { staged_path_with_suffix } else { staged_path };
        for file in &plan.files {
            remove_staged_files(&file.path).map_err(prefix_error_with_path(&file.path))?;
        }
        for file in plan.changes() {
            let Some(new) = &file.new else { continue };
            stage_file(&staged(&file.path), new).map_err(prefix_error_with_path(&file.path))?;
            crash_point("render.staged");
        }
        if let Some(file) = plan.changes().find(|file| plan.own.contains_key(&file.path)) {
            self.run_hook("check", early_check, &staged(&file.path))?;
        }
        for file in plan.changes() {
            let replaced = match file.new {
                Some(_) => rename_staged_file(&staged(&file.path), &file.path),
                None => remove_file(&file.path),
            };
            replaced.map_err(prefix_error_with_path(&file.path))?;
            crash_point("render.renamed");
        }
        let none = Path::new("");
        self.run_hook("check", request.check.as_ref().filter(|_| early_check.is_none()), none)?;
        crash_point("render.checked");
        self.has_reloaded = true;
        self.run_hook("reload", request.reload.as_ref(), none)?;
        crash_point("render.reloaded");
        self.run_hook("verify", request.verify.as_ref(), none)?;
        request.peers.check()
    }

    /// Restores the old files after a failed installation, and returns the whole error.
    fn restore_after(&mut self, why: String) -> String {
        // A step without files only retracts. Its old files are those of the reverted change, so
        // neither this job nor a later one may restore them.
        if self.request.files.is_empty() {
            self.record.undo = None;
            let _ = self.save_record();
            return why;
        }
        self.record.last_failure =
            Some(Failure { job: self.request.job.clone(), error: why.clone() });
        // A full disk must not prevent the restore.
        let _ = self.save_record();
        match self.restore() {
            Ok(()) if self.request.is_standalone => format!("{why}; the old files are in place"),
            Ok(()) => why,
            Err(also) => format!("{why}, and the old files may not be in use: {also}"),
        }
    }

    pub fn install(&mut self) -> Result<TemplateRolloutStepResult, String> {
        let plan = Plan::new(self.request, &self.record)?;
        let mut report = plan.report(&self.record);
        self.save_old_files(&plan)?;
        let forced = plan.changes().filter(|it| it.needs_backup && plan.own.contains_key(&it.path));
        report.warnings.extend(forced.map(|FileChange { path, .. }| {
            format!(
                "a copy of the overwritten {} is in {}",
                path.display(),
                self.backup_path(path).display()
            )
        }));
        if report.is_changed {
            self.record_undo_state(&plan)?;
            crash_point("render.recorded");
            self.write_and_reload(&plan).map_err(|why| self.restore_after(why))?;
        }
        self.record.replace_own(plan.own);
        self.record.originals = plan.originals;
        self.record.has_secret = Some(plan.has_secret);
        self.record.last_failure = None;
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
            let is_own = |file: &&FileVersion| {
                self.record.own.get(path).is_some_and(|own| own.contains(&Some(file.facts.clone())))
            };
            if let Some(edited) = found.iter().flatten().find(|file| !is_own(file)) {
                self.back_up_overwritten_file(path, edited)
                    .map_err(prefix_error_with_path(&self.request.replaced_folder))?;
            }
            let now = found.map(|found| found.map(|file| file.facts));
            let restored = match old {
                _ if now.as_ref() == Some(old) => Ok(()),
                None => remove_file(path),
                Some(facts) => {
                    read_saved_version(&self.request.record_folder, facts, undo.xattrs.get(path))
                        .and_then(|version| stage_file(&staged_path(path), &version))
                        .and_then(|()| rename_staged_file(&staged_path(path), path))
                }
            };
            restored
                .and_then(|()| remove_staged_files(path))
                .map_err(prefix_error_with_path(path))?;
            crash_point("render.restored");
        }
        let reload = self.request.reload.as_ref().filter(|_| self.has_reloaded);
        self.run_hook("reload", reload, Path::new(""))?;
        self.record = InstallRecord {
            own: undo.own,
            originals: undo.originals,
            has_secret: undo.has_secret,
            last_failure: self.record.last_failure.take(),
            former: std::mem::take(&mut self.record.former),
            is_reload_due: false,
            undo: None,
        };
        self.save_record()
    }
}
