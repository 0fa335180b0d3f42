//! Makes the BMC download and write an image. Each attempt gets its own download URL, which expires
//! when the attempt ends. If an update request reaches the BMC late, the download therefore fails
//! and nothing is written. An image that is uploaded to the BMC cannot be revoked in this way, so
//! an upload is repeated only if the BMC certainly did not accept it.

use super::super::image_replicas;
use super::flash_state::{FirmwareFlashState, parse_update_response};
use crate::JobError;
use crate::devices::action::action_context::{DEVICE_POLICY, DeviceRequestDeliveryStatus};
use crate::devices::action::poll_timer::PollTimer;
use crate::devices::probe_requests;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tiebeam_devices::firmware::bmc_task::{BmcTask, BmcTaskPhase};
use tiebeam_devices::firmware::flash_outcome::{
    AGREEING_POLLS, FETCH_POLLS, FirmwareTransferRetryDecision, FirmwareWriteOutcome,
    ObservedFirmwareVersion, UNRESPONSIVE_POLLS, upload_completeness_from_status,
};
use tiebeam_devices::firmware::image::FirmwareRestartKind;
use tiebeam_devices::firmware::image_store_protocol::{
    FirmwareDownloadUrlParts, FirmwareImageStoreRequest, FirmwareTransferAttemptId,
    FirmwareTransferCompleteness,
};
use tiebeam_devices::probe_action_request::{
    BmcFirmwareUpdateOperation, BmcFirmwareUpdateResponse, BmcImageUploadRequest,
    DeviceActionRequest,
};

const ATTEMPTS_MAX: u32 = 3;
/// The maximum number of HTTP 503 responses that do not count towards `ATTEMPTS_MAX`. Retries are
/// three poll intervals apart, so by default a BMC may be unavailable for 18 minutes.
const UNAVAILABLE_MAX: u32 = 12;
/// The longest `Retry-After` that is waited for.
const RETRY_AFTER_MAX_S: u64 = 600;
/// HTTP statuses after which the BMC may accept the same request later.
const BUSY_STATUSES: [u16; 3] = [409, 429, 503];

/// The key of the last state of a task that has vanished before its end.
pub const LOST_TASK_KEY: &str = "lost-task";

/// The outcome of a write attempt, with the BMC's tasks at that time. This value is persisted.
#[derive(Serialize, Deserialize)]
struct FirmwareWriteAttemptResult(FirmwareWriteOutcome, Vec<BmcTask>);

/// A write attempt whose request has been sent.
struct InFlightFirmwareWrite {
    attempt: FirmwareTransferAttemptId,
    /// The node and address from which the BMC downloads the image. `None` if the image is
    /// uploaded.
    offer: Option<FirmwareDownloadUrlParts>,
    response: BmcFirmwareUpdateResponse,
    /// The tasks that the BMC listed before the request was sent.
    earlier_tasks: Vec<BmcTask>,
}

/// Makes the BMC write the image. Returns when the BMC has finished all work that precedes the
/// restart.
pub async fn write_image(operation: &mut FirmwareFlashState<'_>) -> Result<(), JobError> {
    let machine = operation.machine;
    let mut known = operation.before.seen.firmware.tasks.clone();
    let mut unavailable = 0;
    let mut retry_after_s = 0;
    for nth in 1.. {
        if nth > ATTEMPTS_MAX + unavailable.min(UNAVAILABLE_MAX) {
            break;
        }
        let attempt = FirmwareTransferAttemptId { job: machine.current_job()?.sequence, nth };
        let at_once = operation.applies_immediately();
        let (update, offer) = build_update_request(operation, attempt, retry_after_s).await?;
        // A BMC that applies an image immediately restarts the machine by itself. In that case,
        // check the quorum as for any request that takes the machine down.
        let sender =
            operation.guard_quorum_and_choose_sender(at_once && operation.image.restarts_host());
        let answer = machine
            .send_at_most_once(
                &format!("send-{nth}"),
                (DeviceActionRequest::Update(update), DEVICE_POLICY),
                sender,
            )
            .await?;
        if answer.sent == DeviceRequestDeliveryStatus::NotSent {
            operation.attempts.push(answer.message);
            continue;
        }
        let sending = InFlightFirmwareWrite {
            attempt,
            offer,
            response: parse_update_response(&answer),
            earlier_tasks: known.clone(),
        };
        (operation.task, operation.may_write) = (sending.response.task.clone(), true);
        unavailable += u32::from(sending.response.status == Some(503));
        retry_after_s = sending.response.retry_after_s.unwrap_or(0).min(RETRY_AFTER_MAX_S);
        let (FirmwareWriteAttemptResult(written, tasks), next) =
            sending.await_outcome(operation).await?;
        let (FirmwareWriteOutcome::Refused(why)
        | FirmwareWriteOutcome::NotTaken(why)
        | FirmwareWriteOutcome::Failed(why)) = written
        else {
            fail_if_needs_ac_cycle(operation, &tasks)?;
            operation.is_staged = tasks.iter().any(|task| task.phase == BmcTaskPhase::Staged);
            return Ok(());
        };
        operation.may_write = false;
        operation.attempts.push(why);
        known.extend(tasks);
        if next == FirmwareTransferRetryDecision::GiveUp {
            break;
        }
    }
    Err(JobError::Failed(operation.attempts.last().cloned().unwrap_or_default()))
}

