//! Restarts a machine by escalation. Each step polls, sends a request and watches, until the
//! machine is back.

use super::device_handle::{ASIDE, Delivery, DeviceHandle, REQUEST, RESTORING};
use super::{members, power, preconditions};
use crate::JobError;
use serde_json::{Value, json};
use tiebeam_devices::act::{DeviceRequest, Power};
use tiebeam_devices::machine_status::{self, MachineStatus};
use tiebeam_devices::restart_watch::{RestartOutcome, RestartWatch};
use tiebeam_devices::rung::Rung;

/// A rung whose request may have reached the machine.
struct Attempt {
    rung: Rung,
    /// The prefix of its recorded values' and commands' keys.
    key: String,
    before: MachineStatus,
    step: DeviceRequest,
    sent: Delivery,
    /// Cluster time of the intent.
    began_s: u64,
}

/// A verdict, the poll that it rests on, and the cluster time of that poll.
type Watched = (RestartOutcome, MachineStatus, u64);

struct Climb<'a> {
    machine: &'a DeviceHandle<'a>,
    job_output: &'a mut Value,
    /// One line for each rung that did not work.
    lines: Vec<String>,
    /// The newest look.
    seen: MachineStatus,
    last: Option<Attempt>,
    /// Whether the job has cut the power, and nothing has shown it on since.
    is_left_off: bool,
}

/// The act of `device_reboot`, and of `device_power` with reset or cycle.
pub(super) async fn climb(
    machine: &DeviceHandle<'_>,
    job_output: &mut Value,
) -> Result<(), JobError> {
    let seen = machine.memoize("sight", poll_when_idle(machine)).await?;
    let mut climb =
        Climb { machine, job_output, lines: Vec::new(), seen, last: None, is_left_off: false };
    let ended = climb.all_rungs().await;
    if ended.is_err() && climb.is_left_off {
        climb.job_output["result"] = json!("left off");
    }
    if !climb.lines.is_empty() {
        climb.job_output["attempts"] = json!(climb.lines);
    }
    ended
}

/// The poll comes after every long wait: the machine may have come up meanwhile.
async fn poll_when_idle(machine: &DeviceHandle<'_>) -> Result<MachineStatus, JobError> {
    preconditions::wait_for_bmc(machine).await?;
    if !machine.job()?.has_acted() {
        members::take_turn(machine).await?;
    }
    Ok(MachineStatus::of(&machine.poll_until_reachable(&machine_status::CHECKS).await?))
}

