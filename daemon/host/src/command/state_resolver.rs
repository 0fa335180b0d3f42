//! Determines a command's state by comparing its journal with the live processes.
//!
//! If a shim (the command's supervisor process) has exited without recording a result, this module
//! kills its leftover processes and records the loss in the journal. The module also moves large
//! outputs to the blob store. `LocalCommandRunner` calls it for every status query. It starts no
//! process.

use super::journal::{JournalDir, JournalLine, JournalSummary, LockedJournal};
use super::output_capture::read_excerpt;
use super::process_tree::ProcessTree;
use super::shim_supervisor::wall_clock_us;
use super::spec::CommandExitDetails;
use crate::procfs::ProcessIdentity;
use crate::{
    CommandOutcomeKind, CommandRunnerError, LocalCommandRunnerInner, NodeCommandProcessState,
    NodeCommandResult,
};
use std::{
    fs,
    path::{Path, PathBuf},
};
use tiebeam_executor::command_journal::CommandJournalStatus;
use tiebeam_proto::report;
use tiebeamd_store::durable_file::sync_folder_io;

/// Returns the command's state. If its shim (supervisor process) exited without a result, this
/// kills the leftover processes and appends a `lost` line to the journal.
pub(crate) fn resolve_command_state(
    inner: &LocalCommandRunnerInner,
    dir: &JournalDir,
) -> Result<NodeCommandProcessState, CommandRunnerError> {
    let summary = dir.read_summary()?;
    if let Some(state) = state_from_journal(inner, dir, &summary)? {
        return Ok(state);
    }
    // The shim (the command's supervisor process) has exited, but it may have written its result
    // just after the read above. Read the journal again, under the lock, before recording the
    // result as lost.
    let mut journal = LockedJournal::lock(dir)?;
    if let Some(state) = state_from_journal(inner, dir, &journal.summary)? {
        return Ok(state);
    }
    let evidence = kill_leftover_processes(&journal.summary);
    journal.append(JournalLine::Lost { evidence: evidence.clone(), at_us: wall_clock_us() })?;
    Ok(NodeCommandProcessState::Unknown { evidence })
}

/// The command's state according to its journal. Returns `None` if the shim (the command's
/// supervisor process) has exited without a result and the journal has no `lost` line yet.
fn state_from_journal(
    inner: &LocalCommandRunnerInner,
    dir: &JournalDir,
    summary: &JournalSummary,
) -> Result<Option<NodeCommandProcessState>, CommandRunnerError> {
    Ok(Some(match summary.status(ProcessIdentity::is_running) {
        CommandJournalStatus::Vanished => return Ok(None),
        CommandJournalStatus::NotStarted => NodeCommandProcessState::NotStarted,
        CommandJournalStatus::Starting => NodeCommandProcessState::Starting,
        CommandJournalStatus::Running => NodeCommandProcessState::Running,
        CommandJournalStatus::Ended(end) => {
            NodeCommandProcessState::Ended(build_command_result(inner, dir, summary, end)?.into())
        }
        CommandJournalStatus::Unknown(evidence) => NodeCommandProcessState::Unknown { evidence },
        CommandJournalStatus::Refused(why) => {
            NodeCommandProcessState::Refused { why: why.to_owned() }
        }
    }))
}

/// Kills the processes that a vanished shim left behind, and returns a description of what is known
/// about the command.
fn kill_leftover_processes(summary: &JournalSummary) -> String {
    let Some((shim, cgroup, _)) = &summary.running else {
        return String::new();
    };
    let program = summary.program.map_or_else(
        || "whether the program had been started is not known".to_owned(),
        |pid| format!("its program was process {pid}"),
    );
    if !shim.is_from_current_boot() {
        return format!("the node was started again while the command ran; {program}");
    }
    let rest = match cgroup.as_ref().filter(|cgroup| cgroup.exists()) {
        Some(cgroup) => {
            let tree = ProcessTree::from_cgroup(Some(cgroup.clone()));
            let (killed, survivors) = tree.kill_and_reap();
            tree.delete_cgroup();
            match survivors {
                0 => format!("{killed} processes of it were killed"),
                _ => format!("{killed} processes of it were killed, {survivors} did not die"),
            }
        }
        None => "without a cgroup what it had started cannot be found".to_owned(),
    };
    format!("shim process {} ended without a result; {program}; {rest}", shim.pid)
}

/// Builds the result of a command whose outcome is unknown, from `evidence` and the captured
/// output.
pub(crate) fn build_indeterminate_result(
    dir: &JournalDir,
    evidence: String,
) -> Result<NodeCommandResult, CommandRunnerError> {
    let path = dir.output_path();
    let summary = dir.read_summary()?;
    let bytes = fs::metadata(&path).map_or(0, |found| found.len());
    let (output, truncated) = read_excerpt(&path, &dir.output_tail_path(), bytes, bytes)
        .map_err(CommandRunnerError::wrap_file_error("read", &path))?;
    Ok(NodeCommandResult {
        started_us: summary.running.map_or(0, |(_, _, at_us)| at_us),
        output,
        output_bytes: bytes,
        truncated,
        ..NodeCommandResult::without_run_details(CommandOutcomeKind::Indeterminate, evidence)
    })
}

/// Records in the journal that an attempt to start the command was abandoned, unless a shim (the
/// command's supervisor process) has already taken the attempt over. Call this only for attempts by
/// an earlier daemon process, because this process may still be starting the shim for one of its
/// own.
pub(crate) fn void_orphaned_attempt(dir: &JournalDir) -> Result<(), CommandRunnerError> {
    if dir.read_summary()?.orphaned_attempt_nonce().is_none() {
        return Ok(());
    }
    let mut journal = LockedJournal::lock(dir)?;
    match journal.summary.orphaned_attempt_nonce().map(str::to_owned) {
        Some(nonce) => {
            let why = "the daemon ended before the shim began".to_owned();
            journal.append(JournalLine::Void { nonce, why })
        }
        None => Ok(()),
    }
}

