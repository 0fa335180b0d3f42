//! Has the BMC fetch and write an image. Each attempt gets its own download URL, which stops
//! working when the attempt ends, so a late request writes nothing. An upload has no such fence,
//! and is repeated only if it certainly was not accepted.

use super::super::image_replicas;
use super::super::wait::PollTimer;
use super::operation::{Operation, receipt};
use crate::JobError;
use crate::devices::act::device_handle::{Delivery, REQUEST};
use crate::devices::survey;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tiebeam_devices::act::{DeviceRequest, Update, UpdateResponse, Upload};
use tiebeam_devices::firmware::image::Restart;
use tiebeam_devices::firmware::image_requests::{Attempt, ImageOffer, ImageRequest, TransferState};
use tiebeam_devices::firmware::update_task::{Phase, Task};
use tiebeam_devices::firmware::write_outcome::{
    AGREEING_POLLS, AfterAttempt, DARK_POLLS, FETCH_POLLS, RunningVersion, WriteOutcome, uploaded,
};

const ATTEMPTS_MAX: u32 = 3;
/// Answers of 503 that use no attempt. With three polls between them that is 18 minutes.
const UNAVAILABLE_MAX: u32 = 12;
/// The longest `Retry-After` that is waited for.
const RETRY_AFTER_MAX_S: u64 = 600;
/// Statuses of a BMC that may take the same request later.
const BUSY: [u16; 3] = [409, 429, 503];

/// The outcome of a watch, with the BMC's tasks at that time. It is recorded.
#[derive(Serialize, Deserialize)]
struct Watched(WriteOutcome, Vec<Task>);

/// One attempt whose request is out.
struct Sending {
    attempt: Attempt,
    /// `None` for an upload.
    offer: Option<ImageOffer>,
    receipt: UpdateResponse,
    /// The tasks from before the request.
    known: Vec<Task>,
}

/// Returns once the BMC has done what it does before a restart.
pub async fn write(operation: &mut Operation<'_>) -> Result<(), JobError> {
    let machine = operation.machine;
    let mut known = operation.before.seen.firmware.tasks.clone();
    let mut unavailable = 0;
    let mut retry_after_s = 0;
    for nth in 1.. {
        if nth > ATTEMPTS_MAX + unavailable.min(UNAVAILABLE_MAX) {
            break;
        }
        let attempt = Attempt { job: machine.job()?.sequence, nth };
        let at_once = operation.is_at_once();
        let (update, offer) = request(operation, attempt, retry_after_s).await?;
        // A BMC that applies an image at once restarts the machine by itself.
        let actor = operation.actor(at_once && operation.image.restarts_host());
        let answer = machine
            .send(&format!("send-{nth}"), (DeviceRequest::Update(update), REQUEST), actor)
            .await?;
        if answer.sent == Delivery::Nothing {
            operation.attempts.push(answer.said);
            continue;
        }
        let sending = Sending { attempt, offer, receipt: receipt(&answer), known: known.clone() };
        (operation.task, operation.may_write) = (sending.receipt.task.clone(), true);
        unavailable += u32::from(sending.receipt.status == Some(503));
        retry_after_s = sending.receipt.retry_after_s.unwrap_or(0).min(RETRY_AFTER_MAX_S);
        let (Watched(written, tasks), next) = sending.follow(operation).await?;
        let (WriteOutcome::Refused(why) | WriteOutcome::NotTaken(why) | WriteOutcome::Failed(why)) =
            written
        else {
            check_can_activate(operation, &tasks)?;
            operation.is_staged = tasks.iter().any(|task| task.phase == Phase::Staged);
            return Ok(());
        };
        operation.may_write = false;
        operation.attempts.push(why);
        known.extend(tasks);
        if next == AfterAttempt::GiveUp {
            break;
        }
    }
    Err(JobError::Failed(operation.attempts.last().cloned().unwrap_or_default()))
}

/// No restart helps an image that needs the standby power cut.
fn check_can_activate(operation: &Operation<'_>, tasks: &[Task]) -> Result<(), JobError> {
    let own = tasks.iter().find(|task| Some(&task.path) == operation.task.as_ref());
    match own.filter(|task| task.needs_ac_cycle && operation.image.restart() != Restart::Outlet) {
        Some(task) => Err(JobError::Indeterminate(format!(
            "the image is in the BMC, and runs only after a virtual AC cycle or a cut at the \
             outlets; the BMC says: {}",
            task.said
        ))),
        None => Ok(()),
    }
}

/// The error for a task whose end Tiebeam cannot judge.
pub fn unclear(task: &Task) -> JobError {
    let text = "the BMC's words do not tell how the update ended, so nothing is restarted";
    JobError::Indeterminate(format!("{text}: {}", task.said))
}

