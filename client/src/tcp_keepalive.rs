//! Lets the kernel notice that a node's machine has gone silent, as after a power cut.
//!
//! A timeout for the answer cannot tell that from a long poll. The kernel of a busy or stopped node
//! still answers TCP's probes, so only HTTP/2 pings notice such a node.

use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;

/// The first probe is sent after this much silence.
const IDLE: Duration = Duration::from_secs(2);

/// What a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Traffic {
    /// Small requests. The connection also ends if one stays unacknowledged.
    Calls,
    /// Small requests that can be sent again. The connection also ends after a missed ping.
    Repeatable,
    /// Files and large requests. They can fill the window of a node that is slow to read, and
    /// `TCP_USER_TIMEOUT` would end the connection then too.
    Bulk,
}

/// Makes a connection fail after 5 s without a packet from the other machine.
#[cfg(target_os = "linux")]
pub(crate) fn enable(stream: &TcpStream, traffic: Traffic) -> io::Result<()> {
    const INTERVAL: Duration = Duration::from_secs(1);
    const PROBES: u32 = 3;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(IDLE);
    socket.set_tcp_keepalive(&keepalive.with_interval(INTERVAL).with_retries(PROBES))?;
    socket.set_tcp_user_timeout((traffic != Traffic::Bulk).then_some(IDLE + INTERVAL * PROBES))
}

/// Other systems keep their own interval and number of probes.
#[cfg(not(target_os = "linux"))]
pub(crate) fn enable(stream: &TcpStream, _: Traffic) -> io::Result<()> {
    SockRef::from(stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(IDLE))
}
