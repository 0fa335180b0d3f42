//! Attempts to have the BMC fetch and write the image. The image's address is the fence: once an
//! attempt is closed, a request that still arrives makes the BMC fetch nothing. An upload has no
//! fence, and is repeated only if it certainly was not taken.

use super::super::files;
use super::operation::{Operation, receipt};
use crate::JobError;
use crate::devices::act::machine::{REQUEST, Sent};
use crate::devices::survey;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tiebeam_devices::act::{Receipt, Step, Update, Upload};
use tiebeam_devices::firmware::depot::{Attempt, Errand, Given, Offer};
use tiebeam_devices::firmware::inventory::{Phase, Task};
use tiebeam_devices::firmware::verdict::{
    AGREEING_LOOKS, DARK_LOOKS, FETCH_LOOKS, Next, Runs, Written, uploaded,
};

const ATTEMPTS_MAX: u32 = 3;
/// Statuses of a BMC that may take the same request later.
const BUSY: [u16; 3] = [409, 429, 503];

/// How a watch ended, and the tasks that the BMC had then. This is recorded.
#[derive(Serialize, Deserialize)]
struct Watched(Written, Vec<Task>);

/// One attempt whose request is out.
struct Sending {
    attempt: Attempt,
    /// `None` for an upload.
    offer: Option<Offer>,
    receipt: Receipt,
    /// The tasks from before the request.
    known: Vec<Task>,
}

/// Returns once the BMC has done what it does before a restart.
pub async fn write(operation: &mut Operation<'_>) -> Result<(), JobError> {
    let (machine, mut known) = (operation.machine, operation.before.seen.firmware.tasks.clone());
    for nth in 1..=ATTEMPTS_MAX {
        let attempt = Attempt { job: machine.job()?.sequence, nth };
        let at_once = machine.run.text("when") == Some("now");
        let (update, offer) = request(operation, attempt, at_once).await?;
        // A BMC that applies an image at once restarts the machine by itself.
        let actor = operation.actor(at_once && operation.image.restarts_host());
        let answer =
            machine.send(&format!("send-{nth}"), (Step::Update(update), REQUEST), actor).await?;
        if answer.sent == Sent::Nothing {
            operation.attempts.push(answer.said);
            continue;
        }
        let sending = Sending { attempt, offer, receipt: receipt(&answer), known: known.clone() };
        (operation.task, operation.may_write) = (sending.receipt.task.clone(), true);
        let (Watched(written, tasks), next) = sending.follow(operation).await?;
        let (Written::Refused(why) | Written::NotTaken(why) | Written::Failed(why)) = written
        else {
            operation.is_staged = tasks.iter().any(|task| task.phase == Phase::Staged);
            return Ok(());
        };
        operation.may_write = false;
        operation.attempts.push(why);
        known.extend(tasks);
        if next == Next::GiveUp {
            break;
        }
    }
    Err(JobError::Failed(operation.attempts.last().cloned().unwrap_or_default()))
}

/// The request of an attempt, and the offer that a fetch needs.
async fn request(
    operation: &Operation<'_>,
    attempt: Attempt,
    at_once: bool,
) -> Result<(Update, Option<Offer>), JobError> {
    let (machine, item) = (operation.machine, operation.before.item.path.clone());
    if operation.before.seen.firmware.needs_upload {
        machine.decided(&format!("ready-{}", attempt.nth), get_ready(operation, attempt)).await?;
        let (name, target) = (machine.name(), &operation.before.item.target);
        machine.run.world().progress(5, &format!("{name} {target}: a member uploads the image"));
        let upload = Upload { file: operation.image.file.clone(), item, at_once, copy: None };
        return Ok((Update::Upload(upload), None));
    }
    let offer = machine.decided(&attempt.offer_key(), offer(operation, attempt)).await?;
    Ok((Update::Fetch { url: attempt.url(&offer), item, at_once }, Some(offer)))
}

/// Waits until the BMC is ready for a further attempt, and until the members have the file.
/// Returns those that serve BMCs.
async fn get_ready(operation: &Operation<'_>, attempt: Attempt) -> Result<Vec<u32>, JobError> {
    let wait = operation.wait();
    while attempt.nth > 1
        && (!wait.has_lasted(AGREEING_LOOKS) || operation.see().await?.firmware.unrest().is_some())
    {
        operation.pause(wait, 5, "waits for another attempt").await?;
    }
    files::servers(operation.machine.run, &operation.image.file).await?.map_err(JobError::Declined)
}

/// Chooses the member that serves an attempt. Members share the devices, and take turns for one.
async fn offer(operation: &Operation<'_>, attempt: Attempt) -> Result<Offer, JobError> {
    let (run, device, file) =
        (operation.machine.run, operation.machine.device, &operation.image.file);
    let mut servers = get_ready(operation, attempt).await?;
    servers.retain(|node| Some(*node) != device.entry.node);
    let turn = (attempt.job + u64::from(attempt.nth)) as usize % servers.len().max(1);
    servers.rotate_left(turn);
    if device.entry.via.is_some() {
        let near = survey::members(run, &device.entry.members()).unwrap_or_default();
        servers.sort_by_key(|node| !near.contains(node));
    }
    let (bmc, mut why) =
        (device.target.bmc.clone().unwrap_or_default(), files::NO_LISTENER.to_owned());
    for node in servers {
        match files::ask(run, node, Errand::Locate(bmc.address.clone())).await {
            Ok(address) => {
                let code =
                    format!("{:.24}", run.world().derive("image", &attempt.offer_key()).hash);
                return Ok(Offer { node, address, code, file: file.clone() });
            }
            Err(said) => why = format!("node {node} cannot serve it: {said}"),
        }
    }
    operation.machine.go_on().and(Err(JobError::Declined(why)))
}

