//! Sessions with BMCs. Each BMC gets one at a time, and a denied login is not repeated at once.

mod https;
mod inventory;
mod ipmi;
mod login_pacer;
mod redfish;
mod tasks;
pub mod tls;
mod update;
mod update_service;
mod upload;

use crate::cache::lock;
use crate::limits::with_socket;
use crate::{credential, net};
use login_pacer::LoginPacer;
pub use login_pacer::PAUSE_AFTER_DENIAL;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tiebeam_devices::act::{PowerRequest, UpdateRequest, UpdateResponse};
use tiebeam_devices::check_result::{self, Cell, CheckFailure, CheckFailureKind};
use tiebeam_devices::device_config::{BmcConnection, BmcProtocol, Pins, ProbeTarget};
use tiebeam_devices::firmware::inventory::{Inventory, PollDepth};
use tiebeam_devices::probe_protocol::{BmcSystem, DeviceCredential, DeviceCredentials};

/// The longest pause after a denied login for a machine that is to get its power back.
const PAUSE_BEFORE_ON: Duration = Duration::from_secs(3);
/// Seconds for an answer, unless the profile says more.
const ANSWER_S: u16 = 10;

/// The state of each BMC. Its inner lock serializes the sessions with that BMC.
static BMC_STATES: Mutex<BTreeMap<SocketAddr, Arc<tokio::sync::Mutex<BmcLoginState>>>> =
    Mutex::new(BTreeMap::new());

#[derive(Default)]
struct BmcLoginState {
    logins: LoginPacer,
    /// Whether the BMC takes sessions only.
    needs_session: bool,
    /// When the BMC was last silent. The other systems behind it need not wait for that again.
    last_timeout: Option<(Instant, CheckFailure)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BmcOperation<'a> {
    /// Power and health, as cheaply as possible.
    ReadStatus,
    /// Reads the status, and always the machine's identity.
    Identify,
    /// The same, and a key without a pin is taken.
    Trust,
    /// All systems; a key without a pin is taken.
    Discover,
    /// One request to the right machine, if so many seconds of the act are left.
    Switch { to: PowerRequest, needed_s: u64 },
    /// The machine and its firmware.
    Inventory(&'a PollDepth),
    /// One request of a firmware update, to the right machine.
    Update(&'a UpdateRequest),
}

#[derive(Clone, Debug, Default)]
pub struct BmcReport {
    /// The way to the system, for `device_trust`.
    pub pins: Pins,
    /// The device's system; in a discovery, all.
    pub systems: Vec<BmcSystem>,
    /// The request that was sent, and what became of it. Only a later poll shows its effect.
    pub sent: String,
    /// For [`BmcOperation::Inventory`].
    pub firmware: Option<Inventory>,
    /// For [`BmcOperation::Update`].
    pub receipt: UpdateResponse,
}

struct BmcContext<'a> {
    target: &'a ProbeTarget,
    bmc: &'a BmcConnection,
    address: SocketAddr,
    login: &'a DeviceCredential,
    state: &'a mut BmcLoginState,
    operation: BmcOperation<'a>,
}

impl BmcContext<'_> {
    fn response_timeout(&self) -> Duration {
        Duration::from_secs(self.bmc.answer_s.unwrap_or(ANSWER_S).into())
    }

    /// Refuses a login that is in its pause after a denial.
    fn check_login_allowed(&mut self, key: &str) -> Result<(), CheckFailure> {
        let pause_max = match self.operation {
            BmcOperation::Switch { to: PowerRequest::On, .. } => PAUSE_BEFORE_ON,
            _ => self.bmc.denial_pause_ms.map_or(PAUSE_AFTER_DENIAL, Duration::from_millis),
        };
        self.state.logins.check_not_paused(self.login, key, pause_max)
    }

    /// Addresses of BMCs move, and a look at the wrong machine would be a lie.
    fn check_identity(&self, system: &BmcSystem) -> Result<(), CheckFailure> {
        let other = self.target.is.mismatch(&system.is);
        other.map_or(Ok(()), |why| {
            Err(CheckFailureKind::Changed.with_reason(format!("{why}; see device_trust")))
        })
    }
}

/// The address to connect to.
pub async fn resolve_address(bmc: &BmcConnection) -> Result<SocketAddr, CheckFailure> {
    net::resolve(&bmc.address.host, bmc.address.port.unwrap_or(bmc.kind.default_port())).await
}

/// Whether the BMC answers at all; no password is sent.
pub async fn check_reachable(bmc: &BmcConnection) -> Cell {
    let address = resolve_address(bmc).await?;
    let limit = Duration::from_secs(bmc.answer_s.unwrap_or(ANSWER_S).into());
    match bmc.kind {
        BmcProtocol::Ipmi => ipmi::check_presence(address).await?,
        BmcProtocol::Redfish => drop(with_socket(tls::connect(bmc, address, limit)).await?),
    }
    check_result::ok()
}

/// Talks to a device's BMC. An error means that nothing was sent which could change the device.
pub async fn run_operation(
    target: &ProbeTarget,
    logins: &DeviceCredentials,
    operation: BmcOperation<'_>,
) -> Result<BmcReport, CheckFailure> {
    let bmc = target
        .bmc
        .as_ref()
        .ok_or_else(|| CheckFailureKind::Failed.with_reason("the device has no BMC"))?;
    let login = credential::find_credential(logins, bmc.credential.as_ref())?;
    let address = resolve_address(bmc).await?;
    let memory = lock(&BMC_STATES).entry(address).or_default().clone();
    let requested_at = Instant::now();
    let memory = &mut *memory.lock().await;
    if let Some((_, failure)) =
        memory.last_timeout.as_ref().filter(|(when, _)| *when > requested_at)
    {
        return Err(failure.clone());
    }
    // `device_trust` notes these after a login, and a job looks at the BMC before it acts.
    memory.logins.is_first_proven = target.pins.system.is_some()
        || target.pins.cipher.is_some()
        || matches!(operation, BmcOperation::Switch { .. } | BmcOperation::Update(_));
    let mut has_retried = false;
    let report = loop {
        let conversation = BmcContext { target, bmc, address, login, state: memory, operation };
        let report = match bmc.kind {
            BmcProtocol::Redfish => {
                with_socket(Box::pin(redfish::run_operation(conversation))).await
            }
            BmcProtocol::Ipmi => Box::pin(ipmi::run_operation(conversation)).await,
        };
        // An error means that nothing was sent, so the whole conversation can be repeated.
        match memory.logins.take_retry().filter(|_| report.is_err() && !has_retried) {
            Some(pause) => tokio::time::sleep(pause).await,
            None => break report,
        }
        has_retried = true;
    };
    let silence = report.as_ref().err().filter(|failure| failure.fault == CheckFailureKind::Silent);
    memory.last_timeout = silence.map(|failure| (Instant::now(), failure.clone()));
    report
}
