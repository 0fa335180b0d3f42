//! `device_power`: switches one device on or off.
//!
//! What the BMC answers to a request decides nothing: only the power that is read afterwards does.
//! Each look that decides something is recorded, so a new master asks for the same commands. The
//! keys `before`, `power-N` and `after-N` and their values are a format for that reason.

use super::given::{self, DEVICES};
use super::membership::member_on;
use super::survey;
use crate::{CommandWish, Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::declaration::{Declaration, Param, Params, Type};
use tiebeam_core::lock::Lock;
use tiebeam_core::{State, level};
use tiebeam_devices::cell::{self, Cell};
use tiebeam_devices::check::Check;
use tiebeam_devices::entry::{Bmc, Device};
use tiebeam_devices::order::{Act, Finding, NOT_SENT, Power, Question, Survey};
use tiebeam_devices::registry::Registry;
use tiebeam_devices::select::{self, Selector};
use tiebeam_proto::RpcError;

/// Requests for one job: busy BMCs drop some.
const REQUESTS_MAX: u32 = 5;
/// Seconds for a look, or for a request with the looks that belong to it.
const STEP_S: u64 = 60;
/// Seconds that the power gets to change, unless the device says otherwise.
const DOWN_S: u16 = 60;
/// Milliseconds between two looks.
const PAUSE_MS: u64 = 1000;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_power",
        group: "devices",
        summary: "Switch one device on or off by its BMC",
        description: "`off` cuts the power at once. The job is ok only when the BMC reports the \
                      wanted power, and indeterminate if the power cannot be read after a \
                      request. Nothing is sent if another machine answers at the address. A \
                      member of this cluster is declined. Returns `{device: {result, by, power, \
                      sent}}`.",
        params: &[
            Param { about: "the name of one device", ..DEVICES },
            Param::must("to", Type::Line, "on or off"),
        ],
        examples: &[r#"{"devices": "n0300", "to": "on"}"#],
        locks,
        precheck: |params| wanted(params).map(drop),
        state_check: |state, params| one(&Registry::of(&state.config), params).map(drop),
        since_level: level::DEVICES,
        ..Declaration::ACT
    },
    run: |run| Box::pin(device_power(run)),
};

fn wanted(params: &Params) -> Result<Power, RpcError> {
    Power::named(given::text(params, "to")).ok_or_else(|| RpcError::invalid("to", "give on or off"))
}

/// The device. A group could mean another device by the time that the job has its lock.
fn one(registry: &Registry, params: &Params) -> Result<(Device, Bmc), RpcError> {
    let (names, selectors) = (Selector::new(&registry.devices), given::selectors(params));
    let is_plain = select::items(&selectors).all(|item| names.own_name(item).is_some());
    let Ok::<[Device; 1], _>([device]) = given::devices(registry, params)?.try_into() else {
        return Err(RpcError::invalid("devices", "name one device"));
    };
    match device.target.bmc.clone() {
        _ if !is_plain => Err(RpcError::invalid("devices", "name one device, by its name")),
        Some(bmc) => Ok((device, bmc)),
        None => Err(RpcError::invalid("devices", "the device has no `bmc`; see device_set")),
    }
}

fn locks(state: &State, params: &Params) -> Vec<Lock> {
    let Ok((device, bmc)) = one(&Registry::of(&state.config), params) else { return Vec::new() };
    let name = device.target.name;
    vec![Lock::write(format!("acts/{name}")), Lock::read(format!("bmcs/{}", bmc.address))]
}

struct Switch {
    run: Run,
    registry: Registry,
    device: Device,
    to: Power,
    /// The job's output for the device, as far as it is known.
    told: Value,
}

async fn device_power(run: Run) -> Result<Value, JobError> {
    let registry = Registry::of(&run.state().config);
    let ((device, bmc), to) = (one(&registry, run.params())?, wanted(run.params())?);
    let name = device.target.name.clone();
    let mut switch = Switch { run, registry, device, to, told: json!({"by": bmc.kind, "sent": 0}) };
    let ended = switch.carry_out().await;
    if switch.told["result"].is_null() {
        switch.told["result"] =
            json!(ended.as_ref().map_or_else(|e| e.outcome().name(), |()| "ok"));
    }
    let output = json!({&name: switch.told});
    let Err(error) = ended else { return Ok(output) };
    Err(JobError::Partly { outcome: error.outcome(), text: format!("{name}: {error}"), output })
}