/// Fails if the image needs an AC power cycle, which an ordinary restart does not provide.
fn fail_if_needs_ac_cycle(
    operation: &FirmwareFlashState<'_>,
    tasks: &[BmcTask],
) -> Result<(), JobError> {
    let own = tasks.iter().find(|task| Some(&task.path) == operation.task.as_ref());
    match own.filter(|task| {
        task.needs_ac_cycle && operation.image.required_restart() != FirmwareRestartKind::Outlet
    }) {
        Some(task) => Err(JobError::Indeterminate(format!(
            "the image is in the BMC, and runs only after a virtual AC cycle or a cut at the \
             outlets; the BMC says: {}",
            task.said
        ))),
        None => Ok(()),
    }
}

/// A BMC may also delete a task that has succeeded, so only the version can tell later.
async fn note_if_lost(
    operation: &FirmwareFlashState<'_>,
    running: Option<BmcTask>,
    tasks: &[BmcTask],
    written: &FirmwareWriteOutcome,
) -> Result<(), JobError> {
    let lost = running.filter(|it| tasks.iter().all(|now| now.path != it.path));
    if let Some(lost) = lost.filter(|_| *written == FirmwareWriteOutcome::Yes) {
        operation.machine.memoize(LOST_TASK_KEY, async { Ok(lost) }).await?;
    }
    Ok(())
}

/// The status of the BMC's update service may show a failure without saying whether it belongs to
/// this attempt or to an earlier one. That puts in doubt a success that no task confirms.
fn check_service_state(tasks: &[BmcTask], is_unconfirmed_success: bool) -> Result<(), JobError> {
    let failure = tasks.iter().find(|it| it.is_service_state && it.phase == BmcTaskPhase::Failed);
    failure
        .filter(|_| is_unconfirmed_success)
        .map_or(Ok(()), |it| Err(indeterminate_task_error(it)))
}

/// The error for a task whose outcome cannot be determined.
pub fn indeterminate_task_error(task: &BmcTask) -> JobError {
    let text = "the BMC's response does not show how the update ended, so nothing is restarted";
    JobError::Indeterminate(format!("{text}: {}", task.said))
}

/// Builds the update request of an attempt. If the BMC downloads the image, also returns the
/// download location.
async fn build_update_request(
    operation: &FirmwareFlashState<'_>,
    attempt: FirmwareTransferAttemptId,
    retry_after_s: u64,
) -> Result<(BmcFirmwareUpdateOperation, Option<FirmwareDownloadUrlParts>), JobError> {
    let at_once = operation.applies_immediately();
    let ready = await_bmc_ready_and_replicas(operation, attempt, retry_after_s);
    let machine = operation.machine;
    let item = operation.before.item.path.clone();
    if operation.before.seen.firmware.needs_upload {
        machine.memoize(&format!("ready-{}", attempt.nth), ready).await?;
        let name = machine.name();
        let target = &operation.before.item.target;
        machine
            .run
            .environment()
            .report_progress(5, &format!("{name} {target}: a node uploads the image"));
        let upload =
            BmcImageUploadRequest { file: operation.image.file.clone(), item, at_once, copy: None };
        return Ok((BmcFirmwareUpdateOperation::Upload(upload), None));
    }
    let offer = async { choose_download_source(operation, attempt, ready.await?).await };
    let offer = machine.memoize(&attempt.download_url_memo_key(), offer).await?;
    Ok((
        BmcFirmwareUpdateOperation::Fetch { url: attempt.download_url(&offer), item, at_once },
        Some(offer),
    ))
}

