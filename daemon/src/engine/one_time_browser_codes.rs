//! One-time codes that authenticate a URL opened in a browser. Each code is valid briefly, and only
//! on the node that issued it.

use crate::local::keys::cluster_key::random_bytes;
use crate::local::keys::hash_one_time_secret;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tiebeamd_front::service_trait::RpcCallContext;

/// The lifetimes of a download code and a login code. A login code lives longer, because the user
/// may first have to dismiss the browser's certificate warning.
const LIFETIMES: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(120));
const PER_USER_MAX: usize = 64;

pub struct OneTimeCodeGrant {
    /// The call that asked for the code.
    pub call: RpcCallContext,
    /// The job id and command key of the output that the code may download, or `None` for a login
    /// code.
    pub output: Option<(String, String)>,
}

/// The issued one-time codes, as a map from a code's hash to its expiry time and to the login or
/// download that the code allows.
#[derive(Default)]
pub struct OneTimeBrowserCodes(Mutex<BTreeMap<String, (Instant, OneTimeCodeGrant)>>);

impl OneTimeBrowserCodes {
    fn lock_and_prune(&self) -> MutexGuard<'_, BTreeMap<String, (Instant, OneTimeCodeGrant)>> {
        let mut all = self.0.lock();
        all.retain(|_, (end, _)| Instant::now() < *end);
        all
    }

    /// Issues a new code, unless the user has too many.
    pub fn issue(&self, grant: OneTimeCodeGrant) -> Option<String> {
        let mut all = self.lock_and_prune();
        let code = tiebeam_proto::canonical::hex(&random_bytes::<16>().ok()?);
        let user =
            |grant: &OneTimeCodeGrant| grant.call.caller.as_ref().map(|caller| caller.user.clone());
        if all.values().filter(|(_, other)| user(other) == user(&grant)).count() >= PER_USER_MAX {
            return None;
        }
        let life = if grant.output.is_some() { LIFETIMES.0 } else { LIFETIMES.1 };
        all.insert(hash_one_time_secret(&code), (Instant::now() + life, grant));
        Some(code)
    }

    /// Consumes a code and returns its grant.
    pub fn redeem(&self, code: &str) -> Option<OneTimeCodeGrant> {
        self.lock_and_prune().remove(&hash_one_time_secret(code)).map(|(_, grant)| grant)
    }
}
