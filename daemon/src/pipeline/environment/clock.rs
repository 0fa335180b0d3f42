//! Gives jobs the time, and lets them sleep.

use super::DaemonJobEnvironment;
use async_trait::async_trait;
use std::time::Duration;
use tiebeam_core::access::credential_expiry::Now;
use tiebeam_jobs::framework::environment::Clock;
use tiebeam_proto::time::Time;

#[async_trait]
impl Clock for DaemonJobEnvironment {
    fn now(&self) -> Time {
        self.engine.proposer.wall_now()
    }

    fn suspect_offset_us(&self) -> Option<i64> {
        self.engine.cluster.clocks.suspect_offset_us(&self.engine.applied.state())
    }

    fn clock_error_us(&self) -> i64 {
        self.engine.cluster.clocks.own_clock_error_us(&self.engine.applied.state())
    }

    fn now_for_expiry_checks(&self) -> Now {
        self.engine.now_for_expiry()
    }

    fn cluster_time_us(&self) -> u64 {
        self.engine.applied.cluster_time_us()
    }

    fn time_zone(&self, name: &str) -> Option<jiff::tz::TimeZone> {
        crate::local::wall_clock::time_zone(name)
    }

    async fn sleep(&self, milliseconds: u64) {
        self.await_unless_stopped(tokio::time::sleep(Duration::from_millis(milliseconds))).await;
    }

    async fn sleep_despite_stop(&self, milliseconds: u64) {
        tokio::time::sleep(Duration::from_millis(milliseconds)).await
    }
}
