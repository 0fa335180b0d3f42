//! The locks of applications.

use crate::async_client::Client;
use crate::error::Error;
use crate::rpc_caller::OutgoingRpcCall;
use rustix::time::{ClockId, clock_gettime};
use serde_json::json;
use std::time::Duration;
use tiebeam_proto::locks::{LockAnswer, LockRequest};
use tiebeam_proto::{ErrorCode, RpcError};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

pub(crate) const ACQUIRE: &str = "lease_acquire";
const POLL: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Timers stand still while the machine sleeps, so no sleep is longer than this.
const LOOK_EVERY: Duration = Duration::from_millis(500);

#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// The time since the machine's start, which goes on while it sleeps.
pub(crate) fn now() -> Duration {
    Duration::try_from(clock_gettime(CLOCK)).unwrap_or(Duration::MAX)
}

/// How to take a lock.
#[derive(Clone, Debug)]
pub struct LockOptions {
    /// How many may hold it at once. All of them must give the same number.
    pub holders: u32,
    /// After a holder's death, the lock passes on within this time: 10 to 120 seconds.
    pub ttl: Duration,
    /// How long to wait for it. `None` waits for ever.
    pub wait: Option<Duration>,
}

impl Default for LockOptions {
    fn default() -> LockOptions {
        LockOptions { holders: 1, ttl: Duration::from_secs(30), wait: None }
    }
}

/// A lock that is held. A task renews it until it is released, lost or dropped. After a drop
/// without [`Lock::release`], it passes on when its TTL ends.
#[derive(Debug)]
pub struct Lock {
    client: Client,
    id: String,
    fence: u64,
    pub(crate) ttl: Duration,
    /// When the last confirmed renewal was sent. The sender goes when the lock is lost.
    pub(crate) renewed: watch::Receiver<Duration>,
    renewals: JoinHandle<()>,
}

/// The last third of the TTL is for stopping the work.
pub(crate) fn lost_at(renewed: Duration, ttl: Duration) -> Duration {
    renewed + ttl * 2 / 3
}

async fn sleep_until(time: Duration) {
    while now() < time {
        sleep(time.saturating_sub(now()).min(LOOK_EVERY)).await;
    }
}

impl Client {
    /// Takes the lock with this name, which needs a permit with `lock` for `app/locks/NAME`.
    /// Callers get it in the order of their arrival.
    ///
    /// # Errors
    /// `conflict` if [`LockOptions::wait`] has ended first. Its message names the holder.
    pub async fn lock(&self, name: &str, options: &LockOptions) -> Result<Lock, Error> {
        let mut request = LockRequest {
            name: name.to_owned(),
            id: uuid::Uuid::now_v7().to_string(),
            ttl_s: options.ttl.as_secs(),
            holders: options.holders,
            host: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            ticket: None,
        };
        let (ttl, begun) = (Duration::from_secs(request.ttl_s), now());
        let left = || options.wait.map_or(POLL, |wait| wait.saturating_sub(now() - begun));
        loop {
            // The first call only fetches the ticket, which a change of master must not take away.
            let (sent, server_wait) =
                (now(), request.ticket.map_or(Duration::ZERO, |_| left().min(POLL)));
            let params = json!([request, server_wait.as_secs_f64()]);
            let call = OutgoingRpcCall {
                method: ACQUIRE,
                params,
                repeatable: true,
                login: true,
                server_wait,
            };
            let answer = self.caller.call(&call).await?;
            let LockAnswer { fence, ticket, why } =
                serde_json::from_value(answer).map_err(|error| {
                    let (address, method) = ("the cluster".to_owned(), ACQUIRE.to_owned());
                    Error::Answer { address, method, reason: error.to_string() }
                })?;
            request.ticket = Some(ticket);
            match fence {
                // After a long wait the grant may be old. The next call renews it, or waits anew.
                Some(_) if now() > sent + ttl / 3 => {}
                Some(fence) => {
                    let (client, id, (sender, renewed)) =
                        (self.clone(), request.id, watch::channel(sent));
                    let renewals = tokio::spawn(client.clone().keep(id.clone(), ttl, sender));
                    return Ok(Lock { client, id, fence, ttl, renewed, renewals });
                }
                None if left().is_zero() => {
                    return Err(Error::Rpc(RpcError::new(ErrorCode::Conflict, why)));
                }
                None => {}
            }
        }
    }

    async fn renew(&self, id: &str) -> Result<bool, Error> {
        Ok(self.call("lease_renew", json!([id]), true).await? == true)
    }

    /// Renews six times in a TTL, and ends when the lock is lost.
    async fn keep(self, id: String, ttl: Duration, renewed: watch::Sender<Duration>) {
        loop {
            let last = *renewed.borrow();
            let renewal = async {
                sleep_until(last + ttl / 6).await;
                loop {
                    let sent = now();
                    match timeout(ttl / 3, self.renew(&id)).await {
                        Ok(Ok(is_held)) => return is_held.then_some(sent),
                        _ => sleep(RETRY_PAUSE).await,
                    }
                }
            };
            tokio::select! {
                biased;
                () = sleep_until(lost_at(last, ttl)) => return,
                sent = renewal => match sent {
                    Some(sent) => drop(renewed.send_replace(sent)),
                    None => return,
                },
            }
        }
    }
}

impl Lock {
    /// A number that is higher than that of every earlier holder. A resource that remembers the
    /// highest one can refuse a holder that was paused and comes back late.
    pub fn fence(&self) -> u64 {
        self.fence
    }

    /// Whether the work must stop. Unless this process was paused, a third of the TTL remains.
    pub fn is_lost(&self) -> bool {
        self.renewed.has_changed().is_err() || now() >= lost_at(*self.renewed.borrow(), self.ttl)
    }

    /// Resolves when the lock is lost.
    pub async fn lost(&self) {
        let mut renewed = self.renewed.clone();
        while renewed.changed().await.is_ok() {}
    }

    /// Frees the lock for the next caller.
    ///
    /// # Errors
    /// The cluster cannot be reached. The lock then passes on when its TTL ends.
    pub async fn release(self) -> Result<(), Error> {
        self.renewals.abort();
        self.client.call("lease_release", json!([self.id]), true).await.map(drop)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.renewals.abort();
    }
}