/// Waits until the BMC is ready for another attempt and the file is replicated. Returns the nodes
/// that can serve the file to BMCs.
async fn await_bmc_ready_and_replicas(
    operation: &FirmwareFlashState<'_>,
    attempt: FirmwareTransferAttemptId,
    retry_after_s: u64,
) -> Result<Vec<u32>, JobError> {
    let wait = operation.start_poll_timer();
    while attempt.nth > 1
        && (!wait.has_elapsed_poll_intervals(AGREEING_POLLS)
            || !wait.has_elapsed_seconds(retry_after_s)
            || operation.poll_bmc().await?.firmware.busy_reason().is_some())
    {
        operation.sleep_until_next_poll(wait, 5, "waits for another attempt").await?;
    }
    image_replicas::ensure_replicated(operation.machine.run, &operation.image.file)
        .await?
        .map_err(JobError::Declined)
}

/// Chooses the node from which the BMC downloads the image in this attempt. The choice rotates with
/// the job and the attempt number, so that different nodes take turns.
async fn choose_download_source(
    operation: &FirmwareFlashState<'_>,
    attempt: FirmwareTransferAttemptId,
    mut servers: Vec<u32>,
) -> Result<FirmwareDownloadUrlParts, JobError> {
    let run = operation.machine.run;
    let device = operation.machine.device;
    let file = &operation.image.file;
    servers.retain(|node| Some(*node) != device.entry.node);
    let turn = (attempt.job + u64::from(attempt.nth)) as usize % servers.len().max(1);
    servers.rotate_left(turn);
    if device.entry.via.is_some() {
        let near = probe_requests::online_nodes_reaching_device(
            run,
            &device.entry.gateway_node_selectors(),
        )
        .unwrap_or_default();
        servers.sort_by_key(|node| !near.contains(node));
    }
    let bmc = device.target.bmc.clone().unwrap_or_default();
    let mut why = image_replicas::NO_LISTENER.to_owned();
    for node in servers {
        match image_replicas::send_image_store_request(
            run,
            node,
            FirmwareImageStoreRequest::Locate(bmc.address.clone()),
        )
        .await
        {
            Ok(address) => {
                let code = format!(
                    "{:.24}",
                    run.secrets().derive("image", &attempt.download_url_memo_key()).hash
                );
                return Ok(FirmwareDownloadUrlParts { node, address, code, file: file.clone() });
            }
            Err(error) => why = format!("node {node} cannot serve it: {error}"),
        }
    }
    operation.machine.ensure_not_stopped().and(Err(JobError::Declined(why)))
}

impl InFlightFirmwareWrite {
    /// Polls the BMC until the write attempt has an outcome. If the attempt seems to have written
    /// nothing, revokes its download URL.
    async fn await_outcome(
        &self,
        operation: &FirmwareFlashState<'_>,
    ) -> Result<(FirmwareWriteAttemptResult, FirmwareTransferRetryDecision), JobError> {
        let machine = operation.machine;
        let nth = self.attempt.nth;
        let message = format!("the BMC answers {}", self.response.said);
        let mut watched =
            match self.response.status.filter(|_| self.response.is_accepted() == Some(false)) {
                Some(status) if BUSY_STATUSES.contains(&status) => {
                    FirmwareWriteAttemptResult(FirmwareWriteOutcome::NotTaken(message), Vec::new())
                }
                Some(_) => {
                    FirmwareWriteAttemptResult(FirmwareWriteOutcome::Refused(message), Vec::new())
                }
                None => {
                    machine
                        .memoize(
                            &format!("written-{nth}"),
                            self.poll_until_write_outcome(operation, true),
                        )
                        .await?
                }
            };
        if watched.0 == FirmwareWriteOutcome::Yes {
            return Ok((watched, FirmwareTransferRetryDecision::Watch));
        }
        let served =
            machine.memoize(&format!("given-{nth}"), self.revoke_download_url(operation)).await?;
        // Treat a 4xx response to the update request as a final refusal, even if the BMC has
        // downloaded the image. Some BMCs download and check the image before they respond. A 5xx
        // response is not final, because the BMC may still write the image.
        if matches!(
            (&watched.0, self.response.status),
            (FirmwareWriteOutcome::Refused(_), Some(400..500))
        ) {
            return Ok((watched, FirmwareTransferRetryDecision::GiveUp));
        }
        if watched.0.next_step(served) == FirmwareTransferRetryDecision::Watch {
            if self.response.is_accepted() == Some(false) {
                let message = &self.response.said;
                machine
                    .run
                    .warn(format!("the BMC answers {message}, and may have the image anyway"));
            }
            watched = machine
                .memoize(&format!("watched-{nth}"), self.poll_until_write_outcome(operation, false))
                .await?;
        }
        let next = watched.0.next_step(served);
        Ok((watched, next))
    }