/// The request of an attempt, and the offer that a fetch needs.
async fn request(
    operation: &Operation<'_>,
    attempt: Attempt,
    retry_after_s: u64,
) -> Result<(Update, Option<ImageOffer>), JobError> {
    let at_once = operation.is_at_once();
    let ready = get_ready(operation, attempt, retry_after_s);
    let machine = operation.machine;
    let item = operation.before.item.path.clone();
    if operation.before.seen.firmware.needs_upload {
        machine.memoize(&format!("ready-{}", attempt.nth), ready).await?;
        let name = machine.name();
        let target = &operation.before.item.target;
        machine.run.world().progress(5, &format!("{name} {target}: a member uploads the image"));
        let upload = Upload { file: operation.image.file.clone(), item, at_once, copy: None };
        return Ok((Update::Upload(upload), None));
    }
    let offer = async { offer(operation, attempt, ready.await?).await };
    let offer = machine.memoize(&attempt.offer_key(), offer).await?;
    Ok((Update::Fetch { url: attempt.url(&offer), item, at_once }, Some(offer)))
}

/// Waits until the BMC is ready for a further attempt, and until the members have the file.
/// Returns those that serve BMCs.
async fn get_ready(
    operation: &Operation<'_>,
    attempt: Attempt,
    retry_after_s: u64,
) -> Result<Vec<u32>, JobError> {
    let wait = operation.wait();
    while attempt.nth > 1
        && (!wait.polls_elapsed(AGREEING_POLLS)
            || !wait.has_lasted_s(retry_after_s)
            || operation.poll().await?.firmware.busy_reason().is_some())
    {
        operation.pause(wait, 5, "waits for another attempt").await?;
    }
    image_replicas::servers(operation.machine.run, &operation.image.file)
        .await?
        .map_err(JobError::Declined)
}

/// Chooses the member that serves an attempt. Members share the devices, and take turns for one.
async fn offer(
    operation: &Operation<'_>,
    attempt: Attempt,
    mut servers: Vec<u32>,
) -> Result<ImageOffer, JobError> {
    let run = operation.machine.run;
    let device = operation.machine.device;
    let file = &operation.image.file;
    servers.retain(|node| Some(*node) != device.entry.node);
    let turn = (attempt.job + u64::from(attempt.nth)) as usize % servers.len().max(1);
    servers.rotate_left(turn);
    if device.entry.via.is_some() {
        let near = survey::members(run, &device.entry.members()).unwrap_or_default();
        servers.sort_by_key(|node| !near.contains(node));
    }
    let bmc = device.target.bmc.clone().unwrap_or_default();
    let mut why = image_replicas::NO_LISTENER.to_owned();
    for node in servers {
        match image_replicas::request(run, node, ImageRequest::Locate(bmc.address.clone())).await {
            Ok(address) => {
                let code =
                    format!("{:.24}", run.secrets().derive("image", &attempt.offer_key()).hash);
                return Ok(ImageOffer { node, address, code, file: file.clone() });
            }
            Err(said) => why = format!("node {node} cannot serve it: {said}"),
        }
    }
    operation.machine.ensure_not_stopped().and(Err(JobError::Declined(why)))
}

impl Sending {
    /// Watches the BMC. An attempt that seems to have written nothing is closed.
    async fn follow(&self, operation: &Operation<'_>) -> Result<(Watched, AfterAttempt), JobError> {
        let machine = operation.machine;
        let nth = self.attempt.nth;
        let said = format!("the BMC answers {}", self.receipt.said);
        let mut watched = match self.receipt.status.filter(|_| self.receipt.is_yes() == Some(false))
        {
            Some(status) if BUSY.contains(&status) => {
                Watched(WriteOutcome::NotTaken(said), Vec::new())
            }
            Some(_) => Watched(WriteOutcome::Refused(said), Vec::new()),
            None => machine.memoize(&format!("written-{nth}"), self.watch(operation, true)).await?,
        };
        if watched.0 == WriteOutcome::Yes {
            return Ok((watched, AfterAttempt::Watch));
        }
        let given = machine.memoize(&format!("given-{nth}"), self.close(operation)).await?;
        // Some BMCs fetch and check the file within the request. Only a 5xx leaves a doubt then.
        if matches!((&watched.0, self.receipt.status), (WriteOutcome::Refused(_), Some(400..500))) {
            return Ok((watched, AfterAttempt::GiveUp));
        }
        if watched.0.next(given) == AfterAttempt::Watch {
            if self.receipt.is_yes() == Some(false) {
                let said = &self.receipt.said;
                machine.run.warn(format!("the BMC answers {said}, and may have the image anyway"));
            }
            watched =
                machine.memoize(&format!("watched-{nth}"), self.watch(operation, false)).await?;
        }
        let next = watched.0.next(given);
        Ok((watched, next))
    }

    /// Closes the attempt, and returns how much of the file was served. `None` if the serving node
    /// does not respond.
    async fn close(&self, operation: &Operation<'_>) -> Result<Option<TransferState>, JobError> {
        let Some(ImageOffer { node, .. }) = self.offer else {
            return Ok(Some(uploaded(self.receipt.status)));
        };
        let run = operation.machine.run;
        let wait = operation.wait();
        run.world().record(&self.attempt.closed_key(), Value::Null).await?;
        loop {
            match image_replicas::request(run, node, ImageRequest::Close(self.attempt)).await {
                Err(why) if !wait.polls_elapsed(FETCH_POLLS) => {
                    operation.pause(wait, 10, &format!("node {node}: {why}")).await?
                }
                given => {
                    operation.machine.ensure_not_stopped()?;
                    return Ok(given.ok());
                }
            }
        }
    }

