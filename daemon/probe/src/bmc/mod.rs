//! Sessions with BMCs. Each BMC gets one at a time, and a denied login is not repeated at once.

mod https;
mod inventory;
mod ipmi;
mod logins;
mod redfish;
mod service;
mod tasks;
pub mod tls;
mod update;
mod upload;

use crate::cache::lock;
use crate::limits::with_socket;
use crate::{credential, net};
use logins::LoginPacer;
pub use logins::PAUSE_AFTER_DENIAL;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tiebeam_devices::act::{Power, Update, UpdateResponse};
use tiebeam_devices::cell::{self, Cell, CheckFailure, CheckFailureKind};
use tiebeam_devices::entry::{Bmc, Pins, ProbeTarget, Protocol};
use tiebeam_devices::firmware::inventory::{Depth, Inventory};
use tiebeam_devices::probe_protocol::{DeviceCredential, DeviceCredentials, System};

/// The longest pause after a denied login for a machine that is to get its power back.
const PAUSE_BEFORE_ON: Duration = Duration::from_secs(3);
/// Seconds for an answer, unless the profile says more.
const ANSWER_S: u16 = 10;

/// The state of each BMC. Its inner lock serializes the sessions with that BMC.
static MEMORIES: Mutex<BTreeMap<SocketAddr, Arc<tokio::sync::Mutex<Memory>>>> =
    Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Memory {
    logins: LoginPacer,
    /// Whether the BMC takes sessions only.
    needs_session: bool,
    /// When the BMC was last silent. The other systems behind it need not wait for that again.
    silence: Option<(Instant, CheckFailure)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BmcOperation<'a> {
    /// Power and health, as cheaply as possible.
    Glance,
    /// Reads the status, and always the machine's identity.
    Identify,
    /// The same, and a key without a pin is taken.
    Trust,
    /// All systems; a key without a pin is taken.
    Discover,
    /// One request to the right machine, if so many seconds of the act are left.
    Switch { to: Power, needed_s: u64 },
    /// The machine and its firmware.
    Inventory(&'a Depth),
    /// One request of a firmware update, to the right machine.
    Update(&'a Update),
}

#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The way to the system, for `device_trust`.
    pub pins: Pins,
    /// The device's system; in a discovery, all.
    pub systems: Vec<System>,
    /// The request that was sent, and what became of it. Only a later poll shows its effect.
    pub sent: String,
    /// For [`BmcOperation::Inventory`].
    pub firmware: Option<Inventory>,
    /// For [`BmcOperation::Update`].
    pub receipt: UpdateResponse,
}

struct Conversation<'a> {
    target: &'a ProbeTarget,
    bmc: &'a Bmc,
    address: SocketAddr,
    login: &'a DeviceCredential,
    memory: &'a mut Memory,
    purpose: BmcOperation<'a>,
}

impl Conversation<'_> {
    fn answer_time(&self) -> Duration {
        Duration::from_secs(self.bmc.answer_s.unwrap_or(ANSWER_S).into())
    }

    /// Refuses a login that is in its pause after a denial.
    fn may_log_in(&mut self, key: &str) -> Result<(), CheckFailure> {
        let pause_max = match self.purpose {
            BmcOperation::Switch { to: Power::On, .. } => PAUSE_BEFORE_ON,
            _ => self.bmc.denial_pause_ms.map_or(PAUSE_AFTER_DENIAL, Duration::from_millis),
        };
        self.memory.logins.may_try(self.login, key, pause_max)
    }

    /// Addresses of BMCs move, and a look at the wrong machine would be a lie.
    fn check_identity(&self, seen: &System) -> Result<(), CheckFailure> {
        let other = self.target.is.contradiction(&seen.is);
        other.map_or(Ok(()), |why| {
            Err(CheckFailureKind::Changed.because(format!("{why}; see device_trust")))
        })
    }
}

/// The address to connect to.
pub async fn locate(bmc: &Bmc) -> Result<SocketAddr, CheckFailure> {
    net::resolve(&bmc.address.host, bmc.address.port.unwrap_or(bmc.kind.port())).await
}

/// Whether the BMC answers at all; no password is sent.
pub async fn is_there(bmc: &Bmc) -> Cell {
    let address = locate(bmc).await?;
    let limit = Duration::from_secs(bmc.answer_s.unwrap_or(ANSWER_S).into());
    match bmc.kind {
        Protocol::Ipmi => ipmi::presence(address).await?,
        Protocol::Redfish => drop(with_socket(tls::connect(bmc, address, limit)).await?),
    }
    cell::ok()
}

/// Talks to a device's BMC. An error means that nothing was sent which could change the device.
pub async fn talk(
    target: &ProbeTarget,
    logins: &DeviceCredentials,
    purpose: BmcOperation<'_>,
) -> Result<Report, CheckFailure> {
    let bmc = target
        .bmc
        .as_ref()
        .ok_or_else(|| CheckFailureKind::Failed.because("the device has no BMC"))?;
    let login = credential::login(logins, bmc.credential.as_ref())?;
    let address = locate(bmc).await?;
    let memory = lock(&MEMORIES).entry(address).or_default().clone();
    let asked = Instant::now();
    let memory = &mut *memory.lock().await;
    if let Some((_, failure)) = memory.silence.as_ref().filter(|(when, _)| *when > asked) {
        return Err(failure.clone());
    }
    // `device_trust` notes these after a login, and a job looks at the BMC before it acts.
    memory.logins.is_first_proven = target.pins.system.is_some()
        || target.pins.cipher.is_some()
        || matches!(purpose, BmcOperation::Switch { .. } | BmcOperation::Update(_));
    let mut has_retried = false;
    let report = loop {
        let conversation = Conversation { target, bmc, address, login, memory, purpose };
        let report = match bmc.kind {
            Protocol::Redfish => with_socket(Box::pin(redfish::talk(conversation))).await,
            Protocol::Ipmi => Box::pin(ipmi::talk(conversation)).await,
        };
        // An error means that nothing was sent, so the whole conversation can be repeated.
        match memory.logins.take_retry().filter(|_| report.is_err() && !has_retried) {
            Some(pause) => tokio::time::sleep(pause).await,
            None => break report,
        }
        has_retried = true;
    };
    let silence = report.as_ref().err().filter(|failure| failure.fault == CheckFailureKind::Silent);
    memory.silence = silence.map(|failure| (Instant::now(), failure.clone()));
    report
}