impl Climb<'_> {
    async fn all_rungs(&mut self) -> Result<(), JobError> {
        let rungs = self.machine.call.rungs(self.machine.device);
        for (at, rung) in rungs.iter().enumerate().filter(|(_, rung)| **rung != Rung::Tell) {
            // Keys appear in file names and URLs.
            let key = if matches!(rung, Rung::Program(_)) {
                format!("program-{at}")
            } else {
                rung.to_string()
            };
            if self.is_back_late(&key).await? || Box::pin(self.try_rung(rung, key)).await? {
                return Ok(());
            }
            if self.last.is_some() && self.seen.denies() {
                break;
            }
        }
        let text = format!("no rung worked. {}", self.lines.join(". "));
        if rungs.contains(&Rung::Tell) {
            self.tell(&text).await?;
        }
        let is_dark = self.seen.power.is_err() && !self.seen.answers();
        Err(match self.last {
            _ if self.is_left_off => JobError::Failed(format!("it is left off; {text}")),
            Some(_) if is_dark => JobError::Indeterminate(format!("nothing can be read; {text}")),
            _ => JobError::Failed(text),
        })
    }

    /// Polls before a further rung; true if the last one has worked after all.
    async fn is_back_late(&mut self, key: &str) -> Result<bool, JobError> {
        let Some(last) = &self.last else { return Ok(false) };
        let machine = self.machine;
        let look = async { Ok((poll_when_idle(machine).await?, machine.now_s())) };
        let (seen, at_s) = machine.memoize(&format!("{key}-sight"), look).await?;
        let is_back =
            last.resume_watch(machine, at_s).observe(&seen, 0) == Some(RestartOutcome::Up);
        if is_back {
            *self.job_output = last.result(machine, at_s);
        }
        self.seen = seen;
        Ok(is_back)
    }

    /// True if the machine is back.
    async fn try_rung(&mut self, rung: &Rung, key: String) -> Result<bool, JobError> {
        let machine = self.machine;
        let step = match rung.step(machine.registry, machine.device, &self.seen) {
            Ok(step) => step,
            Err(why) => return Ok(self.note(rung, &format!("left out ({why})"))),
        };
        machine
            .run
            .world()
            .progress(0, &format!("{}: {}", machine.name(), rung.describe(machine.device)));
        let answer =
            machine.send(&key, (step.clone(), REQUEST), preconditions::gate(machine)).await?;
        if answer.sent == Delivery::Nothing {
            return Ok(self.note(rung, &answer.said));
        }
        let expires_us = machine.job()?.command(&key).map_or(0, |command| command.deadline_us);
        let began_s = (expires_us / 1_000_000).saturating_sub(step.seconds());
        let rung = rung.clone();
        let before = self.seen.clone();
        let attempt = Attempt { rung, key, before, step, sent: answer.sent, began_s };
        let (verdict, seen, at_s) = self.follow(&attempt).await?;
        let entry = &machine.device.entry;
        let why = match (verdict, &seen.login) {
            (RestartOutcome::Up, _) => {
                *self.job_output = attempt.result(machine, at_s);
                return Ok(true);
            }
            (RestartOutcome::Off, _) => "the power stays off".to_owned(),
            (RestartOutcome::NotDown, _) => format!("not down within {} s", entry.down_s()),
            (RestartOutcome::NotUp, Err(failure)) if seen.denies() => {
                format!("it answers, but {}", failure.why)
            }
            (RestartOutcome::NotUp, _) => format!("not up within {} s", entry.up_s()),
        };
        self.note(&attempt.rung, &format!("{why} ({})", answer.said));
        (self.seen, self.last) = (seen, Some(attempt));
        Ok(false)
    }

    /// Notes a rung that did not work, and so is false.
    fn note(&mut self, rung: &Rung, why: &str) -> bool {
        self.lines.push(format!("{rung}: {why}"));
        false
    }

    /// Watches the machine, and gives it the power back that a cycle has not given back.
    async fn follow(&mut self, attempt: &Attempt) -> Result<Watched, JobError> {
        let machine = self.machine;
        let key = &attempt.key;
        let DeviceRequest::Cycle { feeds, .. } = &attempt.step else {
            return attempt.watch(machine, 1).await;
        };
        self.is_left_off = attempt.sent != Delivery::All;
        if self.is_left_off && !feeds.is_empty() {
            self.is_left_off =
                !self.restore(&format!("{key}-feed"), DeviceRequest::Feed(feeds.clone())).await?;
        }
        let mut watched = attempt.watch(machine, 1).await;
        let may_be_off = self.is_left_off || !feeds.is_empty();
        if let Ok((RestartOutcome::Off, ..)) = watched {
            self.is_left_off = true;
            power::back_on(machine, key).await?;
            watched = attempt.watch(machine, 2).await;
        } else if watched.is_err() && may_be_off && machine.device.target.bmc.is_some() {
            // A job that is to stop gets no more looks, and "on" harms no running machine.
            self.is_left_off =
                !self.restore(&format!("{key}-on"), DeviceRequest::Power(Power::On)).await?;
        }
        if watched.as_ref().is_ok_and(|(_, seen, _)| seen.has_power("on") || seen.answers()) {
            self.is_left_off = false;
        }
        watched
    }

    async fn restore(&self, key: &str, step: DeviceRequest) -> Result<bool, JobError> {
        Ok(self.machine.send(key, (step, RESTORING), self.machine.sending_member()).await?.sent
            == Delivery::All)
    }

    async fn tell(&mut self, error: &str) -> Result<(), JobError> {
        let machine = self.machine;
        let Ok(DeviceRequest::Program { program, .. }) =
            Rung::Tell.step(machine.registry, machine.device, &self.seen)
        else {
            return Ok(());
        };
        let step = DeviceRequest::Program {
            program,
            words: [("error".to_owned(), error.to_owned())].into(),
        };
        let master = async { Ok(machine.run.master()) };
        let answer = machine.send("tell", (step, ASIDE), master).await?;
        self.note(&Rung::Tell, if answer.sent == Delivery::All { "done" } else { &answer.said });
        Ok(())
    }
}

impl Attempt {
    fn down_key(&self) -> String {
        format!("{}-down", self.key)
    }

    /// Cluster time at which any run saw the machine down.
    fn down_s(&self, machine: &DeviceHandle<'_>) -> Option<u64> {
        machine.run.world().recorded(&self.down_key())?.as_u64()
    }

    fn resume_watch<'a>(&'a self, machine: &'a DeviceHandle<'_>, since_s: u64) -> RestartWatch<'a> {
        let mut watch = RestartWatch::new(machine.device, &self.before);
        watch.has_cut = matches!(self.step, DeviceRequest::Cycle { .. });
        watch.down_after_s = self.down_s(machine).map(|down_s| down_s.saturating_sub(since_s));
        watch
    }

    /// "Down" is recorded as soon as it is seen, or a new master would restart the machine twice.
    async fn watch(&self, machine: &DeviceHandle<'_>, nth: u32) -> Result<Watched, JobError> {
        if self.sent == Delivery::All && matches!(self.step, DeviceRequest::Cycle { .. }) {
            // The cycle itself has read the power as off.
            machine.mark(&self.down_key()).await?;
        }
        let since_s = machine.mark(&format!("{}-since-{nth}", self.key)).await?;
        let mut watch = self.resume_watch(machine, since_s);
        let is_by_bmc =
            matches!(&self.step, DeviceRequest::Cycle { feeds, .. } if feeds.is_empty());
        watch.may_be_off = is_by_bmc && self.sent != Delivery::All && nth == 1;
        let look = async {
            loop {
                let seen = machine.status().await?;
                let verdict = watch.observe(&seen, machine.now_s().saturating_sub(since_s));
                if watch.down_after_s.is_some() {
                    machine.mark(&self.down_key()).await?;
                }
                match verdict {
                    Some(verdict) => return Ok((verdict, seen, machine.now_s())),
                    None => machine.pause(since_s).await?,
                }
            }
        };
        machine.memoize(&format!("{}-verdict-{nth}", self.key), look).await
    }

    fn result(&self, machine: &DeviceHandle<'_>, up_s: u64) -> Value {
        let after = |at_s: u64| at_s.saturating_sub(self.began_s);
        let mut job_output = json!({"by": self.rung.to_string(), "up_after_s": after(up_s)});
        self.down_s(machine)
            .into_iter()
            .for_each(|down_s| job_output["down_after_s"] = json!(after(down_s)));
        job_output
    }
}
