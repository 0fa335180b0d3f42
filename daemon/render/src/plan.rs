//! Decides what a step would change on this node, from the rendered texts, the disk and the node's
//! record. Nothing is written here.

use super::install_record::{InstallRecord, Original, OwnVersions, read_saved_version};
use super::render::{READABLE_BY_OTHERS, RenderedFile, render_files};
use super::target_file_io::{FileVersion, Fingerprint, prefix_error_with_path, read_file};
use super::{FileSpec, RenderInput};
use nix::unistd::{Group, User};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tiebeam_proto::rollout::{TemplateRolloutStep, TemplateRolloutStepResult};

/// The limit for a node's diff, which goes into the job's record.
const DIFF_CHARS_MAX: usize = 12_000;

/// The present and the wanted version of a file. `None` stands for an absent file.
pub(crate) struct FileChange {
    pub path: PathBuf,
    pub old: Option<FileVersion>,
    pub new: Option<FileVersion>,
    /// Whether the old version goes into `replaced-files`.
    pub needs_backup: bool,
}

#[derive(Default)]
pub(crate) struct Plan {
    pub files: Vec<FileChange>,
    /// The record's `own` and `originals` after the installation.
    pub own: OwnVersions,
    pub originals: BTreeMap<PathBuf, Original>,
    pub has_secret: bool,
    warnings: Vec<String>,
    /// A dry run reports a foreign file together with the diff that `force` would make.
    refusal: Option<String>,
}

pub(crate) fn facts_of(version: &Option<FileVersion>) -> Option<Fingerprint> {
    version.as_ref().map(|version| version.facts.clone())
}

fn describe_access(version: &Option<FileVersion>) -> String {
    let Some(Fingerprint { uid, gid, mode, .. }) = facts_of(version) else {
        return "absent".to_owned();
    };
    let user = User::from_uid(uid.into()).ok().flatten().map_or(uid.to_string(), |it| it.name);
    let group = Group::from_gid(gid.into()).ok().flatten().map_or(gid.to_string(), |it| it.name);
    format!("{user}:{group} {mode:04o}")
}

impl FileChange {
    pub fn is_needed(&self) -> bool {
        facts_of(&self.old) != facts_of(&self.new)
    }

    /// A unified diff, and the old and new owner and mode. The diff is omitted unless both versions
    /// are world-readable, because any other file may contain a secret.
    fn describe(&self) -> String {
        let path = self.path.to_string_lossy();
        let versions = [&self.old, &self.new];
        let [old, new] = versions
            .map(|it| String::from_utf8_lossy(it.as_ref().map_or(&[][..], |it| &it.content)));
        let is_private =
            versions.into_iter().flatten().any(|it| it.facts.mode & READABLE_BY_OTHERS == 0);
        let mut text = if old != new && is_private {
            format!("{path} changes, and is not for others to read\n")
        } else {
            let diff = similar::TextDiff::from_lines(&*old, &*new);
            diff.unified_diff().header(&path, &path).to_string()
        };
        let [old, new] = versions.map(describe_access);
        if old != new || is_private {
            text.push_str(&format!("{path}: {old} → {new}\n"));
        }
        text
    }
}

/// Keeps whole lines up to `chars_max`, and says how many follow.
fn cut(path: &Path, diff: String, chars_max: usize) -> String {
    let Some((end, _)) = diff.char_indices().nth(chars_max) else { return diff };
    let (kept, rest) = diff.split_at(diff[..end].rfind('\n').map_or(0, |at| at + 1));
    format!(
        "{kept}… {} more lines of the diff of {} are left out\n",
        rest.lines().count(),
        path.display()
    )
}

/// Gives a rendered text its owner, mode and attributes. A file with a secret inherits nothing,
/// because whoever could read the old file was not chosen to read the secret.
fn new_version(
    spec: &FileSpec,
    rendered: RenderedFile,
    old: Option<&FileVersion>,
    original: Option<&Original>,
) -> FileVersion {
    let inherits = !rendered.has_secret;
    let adopted = original.filter(|_| inherits).and_then(|original| original.facts.as_ref());
    let uid = adopted.filter(|_| spec.adopts_owner).map_or(spec.uid, |it| it.uid);
    let gid = adopted.filter(|_| spec.adopts_group).map_or(spec.gid, |it| it.gid);
    let mode = spec.mode.unwrap_or(match adopted {
        Some(it) if (it.uid, it.gid) == (uid, gid) => it.mode,
        // A setuid bit must not pass to another owner.
        Some(it) => it.mode & 0o777,
        None if inherits => 0o644,
        None => 0o600,
    });
    let xattrs = old.map(|old| &old.xattrs).or(original.map(|original| &original.xattrs));
    let content = rendered.content.into_bytes();
    FileVersion {
        facts: Fingerprint::new(&content, uid, gid, mode),
        content,
        xattrs: xattrs.filter(|_| inherits).cloned().flatten(),
    }
}

