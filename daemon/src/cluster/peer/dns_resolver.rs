//! Resolves peers' host names. A lookup has its own timeout, because a dead nameserver takes five
//! seconds before the next one is asked.
//!
//! The socket address of the last successful connection is cached, and used if a lookup is slow or
//! fails. Only one lookup runs at a time, because each occupies one of the few blocking threads.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The timeout of a lookup. It allows for two dead nameservers.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);
/// The shorter timeout of a lookup, when an earlier result can serve instead.
const CACHED_TIMEOUT: Duration = Duration::from_millis(500);

/// A running lookup and the address that it resolves.
type PendingDnsLookup = (String, JoinHandle<io::Result<Vec<SocketAddr>>>);

/// Resolves and caches the address of one member.
#[derive(Debug, Default)]
pub struct PeerDnsResolver {
    pending: tokio::sync::Mutex<Option<PendingDnsLookup>>,
    last_good: parking_lot::Mutex<Option<(String, SocketAddr)>>,
}

impl PeerDnsResolver {
    /// Resolves `host:port` to socket addresses.
    ///
    /// # Errors
    /// The name does not exist, or the lookup timed out.
    pub async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let known = self.cached_address(address);
        let limit = if known.is_some() { CACHED_TIMEOUT } else { LOOKUP_TIMEOUT };
        match (self.look_up(address, limit).await, known) {
            (Ok(found), _) => Ok(found),
            (Err(_), Some(known)) => Ok(vec![known]),
            (Err(error), None) => Err(error),
        }
    }

    /// Caches the socket address at which a connection to `address` succeeded.
    pub fn record_success(&self, address: &str, resolved: SocketAddr) {
        let mut worked = self.last_good.lock();
        *worked = Some((address.to_owned(), resolved));
    }

    fn cached_address(&self, address: &str) -> Option<SocketAddr> {
        let worked = self.last_good.lock();
        worked.as_ref().filter(|(name, _)| name == address).map(|(_, number)| *number)
    }

    /// Starts a lookup, or keeps waiting for a pending lookup of the same address.
    async fn look_up(&self, address: &str, limit: Duration) -> io::Result<Vec<SocketAddr>> {
        let mut pending = self.pending.lock().await;
        let (_, task) = match &mut *pending {
            Some(one) if one.0 == address => one,
            none_or_other => {
                let name = address.to_owned();
                let task = tokio::spawn(async move {
                    tokio::net::lookup_host(name).await.map(Iterator::collect)
                });
                none_or_other.insert((address.to_owned(), task))
            }
        };
        let Ok(found) = tokio::time::timeout(limit, task).await else {
            let text = format!("no nameserver answered in {limit:?}");
            return Err(io::Error::new(io::ErrorKind::TimedOut, text));
        };
        *pending = None;
        found.unwrap_or_else(|error| Err(io::Error::other(error)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn cached_address_is_used_when_the_lookup_fails() {
        let names = PeerDnsResolver::default();
        let number: SocketAddr = "127.0.0.9:7".parse().unwrap();
        assert_eq!(names.resolve("127.0.0.9:7").await.unwrap(), [number], "a number is no name");
        let name = "no-such-member.invalid:7";
        assert!(names.resolve(name).await.is_err());
        names.record_success(name, number);
        assert_eq!(names.resolve(name).await.unwrap(), [number]);
        assert!(names.resolve("another.invalid:7").await.is_err(), "it is of another name");
        assert!(names.resolve("localhost:7").await.unwrap().iter().all(|one| one.port() == 7));
    }
}
