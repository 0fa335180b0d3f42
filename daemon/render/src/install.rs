//! Installs and restores the files of one template.
//!
//! The node's record of the installed versions is written before any file changes. After a crash at
//! any point, each file is therefore complete, is recognized as written by this node, and can be
//! restored.

use super::hook_commands::Hook;
use super::install_record::{
    self, Failure, InstallRecord, LockedRecords, UndoRecord, digest, read_saved_version,
};
use super::plan::{FileChange, Plan, facts_of};
use super::server::{Mode, Refusal};
use super::service_lock::ServiceLock;
use super::target_file_io::{
    self, FileVersion, prefix_error_with_path, remove_file, remove_staged_files,
    rename_staged_file, stage_file, staged_path, staged_path_with_suffix,
};
use super::{RenderInput, Report};
use std::path::{Path, PathBuf};
use std::{fmt, io};
use tiebeam_os::crash_point::crash_point;
use tiebeam_os::durable_file::{ensure_dir, replace_atomically};
use tiebeam_proto::rollout::{COMMAND_TIMEOUT_S, TemplateRolloutStepResult};

/// The folder beside `replaced-files` for the output of failed commands that may quote a secret.
const OUTPUT_FOLDER: &str = "template-output";

pub(crate) struct Installer<'a> {
    request: &'a RenderInput,
    folder: LockedRecords,
    lock: ServiceLock,
    record: InstallRecord,
    /// Whether the service that uses the template's files may have loaded their new versions. If
    /// so, restoring the old files must also run the template's `reload` command.
    has_reloaded: bool,
}

/// The part of an installation that has failed, with its error.
enum Fault {
    Check(String),
    /// `reload` or `verify`, so the new files have reached the service.
    Service(String),
    Other(String),
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Fault::Check(why) | Fault::Service(why) | Fault::Other(why)) = self;
        out.write_str(why)
    }
}

impl From<String> for Fault {
    fn from(why: String) -> Fault {
        Fault::Other(why)
    }
}

