//! Writers that follow the master and resend each call with the same request id until it is
//! acknowledged.
//!
//! A third of the calls are compare-and-set on a path that only this writer changes, so a lost or
//! duplicated change makes the next one conflict. Half of the writers time out after two seconds,
//! as many clients do, and retry on another node. The others wait up to a minute.

use super::downtime::DowntimeMeter;
use crate::crash::load::{Call, CallResponse, FinishedJob, Writer};
use crate::crash::rpc::{CallError, Rpc, RpcTimeouts};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tiebeam_testkit::SplitMixRng;

/// One call in this many is a compare-and-set.
const COUNT_EVERY: u64 = 3;
/// One call in this many uses `job_start` and fetches the result later.
const START_EVERY: u64 = 5;
/// Pause before the next try.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Returns the path of a writer's compare-and-set value.
pub fn counter_path(number: u64) -> String {
    format!("app/rounds/w{number}/count")
}

/// Returns the timeouts for this writer.
pub fn timeouts(number: u64) -> RpcTimeouts {
    let seconds = if number.is_multiple_of(2) { 2 } else { 60 };
    let answer = Duration::from_secs(seconds);
    RpcTimeouts { connect: Duration::from_secs(1), answer, retry: Duration::ZERO }
}

/// A key as clients make them: a UUIDv7.
fn request_id(dice: &mut SplitMixRng) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let high = dice.next_u64();
    let low = dice.next_u64();
    let variant = 0x8000 | low >> 50;
    format!(
        "{:08x}-{:04x}-7{:03x}-{variant:04x}-{:012x}",
        now >> 16 & 0xffff_ffff,
        now & 0xffff,
        high & 0xfff,
        low & 0xffff_ffff_ffff
    )
}

/// A writer that follows the master across failovers.
pub struct FailoverWriter {
    /// Generates the calls.
    pub writer: Writer,
    /// Its client.
    pub rpc: Rpc,
    /// The revision that last wrote its counter; 0 if none did.
    pub revision: u64,
    /// Set when it is to end.
    pub stop: Arc<AtomicBool>,
    /// Records each acknowledgement.
    pub pulse: Arc<DowntimeMeter>,
}

impl FailoverWriter {
    /// Makes calls until stopped, and returns them with their responses.
    pub async fn run(mut self) -> Vec<Call> {
        let mut calls = Vec::new();
        while !self.stopped() {
            let key = request_id(&mut self.writer.dice);
            if self.writer.dice.below(COUNT_EVERY) == 0 {
                calls.push(self.compare_and_set(key).await);
                continue;
            }
            let mut call = self.writer.next(key);
            let starts = self.writer.dice.below(START_EVERY) == 0;
            self.send_until_acked(&mut call, if starts { "job_start" } else { "job_exec" }).await;
            calls.push(call);
        }
        calls
    }

    fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    async fn compare_and_set(&mut self, key: String) -> Call {
        let path = counter_path(self.writer.number);
        let params = json!({"path": path, "value": &key, "expect_revision": self.revision});
        let mut call = Call { key, job: "config_set", params, response: CallResponse::Nothing };
        self.send_until_acked(&mut call, "job_exec").await;
        while let (CallResponse::Id(id), false) = (&call.response, self.stopped()) {
            // A draining node returned only the id. Fetch the result from the next master.
            match self.rpc.call("job_result", json!([id])).await {
                Ok(result) => {
                    if let Some(end) = FinishedJob::from_result(&result) {
                        call.response = CallResponse::End(end);
                    }
                }
                Err(error) if error.is_transient() => tokio::time::sleep(RETRY_DELAY).await,
                Err(error) => {
                    call.response = CallResponse::Refused(format!("job_result of {id}: {error}"))
                }
            }
        }
        if let CallResponse::End(FinishedJob { revision: Some(revision), .. }) = &call.response {
            self.revision = *revision;
        }
        call
    }

    /// Sends a call until it is acknowledged or the writer is stopped.
    async fn send_until_acked(&mut self, call: &mut Call, method: &str) {
        while !self.stopped() {
            match self.rpc.call(method, call.arguments()).await {
                Ok(answer) => {
                    self.pulse.record_ack();
                    call.response = CallResponse::from_answer(&answer);
                    return;
                }
                Err(CallError::Refused { code: 302, .. }) => {}
                Err(error) if error.is_transient() => tokio::time::sleep(RETRY_DELAY).await,
                Err(refused) => {
                    call.response = CallResponse::Refused(refused.to_string());
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_a_uuid_of_version_7() {
        let mut dice = SplitMixRng::new(1);
        for _ in 0..100 {
            let key = request_id(&mut dice);
            assert_eq!((key.len(), &key[14..15]), (36, "7"), "{key}");
            assert!("89ab".contains(&key[19..20]), "{key}");
            let lengths: Vec<usize> = key.split('-').map(str::len).collect();
            assert_eq!(lengths, [8, 4, 4, 4, 12], "{key}");
        }
    }
}
