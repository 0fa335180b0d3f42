//! Resolves host names. A lookup has its own timeout, because a dead nameserver takes five seconds
//! before the next one is asked.
//!
//! The number that a name led to when a connection was made last is kept, and used where the
//! look-up takes longer or fails.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The timeout of a lookup. It allows for one dead nameserver and one slow one.
const LOOK_UP: Duration = Duration::from_secs(11);
/// The shorter timeout of a lookup, when an earlier result can serve instead.
const LOOK_UP_AGAIN: Duration = Duration::from_millis(500);

/// The numbers to which names led, by name and port.
#[derive(Debug, Default)]
pub(crate) struct Names(Mutex<HashMap<(String, u16), SocketAddr>>);

impl Names {
    /// The numbers that a host leads to.
    pub(crate) async fn find(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(number) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(number, port)]);
        }
        let known = {
            let worked = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            worked.get(&(host.to_owned(), port)).copied()
        };
        let limit = if known.is_some() { LOOK_UP_AGAIN } else { LOOK_UP };
        let asked = tokio::time::timeout(limit, tokio::net::lookup_host((host, port))).await;
        match (asked, known) {
            (Ok(Ok(found)), _) => Ok(found.collect()),
            (_, Some(known)) => Ok(vec![known]),
            (Ok(Err(error)), None) => Err(error),
            (Err(_late), None) => {
                let text = format!("no nameserver answered in {} s", limit.as_secs());
                Err(io::Error::new(io::ErrorKind::TimedOut, text))
            }
        }
    }

    /// The host led to this number, and somebody was there.
    pub(crate) fn worked(&self, host: &str, number: SocketAddr) {
        let mut worked = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        worked.insert((host.to_owned(), number.port()), number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn where_a_name_led_last_is_used_when_nobody_knows_the_name() {
        let (names, host) = (Names::default(), "no-such-member.invalid");
        assert!(names.find(host, 7).await.is_err());
        let number: SocketAddr = "127.0.0.9:7".parse().unwrap();
        names.worked(host, number);
        assert_eq!(names.find(host, 7).await.unwrap(), [number]);
        assert!(names.find(host, 8).await.is_err(), "that is another member");
        assert_eq!(names.find("127.0.0.9", 7).await.unwrap(), [number], "a number is no name");
    }
}