impl<'a> Installer<'a> {
    pub fn new(
        request: &'a RenderInput,
        lock: ServiceLock,
        folder: LockedRecords,
    ) -> Result<Installer<'a>, String> {
        let mut record = install_record::read(&request.record_folder)
            .map_err(prefix_error_with_path(&request.record_folder))?;
        // An older version has kept no digests. On a node, a finished installation has passed.
        let has_passed = record.undo.is_some() && !record.is_reload_due && request.reload.is_some();
        if has_passed && record.proven.is_empty() && !request.is_standalone {
            record.prove_own();
        }
        Ok(Installer { request, folder, lock, has_reloaded: record.is_reload_due, record })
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
        let timeout_s = self.request.timeout_s.unwrap_or(COMMAND_TIMEOUT_S);
        command.run(name, staged, is_private.then_some(&log), timeout_s)
    }

    fn run_service_hook(&self, name: &str, command: Option<&Hook>) -> Result<(), String> {
        let command = command.filter(|_| self.request.server.mode != Mode::BeforeStart);
        self.lock.while_reloading(|| self.run_hook(name, command, Path::new("")))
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

    fn write_files(&self, plan: &Plan, early_check: Option<&Hook>) -> Result<(), Fault> {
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
            self.run_hook("check", early_check, &staged(&file.path)).map_err(Fault::Check)?;
        }
        for file in plan.changes() {
            let replaced = match file.new {
                Some(_) => rename_staged_file(&staged(&file.path), &file.path),
                None => remove_file(&file.path),
            };
            replaced.map_err(prefix_error_with_path(&file.path))?;
            crash_point("render.renamed");
        }
        Ok(())
    }

    fn write_and_reload(&mut self, plan: &Plan) -> Result<(), Fault> {
        let request = self.request;
        let early_check =
            request.check.as_ref().filter(|check| check.has_staged_file_placeholder());
        self.write_files(plan, early_check)?;
        let late_check = request.check.as_ref().filter(|_| early_check.is_none());
        self.run_hook("check", late_check, Path::new("")).map_err(Fault::Check)?;
        crash_point("render.checked");
        self.has_reloaded = true;
        self.run_service_hook("reload", request.reload.as_ref()).map_err(Fault::Service)?;
        crash_point("render.reloaded");
        self.run_service_hook("verify", request.verify.as_ref()).map_err(Fault::Service)?;
        Ok(request.peers.check()?)
    }

    /// Restores the old files after a failed installation.
    fn restore_after(&mut self, plan: &Plan, fault: &Fault) -> Report {
        let why = &fault.to_string();
        let has_reached_service = matches!(fault, Fault::Service(_));
        // A step without files only retracts. Its old files are those of the reverted change, so
        // neither this job nor a later one may restore them.
        if self.request.files.is_empty() {
            self.record.undo = None;
            let _ = self.save_record();
            return Report::failure(why.clone());
        }
        self.record.last_failure =
            Some(Failure { job: self.request.job.clone(), error: why.clone() });
        // A full disk must not prevent the restore.
        let _ = self.save_record();
        let mut report = match self.restore() {
            Ok(()) if self.request.is_standalone => {
                let is_down = has_reached_service
                    && self.request.server.mode == Mode::Watch
                    && !self.count_try(plan, why);
                match is_down {
                    true => self.choose_after_failed_verify(plan, why),
                    false => Report::failure(format!("{why}; the old files are in place")),
                }
            }
            Ok(()) => Report::failure(why.clone()),
            Err(Fault::Service(also)) if has_reached_service => {
                self.keep_if_proven(plan, why, &also)
            }
            Err(also) => {
                Report::failure(format!("{why}, and the old files may not be in use: {also}"))
            }
        };
        report.cause = (!matches!(fault, Fault::Other(_))).then(|| why.clone());
        report
    }

    /// Blames the new files only if the service works with the old ones, and says whether it does.
    fn count_try(&mut self, plan: &Plan, why: &str) -> bool {
        let works = self.run_service_hook("verify", self.request.verify.as_ref()).is_ok();
        if works {
            self.record.prove_own();
            self.record.server.is_unverified = false;
            self.record.server.count_failure(self.attempt(plan), why.to_owned());
            let _ = self.save_record();
        }
        works
    }

    /// Two templates that `--no-reload` has given bad files would fail each other's `verify` for
    /// ever. So files that have worked here win over files that never have.
    fn choose_after_failed_verify(&mut self, plan: &Plan, why: &str) -> Report {
        let is_proven = |files| self.record.proven.contains(&digest(files));
        if is_proven(&plan.own)
            && !is_proven(&self.record.own)
            && let Ok(again) = Plan::new(self.request, &self.record)
            && self.save_old_files(&again).is_ok()
            && self.record_undo_state(&again).is_ok()
        {
            return self.keep_if_proven(&again, why, "they fail `verify`");
        }
        let remedy = self.way_out();
        Report::failure(format!(
            "{why}; the old files are in place, and fail `verify` too. {remedy}"
        ))
    }

    fn way_out(&self) -> String {
        let remedy = match self.request.is_standalone {
            true => "write the new ones with `tiebeam render --no-reload`",
            false => "use a `reload` that starts it, such as `systemctl reload-or-restart`",
        };
        format!("If the service is down and cannot start with them, {remedy}")
    }

    /// A service that loads neither set of files may be down because of the old one. If the new
    /// set has worked here before, it stays, so that the service can be started.
    fn keep_if_proven(&mut self, plan: &Plan, why: &str, also: &str) -> Report {
        // The restore may have gone back further than the plan, to before an interrupted step.
        let is_kept = self.record.proven.contains(&digest(&plan.own))
            && Plan::new(self.request, &self.record)
                .is_ok_and(|it| self.write_files(&it, None).is_ok());
        if !is_kept {
            let remedy = self.way_out();
            return Report::failure(format!(
                "{why}, and the old files may not be in use: {also}. {remedy}"
            ));
        }
        self.adopt(plan);
        self.record.undo = None;
        self.record.server.is_unverified = self.request.is_standalone;
        let _ = self.save_record();
        let mut report = Report::failure(format!(
            "{why}. The old files cannot be loaded either, so the new ones stay, which have worked \
             here before. Start the service, and try again"
        ));
        report.result.keeps_new_files = true;
        report
    }

    fn adopt(&mut self, plan: &Plan) {
        self.record.replace_own(plan.own.clone());
        self.record.originals.clone_from(&plan.originals);
        self.record.has_secret = Some(plan.has_secret);
    }

    fn attempt(&self, plan: &Plan) -> String {
        digest(&(&plan.own, &self.request.server.template))
    }

    /// Applies a server's rules. Returns the report if the step ends here.
    fn refusal(&mut self, plan: &Plan) -> Option<Report> {
        let request = &self.request.server;
        let before = self.record.server.clone();
        let replaces_files = plan.changes().any(|file| file.old.is_some());
        let admitted = self.record.server.admit(request, &self.attempt(plan), replaces_files);
        if self.record.server != before {
            // A full disk must not fail a run that changes no file.
            let _ = self.save_record();
        }
        let refusal = admitted.err()?;
        // The files of an interrupted step must not stay for good.
        if refusal != Refusal::Outdated
            && self.record.is_reload_due
            && let Err(why) = self.restore()
        {
            return Some(Report::failure(format!("the old files may not be in use: {why}")));
        }
        let (cause, remedy) = self.record.server.explain(refusal);
        let text = format!("{cause}. {remedy}");
        Some(match request.mode {
            Mode::BeforeStart if refusal != Refusal::Outdated => Report::skipped(text),
            _ => Report {
                refusal: Some(refusal),
                cause: Some(cause.to_owned()),
                ..Report::failure(text)
            },
        })
    }

    /// A service without working files has nothing to lose, and must not wait for others.
    fn needs_turn(&self, plan: &Plan) -> bool {
        let has_worked = self.record.undo.as_ref().is_some_and(|undo| !undo.own.is_empty())
            || !self.record.own.is_empty() && !self.record.is_reload_due;
        self.request.server.lacks_turn
            && has_worked
            && plan.changes().all(|file| file.old.is_some())
    }

    pub fn install(&mut self) -> Result<Report, String> {
        let report = self.install_files()?;
        let request = &self.request.server;
        let must_verify =
            request.mode == Mode::Watch && !request.is_cached && report.refusal.is_none();
        if !must_verify || !self.record.server.is_unverified || report.result.error.is_some() {
            return Ok(report);
        }
        // Without the lock's marker, a service that starts meanwhile waits for its newest files.
        if let Err(why) = self.run_hook("verify", self.request.verify.as_ref(), Path::new("")) {
            let failure = Report::failure(format!("{why}; the files have the present values"));
            return Ok(Report { cause: Some(why), is_unverified: true, ..failure });
        }
        self.record.server.is_unverified = false;
        // On a full disk, the next step only runs `verify` again.
        let _ = self.save_record();
        Ok(report)
    }

    fn install_files(&mut self) -> Result<Report, String> {
        let plan = Plan::new(self.request, &self.record)?;
        let mut report = plan.report(&self.record);
        if self.request.is_standalone {
            if let Some(refusal) = self.refusal(&plan) {
                return Ok(refusal);
            }
            if report.needs_install && self.needs_turn(&plan) {
                return Ok(Report { refusal: Some(Refusal::NoTurn), ..Report::default() });
            }
            if !report.needs_install && self.record.has_secret == Some(plan.has_secret) {
                return Ok(report.into());
            }
        }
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
            if let Err(fault) = self.write_and_reload(&plan) {
                return Ok(self.restore_after(&plan, &fault));
            }
        }
        self.adopt(&plan);
        let has_reloaded =
            self.request.reload.is_some() && self.request.server.mode != Mode::BeforeStart;
        if report.is_changed && has_reloaded {
            self.record.prove_own();
        }
        if report.is_changed {
            self.record.server.is_unverified = self.request.server.mode == Mode::BeforeStart;
        }
        if !self.request.server.is_cached {
            self.record.server.forget_failures();
        }
        self.record.last_failure = None;
        self.record.is_reload_due = false;
        self.save_record()?;
        crash_point("render.finished");
        // Report a change if this job installed the files, even if the current process wrote
        // nothing. An earlier process for the same job may have installed them and been killed
        // before it could report that.
        report.is_changed = self.was_installed_by_current_job();
        Ok(report.into())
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
        self.restore().map_err(|fault| fault.to_string())
    }

    fn restore(&mut self) -> Result<(), Fault> {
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
        self.run_service_hook("reload", reload).map_err(Fault::Service)?;
        self.record = InstallRecord {
            own: undo.own,
            originals: undo.originals,
            has_secret: undo.has_secret,
            is_reload_due: false,
            undo: None,
            ..std::mem::take(&mut self.record)
        };
        Ok(self.save_record()?)
    }
}
