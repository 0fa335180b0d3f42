//! Powers a device off and on in one process, so that no cancel or failover comes between the two.
//! The BMC's own cycle is never used, because reading "on" after it would prove nothing.

use crate::bmc::{self, BmcOperation};
use crate::report::{ActCompletion, print_line};
use crate::{deadline, snmp};
use futures_util::future::{join_all, try_join_all};
use std::time::Duration;
use tiebeam_devices::act::{DeviceAction, POWER_ON_RESERVE_S, PowerRequest};
use tiebeam_devices::check_result::{CheckFailure, CheckFailureKind};
use tiebeam_devices::pdu::PowerFeed;
use tokio::time::{Instant, sleep, timeout};

/// Seconds without power after a BMC's off, and after outlets: a BMC must lose its power, too.
const PAUSE_S: (u64, u64) = (5, 10);
/// Seconds in which an "on" has to show before it is sent again.
const ON_WITHIN_S: u64 = 20;
/// Times that this process sends "on". The job goes on from there.
const ON_TRIES: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time for getting one "on" through, and the pause between two tries.
const SEND_ON_WITHIN: Duration = Duration::from_secs(12);
const SEND_ON_EVERY: Duration = Duration::from_secs(1);

/// The switch of a machine's power: its PDU outlets, or else its BMC.
pub struct PowerSwitch<'a> {
    /// The order.
    pub act: &'a DeviceAction,
    /// The outlets.
    pub feeds: &'a [PowerFeed],
}

impl PowerSwitch<'_> {
    /// True if the power was read off, and then on.
    pub async fn cycle(&self, down_s: u64) -> ActCompletion {
        // An outlet that cannot be read now could never confirm that it is on again.
        let mut is_off = self.has_power_state(PowerRequest::Off).await?;
        if !is_off {
            self.switch(PowerRequest::Off, down_s + POWER_ON_RESERVE_S).await?;
            is_off = self.wait_for_power(PowerRequest::Off, down_s).await;
            let pause_s = if self.feeds.is_empty() { PAUSE_S.0 } else { PAUSE_S.1 };
            sleep(Duration::from_secs(if is_off { pause_s } else { 0 })).await;
        }
        Ok(self.power_on().await && is_off)
    }

    /// Switches on; true if that was read.
    pub async fn power_on(&self) -> bool {
        for _ in 0..ON_TRIES {
            self.send_on().await;
            if self.wait_for_power(PowerRequest::On, ON_WITHIN_S).await {
                return true;
            }
        }
        false
    }

    /// A BMC that is busy or denies the login has got no request, so sending again is safe.
    async fn send_on(&self) {
        let began = Instant::now();
        while let Err(failure) = self.switch(PowerRequest::On, 0).await {
            let is_hopeless =
                matches!(failure.fault, CheckFailureKind::Late | CheckFailureKind::Changed);
            if is_hopeless || began.elapsed() >= SEND_ON_WITHIN {
                return print_line(failure);
            }
            sleep(SEND_ON_EVERY).await;
        }
    }

    async fn switch(&self, to: PowerRequest, needed_s: u64) -> Result<(), CheckFailure> {
        let DeviceAction { target, logins, .. } = self.act;
        if self.feeds.is_empty() {
            let report =
                bmc::run_operation(target, logins, BmcOperation::Switch { to, needed_s }).await?;
            print_line(format!("sent {}", report.sent));
            return Ok(());
        }
        deadline::ensure_time_left(needed_s)?;
        let answers =
            join_all(self.feeds.iter().map(|feed| snmp::switch_outlet(feed, logins, to))).await;
        for (feed, answer) in self.feeds.iter().zip(answers) {
            print_line(
                answer
                    .map_or_else(|m| m.why, |()| format!("sent {} to {}", to.as_str(), feed.name)),
            );
        }
        Ok(())
    }

    /// Whether the power is so, at all feeds in one poll.
    async fn has_power_state(&self, power: PowerRequest) -> Result<bool, CheckFailure> {
        let DeviceAction { target, logins, .. } = self.act;
        if self.feeds.is_empty() {
            let systems =
                bmc::run_operation(target, logins, BmcOperation::ReadStatus).await?.systems;
            return Ok(systems.iter().any(|one| one.power.as_deref() == Some(power.as_str())));
        }
        let all =
            try_join_all(self.feeds.iter().map(|feed| snmp::read_outlet(feed, logins))).await?;
        Ok(all.iter().all(|read| *read == power))
    }

    async fn wait_for_power(&self, power: PowerRequest, within_s: u64) -> bool {
        let wait = async {
            while self.has_power_state(power).await != Ok(true) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let is_read = timeout(Duration::from_secs(within_s), wait).await.is_ok();
        print_line(format!("{} {}", if is_read { "read" } else { "never read" }, power.as_str()));
        is_read
    }
}
