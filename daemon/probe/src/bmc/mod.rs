//! Sessions with BMCs. Each BMC has one session at a time, and a denied login is not retried
//! immediately.

mod firmware_inventory;
mod firmware_update_requests;
mod image_upload;
mod ipmi;
mod login_pacer;
mod redfish;
mod redfish_boot;
mod redfish_client;
mod redfish_log;
mod redfish_log_page;
mod redfish_tasks;
pub mod tls;
mod update_service_discovery;

use crate::concurrency_limits::with_socket_permit;
use crate::{credential_lookup, net};
use login_pacer::BmcLoginPacer;
pub use login_pacer::PAUSE_AFTER_DENIAL;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeam_devices::check::{self, CheckResult, Failure, FailureKind};
use tiebeam_devices::config::{BmcProtocol, BmcSettings, Pins, Target};
use tiebeam_devices::event_log::{self, EventLog};
use tiebeam_devices::firmware::bmc_inventory::{BmcFirmwareInventory, FirmwarePollDepth};
use tiebeam_devices::probe_action_request::{
    BmcFirmwareUpdateOperation, BmcFirmwareUpdateResponse, BmcPowerAction, BootOverride,
    BootOverrideReport,
};
use tiebeam_devices::probe_protocol::{BmcComputerSystem, DeviceCredential, DeviceCredentials};

/// The longest time for which an earlier denied login blocks a power-on request. Other requests may
/// be blocked for minutes.
const PAUSE_BEFORE_ON: Duration = Duration::from_secs(3);
/// Default response timeout in seconds. `bmc.answer_s` overrides it.
const ANSWER_S: u16 = 10;

/// The login state of each BMC, by address. Each entry's async mutex serializes the sessions with
/// that BMC.
static BMC_STATES: Mutex<BTreeMap<SocketAddr, Arc<tokio::sync::Mutex<BmcLoginState>>>> =
    Mutex::new(BTreeMap::new());

