//! Determines a command's state by comparing its journal with the live processes.
//!
//! Owns the step from "a shim was there" to "it is gone and left no end": the leftovers are
//! killed, the finding goes into the journal. Also moves large outputs to the blobs. Called by
//! the host for every question about a command; it starts nothing.

use super::{
    CommandEnd, CommandResult, CommandState, HostError, Inner,
    capture::excerpt,
    command::EndLine,
    journal::{CommandDir, Journal, JournalLine, JournalSummary},
    process::ProcessMark,
    process_tree::ProcessTree,
    shim::wall_us,
};
use std::{
    fs,
    path::{Path, PathBuf},
};
use tiebeam_executor::journal::JournalStatus;
use tiebeam_proto::report;
use tiebeamd_store::durable::sync_names;

/// The command's state. Appends `lost` to the journal if its shim vanished.
pub(super) fn state(inner: &Inner, place: &CommandDir) -> Result<CommandState, HostError> {
    let summary = place.read()?;
    if let Some(state) = settled(inner, place, &summary)? {
        return Ok(state);
    }
    // The shim is gone, so its last writes are visible. Read the journal again under the lock.
    let mut journal = Journal::lock(place)?;
    if let Some(state) = settled(inner, place, &journal.summary)? {
        return Ok(state);
    }
    let evidence = bury(&journal.summary);
    journal.append(JournalLine::Lost { evidence: evidence.clone(), at_us: wall_us() })?;
    Ok(CommandState::Unknown { evidence })
}

/// The command's state; `None` if its shim vanished and the journal does not say so yet.
fn settled(
    inner: &Inner,
    place: &CommandDir,
    summary: &JournalSummary,
) -> Result<Option<CommandState>, HostError> {
    Ok(Some(match summary.status(ProcessMark::runs) {
        JournalStatus::Vanished => return Ok(None),
        JournalStatus::NotStarted => CommandState::NotStarted,
        JournalStatus::Starting => CommandState::Starting,
        JournalStatus::Running => CommandState::Running,
        JournalStatus::Ended(end) => {
            CommandState::Ended(report(inner, place, summary, end)?.into())
        }
        JournalStatus::Unknown(evidence) => CommandState::Unknown { evidence },
        JournalStatus::Refused(why) => CommandState::Refused { why: why.to_owned() },
    }))
}

/// Kills what a vanished shim left and says what is known.
fn bury(summary: &JournalSummary) -> String {
    let Some((shim, cgroup, _)) = &summary.running else {
        return String::new();
    };
    let program = summary.program.map_or_else(
        || "whether the program had been started is not known".to_owned(),
        |pid| format!("its program was process {pid}"),
    );
    if !shim.of_this_boot() {
        return format!("the node was started again while the command ran; {program}");
    }
    let rest = match cgroup.as_ref().filter(|cgroup| cgroup.exists()) {
        Some(cgroup) => {
            let tree = ProcessTree::left_by(Some(cgroup.clone()));
            let (killed, immortal) = tree.end();
            tree.remove();
            match immortal {
                0 => format!("{killed} processes of it were killed"),
                _ => format!("{killed} processes of it were killed, {immortal} did not die"),
            }
        }
        None => "without a cgroup what it had started cannot be found".to_owned(),
    };
    format!("shim process {} ended without a result; {program}; {rest}", shim.pid)
}

/// The result of a command whose end is unknown: the evidence, and the output that was captured.
pub(super) fn doubt(place: &CommandDir, evidence: String) -> Result<CommandEnd, HostError> {
    let (path, summary) = (place.output(), place.read()?);
    let bytes = fs::metadata(&path).map_or(0, |found| found.len());
    let (output, truncated) = excerpt(&path, &place.output_end(), bytes, bytes)
        .map_err(HostError::file("read", &path))?;
    Ok(CommandEnd {
        started_us: summary.running.map_or(0, |(_, _, at_us)| at_us),
        output,
        output_bytes: bytes,
        truncated,
        ..CommandEnd::without_run(CommandResult::Indeterminate, evidence)
    })
}

/// Voids an attempt that no shim has taken over. Only a daemon that has just started may do this.
pub(super) fn void_orphan(place: &CommandDir) -> Result<(), HostError> {
    if place.read()?.orphan().is_none() {
        return Ok(());
    }
    let mut journal = Journal::lock(place)?;
    match journal.summary.orphan().map(str::to_owned) {
        Some(nonce) => {
            let why = "the daemon ended before the shim began".to_owned();
            journal.append(JournalLine::Void { nonce, why })
        }
        None => Ok(()),
    }
}