    /// Revokes the attempt's download URL, and returns how much of the file was served. Returns
    /// `None` if the serving node does not respond.
    async fn revoke_download_url(
        &self,
        operation: &FirmwareFlashState<'_>,
    ) -> Result<Option<FirmwareTransferCompleteness>, JobError> {
        let Some(FirmwareDownloadUrlParts { node, .. }) = self.offer else {
            return Ok(Some(upload_completeness_from_status(self.response.status)));
        };
        let run = operation.machine.run;
        let wait = operation.start_poll_timer();
        run.environment()
            .record_value(&self.attempt.transfer_closed_memo_key(), Value::Null)
            .await?;
        loop {
            match image_replicas::send_image_store_request(
                run,
                node,
                FirmwareImageStoreRequest::Close(self.attempt),
            )
            .await
            {
                Err(why) if !wait.has_elapsed_poll_intervals(FETCH_POLLS) => {
                    operation
                        .sleep_until_next_poll(wait, 10, &format!("node {node}: {why}"))
                        .await?
                }
                served => {
                    operation.machine.ensure_not_stopped()?;
                    return Ok(served.ok());
                }
            }
        }
    }

    /// Finds the BMC task of this attempt. Prefers the task named in the BMC's response, then a
    /// task that is not in `known` and has not failed.
    fn find_bmc_task<'a>(&self, tasks: &'a [BmcTask], known: &[BmcTask]) -> Option<&'a BmcTask> {
        let named = tasks.iter().find(|task| Some(&task.path) == self.response.task.as_ref());
        let new = tasks.iter().filter(|task| !known.contains(task));
        named.or(new.min_by_key(|task| task.phase == BmcTaskPhase::Failed))
    }

    async fn poll_until_write_outcome(
        &self,
        operation: &FirmwareFlashState<'_>,
        is_open: bool,
    ) -> Result<FirmwareWriteAttemptResult, JobError> {
        let wait = operation.start_poll_timer();
        let mut quiet = operation.start_poll_timer();
        let mut known = self.earlier_tasks.clone();
        let mut running: Option<BmcTask> = None;
        loop {
            let polled = operation.poll_bmc().await?;
            let tasks = &polled.firmware.tasks;
            if let Some(task) =
                tasks.iter().find(|t| t.phase == BmcTaskPhase::Running && !t.is_unclear)
            {
                // Count the running task as part of this write attempt. `known` lists the BMC's
                // tasks from before the attempt, and a task that equals its entry there is ignored
                // as old. Remove this task's entry, because the task may end in the same state that
                // it had before the attempt.
                known.retain(|old| old.path != task.path);
                running = Some(task.clone());
                let percent = task.percent.unwrap_or(0).min(100);
                let state = format!("its BMC writes, {percent} % ({:.120})", task.said);
                operation.sleep_until_next_poll(wait, 10 + percent / 2, &state).await?;
                quiet = operation.start_poll_timer();
                continue;
            }
            let own_task = self.find_bmc_task(tasks, &known);
            let runs = operation.classify_running_version(&polled);
            if let Some(task) = own_task.filter(|task| task.phase == BmcTaskPhase::Failed)
                && let Some(ObservedFirmwareVersion::Other(what)) = runs
            {
                // The task failed, but a firmware version changed unexpectedly. Report an
                // indeterminate outcome, because the flash memory may be half written and the
                // machine might not survive a restart.
                let text = format!("{what}; the BMC says: {}", task.said);
                return Err(JobError::Indeterminate(text));
            }
            let unchanged = [
                ObservedFirmwareVersion::Old,
                ObservedFirmwareVersion::New(operation.before.item.version.clone()),
            ];
            let written = if runs.is_some_and(|runs| !unchanged.contains(&runs)) {
                Some(FirmwareWriteOutcome::Yes)
            } else if let Some(task) = own_task.filter(|task| task.is_unclear) {
                return Err(indeterminate_task_error(task));
            } else {
                let served =
                    if is_open { self.query_download_progress(operation).await } else { None };
                let written = self.decide_outcome(own_task, served, quiet);
                check_service_state(
                    tasks,
                    own_task.is_none() && written == Some(FirmwareWriteOutcome::Yes),
                )?;
                written
            };
            if let Some(written) = written {
                operation.machine.ensure_not_stopped()?;
                note_if_lost(operation, running, tasks, &written).await?;
                return Ok(FirmwareWriteAttemptResult(written, tasks.clone()));
            }
            operation.sleep_until_next_poll(wait, 10, "its BMC shows no task at work").await?;
        }
    }

    /// Asks the serving node how much of the file the BMC has downloaded so far.
    async fn query_download_progress(
        &self,
        operation: &FirmwareFlashState<'_>,
    ) -> Option<FirmwareTransferCompleteness> {
        let node = self.offer.as_ref()?.node;
        image_replicas::send_image_store_request(
            operation.machine.run,
            node,
            FirmwareImageStoreRequest::Count(self.attempt),
        )
        .await
        .ok()
    }

    /// Decides the outcome of a firmware write attempt if the BMC has no running task and still
    /// reports the old firmware version. Returns `None` if the job must keep waiting.
    fn decide_outcome(
        &self,
        own_task: Option<&BmcTask>,
        served: Option<FirmwareTransferCompleteness>,
        quiet: PollTimer<'_>,
    ) -> Option<FirmwareWriteOutcome> {
        let patience = if served == Some(FirmwareTransferCompleteness::Nothing) {
            FETCH_POLLS
        } else {
            UNRESPONSIVE_POLLS
        };
        Some(match (own_task, served) {
            (Some(task), _) if task.phase == BmcTaskPhase::Failed => FirmwareWriteOutcome::Failed(
                format!("the BMC says: {}{}", task.said, self.transfer_error_suffix(served)),
            ),
            (Some(_), Some(FirmwareTransferCompleteness::Whole) | None) => {
                FirmwareWriteOutcome::Yes
            }
            // A partial download counts as a success if the BMC's task is done. An image file may
            // cover several machine models, and a BMC may download only the part for its own model.
            (Some(task), Some(FirmwareTransferCompleteness::Part))
                if task.phase == BmcTaskPhase::Done =>
            {
                FirmwareWriteOutcome::Yes
            }
            _ if !quiet.has_elapsed_poll_intervals(patience) => return None,
            (None, Some(FirmwareTransferCompleteness::Whole) | None) => FirmwareWriteOutcome::Yes,
            // Treat the image as accepted if its BMC task is still unfinished, even without a
            // complete download. Some BMCs download the image only during the restart.
            (Some(task), _) if task.is_unfinished() => FirmwareWriteOutcome::Yes,
            _ => FirmwareWriteOutcome::NotTaken(format!(
                "{}{}",
                self.response.said,
                self.transfer_error_suffix(served)
            )),
        })
    }

    fn transfer_error_suffix(&self, served: Option<FirmwareTransferCompleteness>) -> String {
        match (served, &self.offer) {
            (
                Some(FirmwareTransferCompleteness::Nothing),
                Some(FirmwareDownloadUrlParts { address, .. }),
            ) => {
                format!("; nothing was ever asked for at {address}")
            }
            (Some(FirmwareTransferCompleteness::Part), _) => "; the fetch broke off".to_owned(),
            _ => String::new(),
        }
    }
}
