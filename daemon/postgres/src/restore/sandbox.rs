//! Confines the programs of a restore to its own directories, with Landlock.
//!
//! The WAL has the absolute path of each new tablespace. Replay would follow that path, and
//! overwrite the files of the source if it runs on the same node.

use landlock::{
    ABI, AccessFs, Ruleset, RulesetAttr, RulesetCreatedAttr, RulesetError, RulesetStatus,
    path_beneath_rules,
};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Output;

/// Whether the program may create symbolic links. Replay creates one for each new tablespace, which
/// the restored database would follow later.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Links {
    Allowed,
    Denied,
}

/// Restricts the calling thread and the processes that it starts.
fn restrict_thread(writable: &[&Path], links: Links) -> Result<RulesetStatus, RulesetError> {
    let all = AccessFs::from_write(ABI::V3);
    let allowed = if links == Links::Allowed { all } else { all & !AccessFs::MakeSym };
    let rules = Ruleset::default().handle_access(all)?.create()?;
    Ok(rules.add_rules(path_beneath_rules(writable, allowed))?.restrict_self()?.ruleset)
}

/// Calls `program`, whose processes can write only below `data` and `others`.
pub(super) fn run(
    data: &Path,
    others: &[&Path],
    links: Links,
    program: impl FnOnce() -> Result<Output, String> + Send,
) -> Result<Output, String> {
    let confined = || {
        let writable = [&[data, Path::new("/dev/null")], others].concat();
        let status = restrict_thread(&writable, links).unwrap_or(RulesetStatus::NotEnforced);
        if status != RulesetStatus::NotEnforced || links == Links::Allowed {
            return program();
        }
        // Without Landlock, a read-only `pg_tblspc` stops replay at a new tablespace.
        let links = data.join("pg_tblspc");
        let set_mode = |mode| {
            fs::set_permissions(&links, Permissions::from_mode(mode))
                .map_err(crate::format_path_error("change the mode of", &links))
        };
        set_mode(0o500)?;
        let output = program();
        set_mode(0o700).and(output)
    };
    let ended = std::thread::scope(|scope| scope.spawn(confined).join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