#[derive(Default)]
struct BmcLoginState {
    logins: BmcLoginPacer,
    /// Whether the BMC accepts only session logins, not HTTP Basic.
    needs_session: bool,
    /// The time and the error of the BMC's last timeout. One BMC may manage several machines, and
    /// the requests that were already queued for them fail immediately instead of timing out one
    /// after another.
    last_timeout: Option<(Instant, Failure)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BmcOperation<'a> {
    /// Reads power and health with as few requests as possible.
    ReadStatus,
    /// Reads power and health like `ReadStatus`, but always reads the machine's identity too.
    Identify,
    /// Reads the status and the machine's identity, and accepts a BMC key that is not pinned.
    Trust,
    /// Lists all systems, and accepts a key that is not pinned.
    Discover,
    /// Verifies the machine's identity and sends one power request, if `needed_s` seconds remain
    /// before the deadline.
    Switch { to: BmcPowerAction, needed_s: u64 },
    /// Reads the machine's status and firmware inventory.
    Inventory(&'a FirmwarePollDepth),
    /// Verifies the machine's identity and sends one firmware update request.
    Update(&'a BmcFirmwareUpdateOperation),
    /// Verifies the machine's identity and changes its next boot device.
    Boot(&'a BootOverride),
    /// Verifies the machine's identity and reads its event log.
    EventLog(&'a event_log::Query),
}

impl BmcOperation<'_> {
    fn changes_device(self) -> bool {
        matches!(
            self,
            BmcOperation::Switch { .. } | BmcOperation::Update(_) | BmcOperation::Boot(_)
        )
    }
}

#[derive(Clone, Debug, Default)]
pub struct BmcOperationReport {
    /// The TLS key, Redfish system path and IPMI cipher suite with which the system was reached.
    /// `device_trust` stores these values.
    pub pins: Pins,
    /// The device's system, or all systems for a discovery.
    pub systems: Vec<BmcComputerSystem>,
    /// A description of the power request that was sent and of the BMC's response. Only a later
    /// poll shows whether the request took effect.
    pub sent: String,
    /// The firmware inventory. Set only by [`BmcOperation::Inventory`].
    pub firmware: Option<BmcFirmwareInventory>,
    /// The BMC's response to an update request. Set only by [`BmcOperation::Update`].
    pub receipt: BmcFirmwareUpdateResponse,
    /// Set only by [`BmcOperation::Boot`].
    pub boot: BootOverrideReport,
    /// Set only by [`BmcOperation::EventLog`].
    pub event_log: Option<EventLog>,
}

struct BmcOperationContext<'a> {
    target: &'a Target,
    bmc: &'a BmcSettings,
    address: SocketAddr,
    login: &'a DeviceCredential,
    state: &'a mut BmcLoginState,
    operation: BmcOperation<'a>,
}

impl BmcOperationContext<'_> {
    fn response_timeout(&self) -> Duration {
        Duration::from_secs(self.bmc.answer_s.unwrap_or(ANSWER_S).into())
    }

    /// Fails if the BMC has denied this credential and the waiting time before the next login has
    /// not passed yet.
    fn check_login_allowed(&mut self, key: &str) -> Result<(), Failure> {
        let pause_max = match self.operation {
            BmcOperation::Switch { to: BmcPowerAction::On, .. } => PAUSE_BEFORE_ON,
            _ => self.bmc.denial_pause_ms.map_or(PAUSE_AFTER_DENIAL, Duration::from_millis),
        };
        self.state.logins.check_not_paused(self.login, key, pause_max)
    }

    /// Fails if the system is not the expected machine. BMC addresses get reassigned, and a report
    /// on the wrong machine would be misleading.
    fn check_identity(&self, system: &BmcComputerSystem) -> Result<(), Failure> {
        let other = self.target.is.describe_mismatch(&system.is);
        other.map_or(Ok(()), |why| {
            Err(FailureKind::Changed.into_failure(format!("{why}; see device_trust")))
        })
    }
}

/// Resolves the BMC's socket address.
pub async fn resolve_address(bmc: &BmcSettings) -> Result<SocketAddr, Failure> {
    net::resolve_first_address(
        &bmc.address.host,
        bmc.address.port.unwrap_or(bmc.kind.default_port()),
    )
    .await
}

/// Checks that the BMC responds. No password is sent.
pub async fn check_reachable(bmc: &BmcSettings) -> CheckResult {
    let address = resolve_address(bmc).await?;
    let limit = Duration::from_secs(bmc.answer_s.unwrap_or(ANSWER_S).into());
    match bmc.kind {
        BmcProtocol::Ipmi => ipmi::check_bmc_responds(address).await?,
        BmcProtocol::Redfish => drop(with_socket_permit(tls::connect(bmc, address, limit)).await?),
    }
    check::ok_check_result()
}

/// Performs one operation on a device's BMC. An error means that nothing was sent that could change
/// the device.
pub async fn run_operation(
    target: &Target,
    logins: &DeviceCredentials,
    operation: BmcOperation<'_>,
) -> Result<BmcOperationReport, Failure> {
    let bmc = target
        .bmc
        .as_ref()
        .ok_or_else(|| FailureKind::Failed.into_failure("the device has no BMC"))?;
    let login = credential_lookup::find_credential(logins, bmc.credential.as_ref())?;
    let address = resolve_address(bmc).await?;
    let memory = BMC_STATES.lock().entry(address).or_default().clone();
    let requested_at = Instant::now();
    let memory = &mut *memory.lock().await;
    if let Some((_, failure)) =
        memory.last_timeout.as_ref().filter(|(when, _)| *when > requested_at)
    {
        return Err(failure.clone());
    }
    // Decide whether the credential has worked on this BMC before. It has if the job `device_trust`
    // stored a Redfish system path or an IPMI cipher suite for the device, because that job logs in
    // to learn them. It also has if this is a power or update request, because a job sends those
    // only after polling the BMC.
    memory.logins.is_first_proven =
        target.pins.system.is_some() || target.pins.cipher.is_some() || operation.changes_device();
    let mut has_retried = false;
    let report = loop {
        let conversation =
            BmcOperationContext { target, bmc, address, login, state: memory, operation };
        let report = match bmc.kind {
            BmcProtocol::Redfish => {
                with_socket_permit(Box::pin(redfish::run_operation(conversation))).await
            }
            BmcProtocol::Ipmi => Box::pin(ipmi::run_operation(conversation)).await,
        };
        // Retry once after a login denial that was probably spurious. Repeating the whole operation
        // is safe, because it returns an error only if it sent nothing that could change the
        // device.
        match memory.logins.take_retry_delay().filter(|_| report.is_err() && !has_retried) {
            Some(pause) => tokio::time::sleep(pause).await,
            None => break report,
        }
        has_retried = true;
    };
    let silence = report.as_ref().err().filter(|failure| failure.fault == FailureKind::Silent);
    memory.last_timeout = silence.map(|failure| (Instant::now(), failure.clone()));
    report
}