impl Sending {
    /// Watches the BMC. An attempt that seems to have written nothing is closed.
    async fn follow(&self, operation: &Operation<'_>) -> Result<(Watched, Next), JobError> {
        let (machine, nth) = (operation.machine, self.attempt.nth);
        let said = format!("the BMC answers {}", self.receipt.said);
        let mut watched = match self.receipt.status.filter(|_| self.receipt.is_yes() == Some(false))
        {
            Some(status) if BUSY.contains(&status) => Watched(Written::NotTaken(said), Vec::new()),
            Some(_) => Watched(Written::Refused(said), Vec::new()),
            None => machine.decided(&format!("written-{nth}"), self.watch(operation, true)).await?,
        };
        if watched.0 == Written::Yes {
            return Ok((watched, Next::Watch));
        }
        let given = machine.decided(&format!("given-{nth}"), self.close(operation)).await?;
        // Some BMCs fetch and check the file within the request. Only a 5xx leaves a doubt then.
        if matches!((&watched.0, self.receipt.status), (Written::Refused(_), Some(400..500))) {
            return Ok((watched, Next::GiveUp));
        }
        if watched.0.next(given) == Next::Watch {
            if self.receipt.is_yes() == Some(false) {
                let said = &self.receipt.said;
                machine.run.warn(format!("the BMC answers {said}, and may have the image anyway"));
            }
            watched =
                machine.decided(&format!("watched-{nth}"), self.watch(operation, false)).await?;
        }
        let next = watched.0.next(given);
        Ok((watched, next))
    }

    /// What the serving member gave out for good; `None` if that member gives no word.
    async fn close(&self, operation: &Operation<'_>) -> Result<Option<Given>, JobError> {
        let Some(Offer { node, .. }) = self.offer else {
            return Ok(Some(uploaded(self.receipt.status)));
        };
        let (run, wait) = (operation.machine.run, operation.wait());
        run.world().record(&self.attempt.closed_key(), Value::Null).await?;
        loop {
            match files::ask(run, node, Errand::Close(self.attempt)).await {
                Err(why) if !wait.has_lasted(FETCH_LOOKS) => {
                    operation.pause(wait, 10, &format!("node {node}: {why}")).await?
                }
                given => return operation.machine.go_on().and(Ok(given.ok())),
            }
        }
    }

    /// The task of this attempt: the named one, or else the best of those that are new.
    fn own<'a>(&self, tasks: &'a [Task]) -> Option<&'a Task> {
        let named = tasks.iter().find(|task| Some(&task.path) == self.receipt.task.as_ref());
        let new = tasks.iter().filter(|task| !self.known.contains(task));
        named.or(new.min_by_key(|task| task.phase == Phase::Failed))
    }

    async fn watch(&self, operation: &Operation<'_>, is_open: bool) -> Result<Watched, JobError> {
        let (wait, mut quiet) = (operation.wait(), operation.wait());
        loop {
            let seen = operation.see().await?;
            let tasks = &seen.firmware.tasks;
            if let Some(task) = tasks.iter().find(|task| task.phase == Phase::Running) {
                let percent = task.percent.unwrap_or(0).min(100);
                operation
                    .pause(wait, 10 + percent / 2, &format!("its BMC writes, {percent} %"))
                    .await?;
                quiet = operation.wait();
                continue;
            }
            if let Some(task) = self.own(tasks).filter(|task| task.phase == Phase::Failed)
                && let Some(Runs::Other(what)) = operation.runs(&seen)
            {
                // The flash may be half written, and the machine might not survive a restart.
                return Err(JobError::Indeterminate(format!(
                    "{what}; the BMC says: {}",
                    task.said
                )));
            }
            let unchanged = [Runs::Old, Runs::New(operation.before.item.version.clone())];
            let has_changed = operation.runs(&seen).is_some_and(|runs| !unchanged.contains(&runs));
            let given = match self.offer.as_ref().filter(|_| is_open && !has_changed) {
                Some(Offer { node, .. }) => {
                    files::ask(operation.machine.run, *node, Errand::Count(self.attempt)).await.ok()
                }
                None => None,
            };
            let written = match (self.own(tasks), given) {
                _ if has_changed => Written::Yes,
                (Some(task), _) if task.phase == Phase::Failed => {
                    Written::Failed(format!("the BMC says: {}{}", task.said, self.evidence(given)))
                }
                (Some(_), Some(Given::Whole) | None) => Written::Yes,
                // A BMC may fetch by ranges, and need only a part of a file for several models.
                (Some(task), Some(Given::Part)) if task.phase == Phase::Done => Written::Yes,
                (_, Some(Given::Whole) | None) if quiet.has_lasted(DARK_LOOKS) => Written::Yes,
                (task, _)
                    if quiet.has_lasted(if given == Some(Given::Nothing) {
                        FETCH_LOOKS
                    } else {
                        DARK_LOOKS
                    }) =>
                {
                    match task {
                        // Some BMCs fetch only at the restart.
                        Some(task) if task.is_open() => Written::Yes,
                        _ => Written::NotTaken(format!(
                            "{}{}",
                            self.receipt.said,
                            self.evidence(given)
                        )),
                    }
                }
                _ => {
                    operation.pause(wait, 10, "its BMC shows no task at work").await?;
                    continue;
                }
            };
            return operation.machine.go_on().and(Ok(Watched(written, tasks.clone())));
        }
    }

    fn evidence(&self, given: Option<Given>) -> String {
        match (given, &self.offer) {
            (Some(Given::Nothing), Some(Offer { address, .. })) => {
                format!("; nothing was ever asked for at {address}")
            }
            (Some(Given::Part), _) => "; the fetch broke off".to_owned(),
            _ => String::new(),
        }
    }
}