    /// The task of this attempt: the named one, or else the best of those that are not `known`.
    fn own<'a>(&self, tasks: &'a [Task], known: &[Task]) -> Option<&'a Task> {
        let named = tasks.iter().find(|task| Some(&task.path) == self.receipt.task.as_ref());
        let new = tasks.iter().filter(|task| !known.contains(task));
        named.or(new.min_by_key(|task| task.phase == Phase::Failed))
    }

    async fn watch(&self, operation: &Operation<'_>, is_open: bool) -> Result<Watched, JobError> {
        let wait = operation.wait();
        let mut quiet = operation.wait();
        let mut known = self.known.clone();
        loop {
            let seen = operation.poll().await?;
            let tasks = &seen.firmware.tasks;
            if let Some(task) = tasks.iter().find(|t| t.phase == Phase::Running && !t.is_unclear) {
                // Whatever this task shows next is news, even if it showed the same before.
                known.retain(|old| old.path != task.path);
                let percent = task.percent.unwrap_or(0).min(100);
                let state = format!("its BMC writes, {percent} % ({:.120})", task.said);
                operation.pause(wait, 10 + percent / 2, &state).await?;
                quiet = operation.wait();
                continue;
            }
            let own = self.own(tasks, &known);
            let runs = operation.runs(&seen);
            if let Some(task) = own.filter(|task| task.phase == Phase::Failed)
                && let Some(RunningVersion::Other(what)) = runs
            {
                // The flash may be half written, and the machine might not survive a restart.
                return Err(JobError::Indeterminate(format!(
                    "{what}; the BMC says: {}",
                    task.said
                )));
            }
            let unchanged =
                [RunningVersion::Old, RunningVersion::New(operation.before.item.version.clone())];
            let written = if runs.is_some_and(|runs| !unchanged.contains(&runs)) {
                Some(WriteOutcome::Yes)
            } else if let Some(task) = own.filter(|task| task.is_unclear) {
                return Err(unclear(task));
            } else {
                let given = if is_open { self.given(operation).await } else { None };
                let written = self.verdict(own, given, quiet);
                // The service shows a new failure in the same words as an old one.
                let failure = tasks.iter().find(|t| t.is_service_state && t.phase == Phase::Failed);
                if own.is_none()
                    && matches!(written, Some(WriteOutcome::Yes))
                    && let Some(failure) = failure
                {
                    return Err(unclear(failure));
                }
                written
            };
            match written {
                Some(written) => {
                    return operation
                        .machine
                        .ensure_not_stopped()
                        .map(|()| Watched(written, tasks.clone()));
                }
                None => operation.pause(wait, 10, "its BMC shows no task at work").await?,
            }
        }
    }

    /// The share of the file that the serving member has given out so far.
    async fn given(&self, operation: &Operation<'_>) -> Option<TransferState> {
        let node = self.offer.as_ref()?.node;
        image_replicas::request(operation.machine.run, node, ImageRequest::Count(self.attempt))
            .await
            .ok()
    }

    /// The end of the attempt, while no task runs and the version is the old one.
    fn verdict(
        &self,
        own: Option<&Task>,
        given: Option<TransferState>,
        quiet: PollTimer<'_>,
    ) -> Option<WriteOutcome> {
        let patience = if given == Some(TransferState::Nothing) { FETCH_POLLS } else { DARK_POLLS };
        Some(match (own, given) {
            (Some(task), _) if task.phase == Phase::Failed => {
                WriteOutcome::Failed(format!("the BMC says: {}{}", task.said, self.evidence(given)))
            }
            (Some(_), Some(TransferState::Whole) | None) => WriteOutcome::Yes,
            // A BMC may fetch by ranges, and need only a part of a file for several models.
            (Some(task), Some(TransferState::Part)) if task.phase == Phase::Done => {
                WriteOutcome::Yes
            }
            _ if !quiet.polls_elapsed(patience) => return None,
            (None, Some(TransferState::Whole) | None) => WriteOutcome::Yes,
            // Some BMCs fetch only at the restart.
            (Some(task), _) if task.is_open() => WriteOutcome::Yes,
            _ => WriteOutcome::NotTaken(format!("{}{}", self.receipt.said, self.evidence(given))),
        })
    }

    fn evidence(&self, given: Option<TransferState>) -> String {
        match (given, &self.offer) {
            (Some(TransferState::Nothing), Some(ImageOffer { address, .. })) => {
                format!("; nothing was ever asked for at {address}")
            }
            (Some(TransferState::Part), _) => "; the fetch broke off".to_owned(),
            _ => String::new(),
        }
    }
}
