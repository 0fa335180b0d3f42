//! Waits for the servers with `tiebeam render` that read a changed path.

use crate::framework::servers::{Server, ServerState, Survey};
use crate::framework::turns;
use crate::shared::config_path_permits::{SERVERS, covering_permits};
use crate::shared::reverts::find_revert;
use crate::{JobError, Run};
use std::collections::BTreeSet;
use tiebeam_core::ConfigPath;
use tiebeam_core::config::diff::changes_within;
use tiebeam_core::job::declaration::Params;
use tiebeam_devices::hostlist::compress_names;
use tiebeam_proto::path::overlap;
use tiebeam_proto::record::JobRecord;

const POLL_MS: [u64; 2] = [100, 1000];
/// A revert that a server has caused comes within moments, unless it fails.
const REVERT_POLLS_MAX: u32 = 20;

fn may_list(run: &Run, server: &Server) -> bool {
    let state = run.state();
    let own = covering_permits(SERVERS, &state, run.caller_and_time(), &Params::new()).permits;
    let paths = own.iter().filter_map(|id| state.permits.issued.get(id)).flat_map(|it| &it.paths);
    let is_read = |path: &String| server.watcher.paths.iter().any(|it| overlap(it, path));
    state.may_issue_permits(run.caller()) || paths.into_iter().any(is_read)
}

fn describe(run: &Run, server: &Server, spared: usize, is_reverted: bool) -> String {
    let error = server.error().or(server.watcher.report.error.as_deref());
    let mut text = match (may_list(run, server), &server.watcher.report.host) {
        (true, host) => {
            format!("{host} has failed with this change: {}.", error.unwrap_or("it was killed"))
        }
        (false, _) => "a server has failed with this change.".to_owned(),
    };
    if is_reverted {
        text += " The change is reverted.";
    }
    match spared {
        0 => text,
        1 => text + " The other server never loaded it.",
        _ => format!("{text} The other {spared} servers never loaded it."),
    }
}

fn describe_earlier_failure(run: &Run, server: &Server) -> String {
    let (host, error) = (&server.watcher.report.host, server.error().unwrap_or_default());
    match may_list(run, server) {
        true => format!("{host} lacks this change, and was failing before it: {error}."),
        false => "a server lacks this change, and was failing before it.".to_owned(),
    }
}

fn warn_of_gone(run: &Run, readers: &[&Server]) {
    let gone = readers.iter().filter(|it| it.state == ServerState::Gone && may_list(run, it));
    let gone = compress_names(gone.map(|it| it.watcher.report.host.as_str()));
    if !gone.is_empty() {
        run.warn(format!("gone, and not awaited: {gone:.300}"));
    }
}

fn readers<'a>(survey: &'a Survey, change: &JobRecord) -> Vec<&'a Server> {
    let mut read = BTreeSet::from_iter(survey.servers.iter().flat_map(|it| &it.watcher.paths));
    read.retain(|own| !changes_within(&change.change, &ConfigPath::from_unchecked(own)).is_empty());
    survey
        .servers
        .iter()
        .filter(|it| it.watcher.paths.iter().any(|own| read.contains(own)))
        .collect()
}

fn reason_to_wait(is_server_behind: bool) -> &'static str {
    if is_server_behind {
        return "waiting for servers that lack the change: see `tiebeam template servers`";
    }
    "waiting for servers that may still reconnect, because a node was lost or has just started"
}

/// Returns the reason why the change has failed.
pub(super) async fn wait(run: &Run, change: &JobRecord) -> Result<Option<String>, JobError> {
    let (mut pause_ms, mut revert_polls) = (POLL_MS[0], 0);
    let mut told = None;
    let mut unread = change.result.result_revision.unwrap_or(0);
    while !change.change.is_empty() {
        run.ensure_not_stopped()?;
        let survey = run.cluster().survey_servers().await;
        let readers = readers(&survey, change);
        // After a revert the servers are current too, so it is looked for after the survey.
        let newest = run.environment().latest_state().revision;
        let revert = find_revert(run, change, std::mem::replace(&mut unread, newest));
        let failure = survey.failures.iter().find(|it| it.job == change.job);
        revert_polls += u32::from(failure.is_some());
        if let Some(failure) =
            failure.filter(|_| revert.is_some() || revert_polls > REVERT_POLLS_MAX)
        {
            return Ok(Some(describe(run, &failure.server, failure.spared, revert.is_some())));
        }
        if let Some(revert) = revert.filter(|_| !readers.is_empty()) {
            return Ok(Some(format!("the change is reverted by job {}", revert.job)));
        }
        let has = |state| readers.iter().find(|it| it.state == state).copied();
        let culprit = || {
            let host = readers.iter().find_map(|it| it.held_up_by.as_ref())?;
            turns::culprits(&survey.servers).into_iter().find(|it| it.watcher.report.host == *host)
        };
        let age_us = change.stages.submitted.map_or(0, |it| run.clock().now().0 - it.0);
        let failing = readers.iter().copied().filter(|it| it.state == ServerState::Failing);
        let (before, since): (Vec<&Server>, Vec<_>) =
            failing.partition(|it| it.has_failed_for(age_us.unsigned_abs() / 1000));
        if failure.is_some() {
            pause_ms = POLL_MS[0];
        } else if let Some(server) = culprit().or(since.first().copied()) {
            let spared = turns::count_spared(&survey.servers, server);
            return Ok(Some(describe(run, server, spared, false)));
        } else if has(ServerState::Behind).is_none()
            && !survey.may_reconnect
            && (survey.unknown_for_s == 0 || has(ServerState::Current).is_none())
        {
            warn_of_gone(run, &readers);
            return Ok(before.first().map(|server| describe_earlier_failure(run, server)));
        }
        let reason = reason_to_wait(has(ServerState::Behind).is_some() || failure.is_some());
        if told.replace(reason) != Some(reason) {
            run.report_progress(0, 1, reason);
        }
        run.clock().sleep(pause_ms).await;
        pause_ms = (pause_ms + pause_ms / 4).min(POLL_MS[1]);
    }
    Ok(None)
}