/// Builds the command's result with an excerpt of its output. A long output becomes a blob.
fn report(
    inner: &Inner,
    place: &CommandDir,
    summary: &JournalSummary,
    end: &EndLine,
) -> Result<CommandEnd, HostError> {
    remove_cgroup_of_the_dead(summary);
    let shown = |path: &Path| {
        excerpt(path, &place.output_end(), end.kept_bytes, end.output_bytes)
            .map_err(HostError::file("read", path))
    };
    let own = place.output();
    let (mut output, mut truncated) = shown(&own)?;
    let mut blob = false;
    // An output becomes a blob only if the record lacks a part of it: it was truncated, or is not
    // UTF-8. A missing file was moved earlier.
    if truncated || output.contains(char::REPLACEMENT_CHARACTER) || !own.exists() {
        let (path, there) = store_output(inner, place, end)?;
        (output, truncated) = shown(&path)?;
        blob = there;
    }
    Ok(CommandEnd {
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

/// A shim that was killed between its last line and the removal of its cgroup leaves it to us.
pub(super) fn remove_cgroup_of_the_dead(summary: &JournalSummary) {
    if let Some((shim, Some(cgroup), _)) = &summary.running
        && cgroup.exists()
        && !shim.runs()
    {
        let tree = ProcessTree::left_by(Some(cgroup.clone()));
        tree.end();
        tree.remove();
    }
}

/// Moves an output that the record cannot hold to the blobs. Returns where it is, and whether it
/// is a blob. The shim has synced it; to do it again does nothing.
fn store_output(
    inner: &Inner,
    place: &CommandDir,
    end: &EndLine,
) -> Result<(PathBuf, bool), HostError> {
    let own = place.output();
    let Some(digest) = &end.output_sha256 else { return Ok((own, false)) };
    let blob = inner.blobs.folder().join(digest);
    let is_to_move = own.exists();
    let there = match inner.blobs.move_in(digest, &place.job(), &own) {
        Ok(there) => there,
        // The command's result is known, even if its output cannot be stored.
        Err(error) if own.exists() => {
            let why = report::chain(&error);
            tracing::warn!(digest, why, "a long output stays with its command");
            return Ok((own, false));
        }
        Err(error) => return Err(HostError::Blob(error)),
    };
    if is_to_move {
        sync_names(&place.folder).map_err(HostError::file("sync", &place.folder))?;
    }
    Ok((blob, there))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ExecPolicy, Host};
    use sha2::{Digest, Sha256};
    use tiebeamd_store::durable::scratch::Folder;

    #[test]
    fn what_the_record_has_not_whole_is_a_blob() {
        let data = Folder::new();
        let (host, _) = Host::open(data.path(), "/none".into(), ExecPolicy::default()).unwrap();
        let told = |key: &str, kept: &[u8], output_bytes: usize| {
            let place = CommandDir::new(&data.path().join("journal"), "11.1", key).unwrap();
            place.create().unwrap();
            fs::write(place.output(), kept).unwrap();
            let digest = tiebeam_proto::canonical::hex(&Sha256::digest(kept));
            let end = EndLine {
                result: CommandResult::Ok,
                status: Some(0),
                signal: None,
                started_us: 1,
                ended_us: 2,
                output_bytes: output_bytes as u64,
                kept_bytes: kept.len() as u64,
                output_sha256: Some(digest.clone()),
                evidence: None,
            };
            Journal::lock(&place).unwrap().append(JournalLine::Ended(Box::new(end))).unwrap();
            let first = state(&host.inner, &place).unwrap();
            assert_eq!(state(&host.inner, &place).unwrap(), first, "asked again");
            let CommandState::Ended(end) = &first else { panic!("{first:?}") };
            assert_eq!(end.blob, host.blobs().piece(&digest, 0).is_ok_and(|blob| blob == kept));
            (end.truncated, end.blob)
        };
        assert_eq!(told("text", &[b'x'; 60_000], 60_000), (false, false));
        assert_eq!(told("long", &[b'x'; 70_000], 70_000), (true, true));
        assert_eq!(told("limited", &[b'x'; 1000], 90_000), (true, true));
        // No text: as one it has three times as many bytes.
        assert_eq!(told("binary", &[0xff; 60_000], 60_000), (true, true));
        assert_eq!(told("latin-1", b"Gr\xfc\xdfe", 5), (false, true));
    }
}
