//! Powers a device off and on within one process, so that a cancelled job or a master failover
//! cannot leave the device off between the two requests.
//!
//! The BMC's own power cycle command is never used, because its effect cannot be verified. The
//! power state reads "on" afterwards even if the BMC ignored the command.

use crate::action_progress_output::{DeviceActionCompletedResult, print_progress};
use crate::bmc::{self, BmcOperation};
use crate::{action_deadline, snmp_outlet};
use futures_util::future::{join_all, try_join_all};
use std::time::Duration;
use tiebeam_devices::check::{Failure, FailureKind, NEVER_READ};
use tiebeam_devices::pdu::ResolvedPduOutlet;
use tiebeam_devices::probe_action_request::{
    BmcPowerAction, POWER_ON_RESERVE_S, PreparedDeviceRequest,
};
use tokio::time::{Instant, sleep, timeout};

/// Seconds to stay off after a power-off by the BMC, and after a power-off by PDU outlets. The
/// pause for outlets is longer, because the BMC must lose power too.
const PAUSE_S: (u64, u64) = (5, 10);
/// Seconds to wait for the power to read "on" before the request is sent again.
const ON_WITHIN_S: u64 = 20;
/// Number of times that this process sends the power-on request. Further retries are left to the
/// job that started the process.
const ON_TRIES: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time limit for delivering one "on" request, and the pause between attempts.
const SEND_ON_WITHIN: Duration = Duration::from_secs(12);
const SEND_ON_EVERY: Duration = Duration::from_secs(1);

/// Controls a machine's power through its PDU outlets or, if there are none, through its BMC.
pub struct MachinePowerController<'a> {
    /// The device action, with the target device and its credentials.
    pub act: &'a PreparedDeviceRequest,
    /// The PDU outlets. If empty, the BMC is used.
    pub feeds: &'a [ResolvedPduOutlet],
}

impl MachinePowerController<'_> {
    /// Power-cycles the machine. Returns true if the power was confirmed off and then on.
    pub async fn power_cycle(&self, down_s: u64, is_gentle: bool) -> DeviceActionCompletedResult {
        // Read the power state first and fail early. With an unreadable outlet, the later power-on
        // could never be confirmed.
        let mut is_off = self.has_power_state(BmcPowerAction::Off).await?;
        if !is_off {
            let off = if is_gentle { BmcPowerAction::SoftOff } else { BmcPowerAction::Off };
            self.send_power_request(off, down_s + POWER_ON_RESERVE_S).await?;
            is_off = self.wait_for_power(BmcPowerAction::Off, down_s).await;
            if is_gentle && !is_off {
                return Ok(false);
            }
            let pause_s = if self.feeds.is_empty() { PAUSE_S.0 } else { PAUSE_S.1 };
            sleep(Duration::from_secs(if is_off { pause_s } else { 0 })).await;
        }
        Ok(self.power_on().await && is_off)
    }

    /// Switches the power on. Returns true if a read confirmed it.
    pub async fn power_on(&self) -> bool {
        for _ in 0..ON_TRIES {
            self.send_power_on().await;
            if self.wait_for_power(BmcPowerAction::On, ON_WITHIN_S).await {
                return true;
            }
        }
        false
    }

    /// Sends the power-on request and retries on failure. Retrying is safe, because a failure, such
    /// as a busy BMC or a denied login, means that the power request itself was never sent.
    async fn send_power_on(&self) {
        let began = Instant::now();
        while let Err(failure) = self.send_power_request(BmcPowerAction::On, 0).await {
            let is_hopeless = matches!(failure.fault, FailureKind::Late | FailureKind::Changed);
            if is_hopeless || began.elapsed() >= SEND_ON_WITHIN {
                return print_progress(failure);
            }
            sleep(SEND_ON_EVERY).await;
        }
    }

    async fn send_power_request(&self, to: BmcPowerAction, needed_s: u64) -> Result<(), Failure> {
        let PreparedDeviceRequest { target, logins, .. } = self.act;
        if self.feeds.is_empty() {
            let report =
                bmc::run_operation(target, logins, BmcOperation::Switch { to, needed_s }).await?;
            print_progress(format!("sent {}", report.sent));
            return Ok(());
        }
        action_deadline::ensure_time_left(needed_s)?;
        let answers =
            join_all(self.feeds.iter().map(|feed| snmp_outlet::switch_outlet(feed, logins, to)))
                .await;
        for (feed, answer) in self.feeds.iter().zip(answers) {
            print_progress(answer.map_or_else(
                |m| m.why,
                |()| format!("sent {} to {}", to.resulting_power_state(), feed.name),
            ));
        }
        Ok(())
    }

    /// Reads the power state once, and returns whether it equals `power`. With PDU outlets, all
    /// outlets must match.
    async fn has_power_state(&self, power: BmcPowerAction) -> Result<bool, Failure> {
        let PreparedDeviceRequest { target, logins, .. } = self.act;
        if self.feeds.is_empty() {
            let systems =
                bmc::run_operation(target, logins, BmcOperation::ReadStatus).await?.systems;
            return Ok(systems
                .iter()
                .any(|one| one.power.as_deref() == Some(power.resulting_power_state())));
        }
        let all =
            try_join_all(self.feeds.iter().map(|feed| snmp_outlet::read_outlet(feed, logins)))
                .await?;
        Ok(all.iter().all(|read| *read == power))
    }

    async fn wait_for_power(&self, power: BmcPowerAction, within_s: u64) -> bool {
        let wait = async {
            while self.has_power_state(power).await != Ok(true) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let is_read = timeout(Duration::from_secs(within_s), wait).await.is_ok();
        print_progress(format!(
            "{} {}",
            if is_read { "read" } else { NEVER_READ },
            power.resulting_power_state()
        ));
        is_read
    }
}