/// The reason not to overwrite a file that was created or edited outside of this template.
fn foreign_reason(
    own: Option<&Vec<Option<Fingerprint>>>,
    old: &Fingerprint,
    new: &Fingerprint,
) -> Option<&'static str> {
    match own {
        Some(own) if old == new || own.iter().flatten().any(|version| version == old) => None,
        Some(_) => Some("has been changed by somebody else"),
        None if old.sha256 == new.sha256 => None,
        None => Some("exists with other content"),
    }
}

impl Plan {
    pub fn new(request: &RenderInput, record: &InstallRecord) -> Result<Plan, String> {
        let mut plan = Plan::default();
        for (spec, rendered) in request.files.iter().zip(render_files(request)?) {
            plan.add_rendered(request, record, spec, rendered)?;
        }
        for (path, since) in &request.retracted {
            if !plan.own.contains_key(path)
                && let Err(why) = plan.add_retracted(&request.record_folder, record, path, *since)
            {
                plan.warnings.push(format!("{} stays: {why}", path.display()));
            }
        }
        Ok(plan)
    }

    fn add_rendered(
        &mut self,
        request: &RenderInput,
        record: &InstallRecord,
        spec: &FileSpec,
        rendered: RenderedFile,
    ) -> Result<(), String> {
        let path = &spec.path;
        let old = read_file(path).map_err(prefix_error_with_path(path))?;
        let own = record.own.get(path);
        let mut original = match own {
            Some(_) => record.originals.get(path).cloned(),
            // An older daemon does not say whether the template names an owner.
            None if request.revision == 0 => None,
            None => Some(Original {
                facts: facts_of(&old),
                xattrs: old.as_ref().and_then(|old| old.xattrs.clone()),
                revision: request.revision,
            }),
        };
        if let Some((original, since)) = original.as_mut().zip(request.retracted.get(path))
            && original.revision >= *since
        {
            // The file was to be taken back, so it is now there because of this revision.
            original.revision = request.revision;
        }
        self.has_secret |= rendered.has_secret;
        self.warnings.extend(rendered.warning.iter().map(|it| format!("{}: {it}", path.display())));
        let new = new_version(spec, rendered, old.as_ref(), original.as_ref());
        let former = record.former.get(path).filter(|it| it.contains(&facts_of(&old)));
        let known = own.or(former);
        let foreign = old.as_ref().and_then(|old| foreign_reason(known, &old.facts, &new.facts));
        if let Some(why) = foreign.filter(|_| !request.force) {
            let shown = path.display();
            let remedy =
                if request.is_standalone { "--force" } else { "template_apply with `force: true`" };
            let refusal = format!("{shown} {why}; {remedy} overwrites it");
            if request.step != TemplateRolloutStep::Diff {
                return Err(refusal);
            }
            self.refusal.get_or_insert(refusal);
        }
        self.own.insert(path.clone(), vec![Some(new.facts.clone())]);
        self.originals.extend(original.map(|original| (path.clone(), original)));
        let needs_backup = foreign.is_some();
        self.files.push(FileChange { path: path.clone(), old, new: Some(new), needs_backup });
        Ok(())
    }

    /// Plans to put back what was at `path` before the revision `since`, or says why it stays.
    fn add_retracted(
        &mut self,
        record_folder: &Path,
        record: &InstallRecord,
        path: &Path,
        since: u64,
    ) -> Result<(), String> {
        let old = read_file(path).map_err(|error| error.to_string())?;
        let original = record.originals.get(path).filter(|original| original.revision >= since);
        let Some((own, original)) = record.own.get(path).zip(original) else {
            let why = "this node has no record that the reverted change wrote it";
            return old.map_or(Ok(()), |_| Err(why.to_owned()));
        };
        if old.is_some() && !own.contains(&facts_of(&old)) {
            return Err("it has been changed by somebody else".to_owned());
        }
        let read = |facts| read_saved_version(record_folder, facts, original.xattrs.as_ref());
        let new = original.facts.as_ref().map(read).transpose();
        let new = new.map_err(|error| format!("the copy of the original: {error}"))?;
        self.files.push(FileChange { path: path.to_owned(), old, new, needs_backup: true });
        Ok(())
    }

    pub fn changes(&self) -> impl Iterator<Item = &FileChange> {
        self.files.iter().filter(|file| file.is_needed())
    }

    pub fn report(&self, record: &InstallRecord) -> TemplateRolloutStepResult {
        let mut report = TemplateRolloutStepResult::default();
        report.is_changed = self.changes().next().is_some() || record.is_reload_due;
        report.needs_install =
            report.is_changed || record.own != self.own || record.originals != self.originals;
        report.warnings.clone_from(&self.warnings);
        report
    }

    pub fn report_with_diff(
        &self,
        record: &InstallRecord,
        is_whole: bool,
    ) -> TemplateRolloutStepResult {
        let mut report = self.report(record);
        let share = DIFF_CHARS_MAX / self.changes().count().max(1);
        let diffs = Vec::from_iter(self.changes().map(|file| (file, file.describe())));
        let fits = diffs.iter().map(|(_, it)| it.chars().count()).sum::<usize>() <= DIFF_CHARS_MAX;
        for (file, diff) in diffs {
            report.diff += &if is_whole || fits { diff } else { cut(&file.path, diff, share) };
        }
        report.error.clone_from(&self.refusal);
        report
    }
}
