//! Confines a plug-in's program with Landlock. The program can read everything except the hidden
//! folders, and can write only to its own folders and to those that the plug-in declares.
//!
//! Landlock has no deny rules. To hide a folder, this module allows all its siblings, and the
//! siblings of each of its ancestors.

use landlock::{
    ABI, Access, AccessFs, BitFlags, CompatLevel, Compatible, PathBeneath, PathFd, Ruleset,
    RulesetAttr, RulesetCreated, RulesetCreatedAttr, RulesetError, Scope,
};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};

/// The Landlock ABI version whose access rights are enforced. Later versions also restrict `ioctl`
/// on devices, which would break read-only tools such as smartctl.
const RIGHTS_OF: ABI = ABI::V3;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SandboxSpec {
    /// The folder for the run's `HOME`, `TMPDIR` and result. The shim creates and removes it.
    pub run_folder: PathBuf,
    /// The folders that the program cannot read, by their canonical paths.
    pub hidden: Vec<PathBuf>,
    pub writes: Vec<PathBuf>,
    pub may_merge: bool,
    pub memory_mib: u64,
    pub processes: u64,
}

/// Whether the kernel has Landlock, and no filter of system calls forbids it.
pub fn is_landlock_available() -> bool {
    let ruleset = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    ruleset.handle_access(AccessFs::from_all(ABI::V1)).and_then(Ruleset::create).is_ok()
}

/// Adds a Landlock rule that grants `rights` at and below `path`. A path that cannot be opened is
/// skipped, because the program could not open it either.
fn add_path_rule(
    rules: &mut RulesetCreated,
    path: &Path,
    rights: BitFlags<AccessFs>,
) -> Result<(), RulesetError> {
    let Ok(handle) = PathFd::new(path) else { return Ok(()) };
    let rights = if path.is_dir() { rights } else { rights & AccessFs::from_file(RIGHTS_OF) };
    rules.add_rule(PathBeneath::new(handle, rights)).map(drop)
}

impl SandboxSpec {
    pub(crate) fn home(&self) -> PathBuf {
        self.run_folder.join("home")
    }

    pub(crate) fn temporary_folder(&self) -> PathBuf {
        self.run_folder.join("tmp")
    }

    pub(crate) fn result_file(&self) -> PathBuf {
        self.run_folder.join("result.json")
    }

    fn allow_reading_except_hidden(
        &self,
        rules: &mut RulesetCreated,
        folder: &Path,
    ) -> Result<(), RulesetError> {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let path = entry.path();
            // Skip hidden folders and symbolic links. A rule for a link would apply to its target,
            // which may be hidden.
            if entry.file_type().is_ok_and(|kind| kind.is_symlink()) || self.hidden.contains(&path)
            {
                continue;
            }
            match self.hidden.iter().any(|hidden| hidden.starts_with(&path)) {
                true => self.allow_reading_except_hidden(rules, &path)?,
                false => add_path_rule(rules, &path, AccessFs::from_read(RIGHTS_OF))?,
            }
        }
        Ok(())
    }

    /// Builds the Landlock rules. Call this before switching to the program's user, because the
    /// paths must be opened with the daemon's permissions. With `scopes_signals`, the program
    /// cannot signal the daemon or other plug-in runs that have the same user.
    pub(crate) fn build_rules(&self, scopes_signals: bool) -> Result<RulesetCreated, RulesetError> {
        let all = AccessFs::from_all(RIGHTS_OF);
        let mut ruleset = Ruleset::default().handle_access(all)?;
        if scopes_signals {
            ruleset = ruleset.scope(Scope::Signal)?;
        }
        let mut rules = ruleset.create()?;
        // Allow listing every directory. Interpreters list directories while they search for
        // modules, and file names are not secret.
        add_path_rule(&mut rules, Path::new("/"), AccessFs::ReadDir.into())?;
        self.allow_reading_except_hidden(&mut rules, Path::new("/"))?;
        let own = [self.home(), self.temporary_folder(), self.result_file(), "/dev/null".into()];
        own.iter().chain(&self.writes).try_for_each(|path| add_path_rule(&mut rules, path, all))?;
        Ok(rules)
    }
}