/// Builds the command's result with an excerpt of its output. If the excerpt is incomplete, the
/// full output is moved to the node's content-addressed blob store.
fn build_command_result(
    inner: &LocalCommandRunnerInner,
    dir: &JournalDir,
    summary: &JournalSummary,
    end: &CommandExitDetails,
) -> Result<NodeCommandResult, CommandRunnerError> {
    remove_stale_cgroup(summary);
    let excerpt_of = |path: &Path| {
        read_excerpt(path, &dir.output_tail_path(), end.kept_bytes, end.output_bytes)
            .map_err(CommandRunnerError::wrap_file_error("read", path))
    };
    let own = dir.output_path();
    let (mut output, mut truncated) = excerpt_of(&own)?;
    let mut blob = false;
    // Move the output to the blob store only if the excerpt is incomplete, because it was truncated
    // or is not UTF-8. A missing output file means that an earlier call moved it.
    if truncated || output.contains(char::REPLACEMENT_CHARACTER) || !own.exists() {
        let (path, is_blob) = move_output_to_blobs(inner, dir, end)?;
        (output, truncated) = excerpt_of(&path)?;
        blob = is_blob;
    }
    Ok(NodeCommandResult {
        result: end.result,
        status: end.status,
        signal: end.signal,
        started_us: end.started_us,
        ended_us: end.ended_us,
        output,
        output_bytes: end.output_bytes,
        output_sha256: end.output_sha256.clone(),
        truncated,
        blob,
        holders: Vec::new(),
        evidence: end.evidence.clone(),
    })
}

/// Removes the cgroup of a shim that was killed after its last journal line but before its own
/// cleanup.
pub(crate) fn remove_stale_cgroup(summary: &JournalSummary) {
    if let Some((shim, Some(cgroup), _)) = &summary.running
        && cgroup.exists()
        && !shim.is_running()
    {
        let tree = ProcessTree::from_cgroup(Some(cgroup.clone()));
        tree.kill_and_reap();
        tree.delete_cgroup();
    }
}

/// Moves a command's output file to the blob store, for an output that the job's history record
/// cannot hold in full. Returns the file's path and whether the file is now in the blob store. The
/// shim (the command's supervisor process) has already synced the file. The call is idempotent.
fn move_output_to_blobs(
    inner: &LocalCommandRunnerInner,
    dir: &JournalDir,
    end: &CommandExitDetails,
) -> Result<(PathBuf, bool), CommandRunnerError> {
    let own = dir.output_path();
    let Some(digest) = &end.output_sha256 else { return Ok((own, false)) };
    let blob = inner.blobs.folder().join(digest);
    let needs_move = own.exists();
    let is_blob = match inner.blobs.move_in_command_output(digest, &dir.job_id(), &own) {
        Ok(there) => there,
        // A failure to move the output to the blob store must not hide the command's result, so
        // leave the output in the command's directory.
        Err(error) if own.exists() => {
            let why = report::chain(&error);
            tracing::warn!(digest, why, "a long output stays with its command");
            return Ok((own, false));
        }
        Err(error) => return Err(CommandRunnerError::Blob(error)),
    };
    if needs_move {
        sync_folder_io(&dir.folder)
            .map_err(CommandRunnerError::wrap_file_error("sync", &dir.folder))?;
    }
    Ok((blob, is_blob))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ExecPolicy, LocalCommandRunner};
    use sha2::{Digest, Sha256};
    use tiebeamd_store::durable_file::scratch::ScratchFolder;

    #[test]
    fn incomplete_excerpt_makes_the_output_a_blob() {
        let data = ScratchFolder::new();
        let (host, _) =
            LocalCommandRunner::open(data.path(), "/none".into(), ExecPolicy::default()).unwrap();
        let end_flags = |key: &str, kept: &[u8], output_bytes: usize| {
            let dir = JournalDir::new(&data.path().join("journal"), "11.1", key).unwrap();
            dir.create().unwrap();
            fs::write(dir.output_path(), kept).unwrap();
            let digest = tiebeam_proto::canonical::hex(&Sha256::digest(kept));
            let end = CommandExitDetails {
                result: CommandOutcomeKind::Ok,
                status: Some(0),
                signal: None,
                started_us: 1,
                ended_us: 2,
                output_bytes: output_bytes as u64,
                kept_bytes: kept.len() as u64,
                output_sha256: Some(digest.clone()),
                evidence: None,
            };
            LockedJournal::lock(&dir).unwrap().append(JournalLine::Ended(Box::new(end))).unwrap();
            let first = resolve_command_state(&host.inner, &dir).unwrap();
            assert_eq!(resolve_command_state(&host.inner, &dir).unwrap(), first, "asked again");
            let NodeCommandProcessState::Ended(end) = &first else { panic!("{first:?}") };
            assert_eq!(
                end.blob,
                host.blobs().read_chunk(&digest, 0).is_ok_and(|blob| blob == kept)
            );
            (end.truncated, end.blob)
        };
        assert_eq!(end_flags("text", &[b'x'; 60_000], 60_000), (false, false));
        assert_eq!(end_flags("long", &[b'x'; 70_000], 70_000), (true, true));
        assert_eq!(end_flags("limited", &[b'x'; 1000], 90_000), (true, true));
        // Invalid UTF-8 grows to three times its size when decoded.
        assert_eq!(end_flags("binary", &[0xff; 60_000], 60_000), (true, true));
        assert_eq!(end_flags("latin-1", b"Gr\xfc\xdfe", 5), (false, true));
    }
}