impl Switch {
    async fn carry_out(&mut self) -> Result<(), JobError> {
        let (run, word) = (self.run.clone(), self.to.word());
        let (mut node, power): (u32, Value) = run.decided("before", self.before()).await?;
        self.told["power"] = power;
        let mut answer = String::new();
        for nth in 1..=REQUESTS_MAX {
            if self.told["power"] == word {
                break;
            }
            let sent = self.send(nth, node).await?;
            self.told["sent"] = json!(nth);
            self.told["power"] = Value::Null;
            let power: Cell;
            (node, power) = run.decided(&format!("after-{nth}"), self.watch(node)).await?;
            self.told["power"] = power.map_err(|miss| {
                JobError::Indeterminate(format!(
                    "the power cannot be read after the request: {miss}"
                ))
            })?;
            match sent {
                Ok(said) => answer = said,
                Err(doubt) if self.told["power"] == word => run.warn(doubt),
                Err(doubt) => return Err(JobError::Indeterminate(doubt)),
            }
        }
        match self.told["power"].as_str().unwrap_or_default() {
            power if power == word => Ok(()),
            power => Err(JobError::Failed(format!("the power is still {power}; last {answer}"))),
        }
    }

    /// The member that is to act, and the power. An error means that nothing may be sent.
    async fn before(&mut self) -> Result<(u32, Value), JobError> {
        let seen = self.look(Question::Machine).await;
        if let Some((node, sign)) = member_on(&self.run, &self.device, &seen) {
            let why = format!("by {sign} it is node {node}, a member of this cluster");
            return Err(JobError::Declined(format!("{why}; members are not switched")));
        }
        if let Some(miss) = seen.misses().next() {
            self.told["result"] = json!(miss.fault.word());
            return Err(JobError::Failed(format!("nothing was sent: {miss}")));
        }
        let node = self.member().ok_or_else(|| JobError::Failed(survey::nobody().why))?;
        Ok((node, json!(seen.systems.first().map(|system| &system.power))))
    }

    fn member(&self) -> Option<u32> {
        survey::members(&self.run, &self.device.entry.members()).ok()?.first().copied()
    }

    async fn look(&self, question: Question) -> Finding {
        let base = Survey { question, timeout_s: STEP_S, ..Survey::default() };
        let (devices, checks) =
            (std::slice::from_ref(&self.device), |_: &Device| vec![Check::Power]);
        let found = survey::devices(&self.run, &self.registry, devices, &base, &checks).await;
        found.into_values().next().unwrap_or_default()
    }

    /// Sends one request: what the BMC said, or why nobody knows whether the request was sent.
    async fn send(&self, nth: u32, node: u32) -> Result<Result<String, String>, JobError> {
        let target = self.device.target.clone();
        let logins = self.registry.logins(target.bmc.iter().flat_map(|bmc| &bmc.credential));
        let (key, act) =
            (format!("power-{nth}"), Some(Box::new(Act { target, logins, to: self.to })));
        let wish = CommandWish { key, node, act, timeout_s: STEP_S, ..CommandWish::default() };
        match self.run.command(wish).await {
            Ok(record) if record.is_definite() => {
                let said = cell::line(record.evidence.as_ref().unwrap_or(&record.output));
                match record.started.is_none() || record.status == Some(NOT_SENT.into()) {
                    true => Err(JobError::Failed(format!("node {node} sent nothing: {said}"))),
                    false => Ok(Ok(said)),
                }
            }
            Ok(_) | Err(JobError::Silent(_)) => Ok(Err(format!(
                "node {node} has not said whether it sent the request; the device stays locked \
                 until that node does, or until lock_release"
            ))),
            Err(JobError::NotRun(why)) => Err(JobError::Failed(format!("node {node} {why}"))),
            Err(error) => Err(error),
        }
    }

    /// Reads the power until it is the wanted one or the time is over. Returns the member for the
    /// next request, too: the last one may have gone.
    async fn watch(&self, node: u32) -> Result<(u32, Cell), JobError> {
        let mut left_ms = u64::from(self.device.entry.down_s.unwrap_or(DOWN_S)) * 1000;
        loop {
            let mut seen = self.look(Question::Checks).await;
            if *seen.value(&Check::Power) == self.to.word() || left_ms == 0 {
                let power = seen.cells.remove(&Check::Power).unwrap_or(Ok(Value::Null));
                return Ok((self.member().unwrap_or(node), power));
            }
            self.run.world().pause(PAUSE_MS).await;
            left_ms = left_ms.saturating_sub(seen.took_ms + PAUSE_MS);
        }
    }
}
