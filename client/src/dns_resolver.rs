//! Resolves host names. A lookup has its own timeout, because a dead nameserver takes five seconds
//! before the next one is asked.
//!
//! The IP address of the last successful connection to a host is cached. It is used if a later
//! lookup is slow or fails. One name may stand for several nodes, so addresses that have failed
//! come last.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The timeout of a lookup. It allows for one dead nameserver and one slow one.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(11);
/// The shorter timeout of a lookup when a cached address is available as a fallback.
const CACHED_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of failed addresses to remember. A cluster has at most 71 nodes.
const FAILED_MAX: usize = 256;

/// A resolver that caches the last working IP address of each host and port.
#[derive(Debug, Default)]
pub(crate) struct CacheFallbackDnsResolver {
    working: Mutex<HashMap<(String, u16), SocketAddr>>,
    /// The addresses that have failed, the most recent one last.
    failed: Mutex<Vec<SocketAddr>>,
}

impl CacheFallbackDnsResolver {
    /// Resolves a host to socket addresses, and falls back to the cached address.
    pub(crate) async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        let cached = {
            let cache = self.working.lock();
            cache.get(&(host.to_owned(), port)).copied()
        };
        let limit = if cached.is_some() { CACHED_TIMEOUT } else { LOOKUP_TIMEOUT };
        let lookup = tokio::time::timeout(limit, tokio::net::lookup_host((host, port))).await;
        match (lookup, cached) {
            (Ok(Ok(found)), _) => Ok(self.failed_last(found.collect())),
            (_, Some(cached)) => Ok(vec![cached]),
            (Ok(Err(error)), None) => Err(error),
            (Err(_late), None) => {
                let text = format!("no nameserver answered in {} s", limit.as_secs());
                Err(io::Error::new(io::ErrorKind::TimedOut, text))
            }
        }
    }

    fn failed_last(&self, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let failed = self.failed.lock();
        addresses.sort_by_key(|address| failed.iter().position(|other| other == address));
        addresses
    }

    /// Puts an address behind the other addresses of its name.
    pub(crate) fn record_failure(&self, address: SocketAddr) {
        let mut failed = self.failed.lock();
        failed.retain(|other| *other != address);
        failed.push(address);
        if failed.len() > FAILED_MAX {
            failed.remove(0);
        }
    }

    /// Caches the address at which a connection to `host` succeeded.
    pub(crate) fn cache_working_address(&self, host: &str, address: SocketAddr) {
        let mut cache = self.working.lock();
        cache.insert((host.to_owned(), address.port()), address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_take_turns_as_they_fail() {
        let names = CacheFallbackDnsResolver::default();
        let [a, b, c] = [1, 2, 3].map(|last| SocketAddr::from(([127, 0, 0, last], 7)));
        for (failed, order) in [(a, [b, c, a]), (b, [c, a, b]), (c, [a, b, c]), (a, [b, c, a])] {
            names.record_failure(failed);
            assert_eq!(names.failed_last(vec![a, b, c]), order);
        }
    }

    #[tokio::test]
    async fn failed_lookup_falls_back_to_cached_address() {
        let names = CacheFallbackDnsResolver::default();
        let host = "no-such-member.invalid";
        assert!(names.resolve(host, 7).await.is_err());
        let number: SocketAddr = "127.0.0.9:7".parse().unwrap();
        names.cache_working_address(host, number);
        assert_eq!(names.resolve(host, 7).await.unwrap(), [number]);
        assert!(names.resolve(host, 8).await.is_err(), "that is another member");
        assert_eq!(names.resolve("127.0.0.9", 7).await.unwrap(), [number], "a number is no name");
    }
}
