//! Name resolution, TCP connections and datagrams. Errors are converted into the failure kinds of
//! device checks.

use crate::concurrency_limits::with_socket_permit;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tiebeam_devices::check::{self, CLOSED, CheckResult, Failure, FailureKind};
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::time::timeout;

/// The connect timeout. It is long enough for one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a name lookup. A resolver tries its second server after 5 s.
const DNS_TIMEOUT: Duration = Duration::from_secs(7);
/// Time to wait for a reply after each of the two attempts to send a datagram.
const DATAGRAM_TIMEOUT: Duration = Duration::from_secs(1);

/// All IP addresses of a host. IPv4 comes first, because BMCs often have an IPv6 address without a
/// route to it.
pub async fn resolve_all_addresses(host: &str) -> Vec<IpAddr> {
    let found = timeout(DNS_TIMEOUT, lookup_host((host, 0))).await.into_iter().flatten().flatten();
    let mut all: Vec<IpAddr> = found.map(|address| address.ip()).collect();
    all.sort_by_key(IpAddr::is_ipv6);
    all
}

/// Resolves a host to its first address. A name that cannot be resolved gives the failure kind
/// `Failed`, which means that this node could not run the check. A DNS failure does not show that
/// the device is down.
pub async fn resolve_first_address(host: &str, port: u16) -> Result<SocketAddr, Failure> {
    let first = resolve_all_addresses(host).await.first().map(|ip| SocketAddr::new(*ip, port));
    first.ok_or_else(|| {
        FailureKind::Failed.into_failure(format!("the name {host} cannot be resolved"))
    })
}

/// Opens a TCP connection with a timeout, and classifies a failure.
pub async fn connect_tcp(address: SocketAddr) -> Result<TcpStream, Failure> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    let stream = connected.map_err(io::Error::from).flatten().map_err(|error| {
        let port = address.port();
        match error.kind() {
            ErrorKind::ConnectionRefused => {
                FailureKind::Refused.into_failure(format!("port {port} is {CLOSED}"))
            }
            ErrorKind::TimedOut | ErrorKind::HostUnreachable => {
                FailureKind::Silent.into_failure(format!("no answer on port {port}"))
            }
            _ => local_send_failure(&error),
        }
    })?;
    let _ = stream.set_nodelay(true);
    Ok(stream)
}

/// The failure for a request that this node could not send.
pub fn local_send_failure(error: &io::Error) -> Failure {
    FailureKind::Failed
        .into_failure(format!("this node cannot send to that address (see `via`): {error}"))
}

/// Checks that a TCP port accepts connections.
pub async fn probe_tcp_port(host: &str, port: u16) -> CheckResult {
    let address = resolve_first_address(host, port).await?;
    with_socket_permit(connect_tcp(address)).await.and(check::ok_check_result())
}

/// Sends a datagram up to twice, and returns whether a matching reply arrived.
pub async fn send_datagram_and_await_reply(
    socket: &UdpSocket,
    (address, request): (SocketAddr, &[u8]),
    is_reply: impl Fn(&[u8]) -> bool,
) -> Result<bool, Failure> {
    socket.connect(address).await.map_err(|error| local_send_failure(&error))?;
    let mut buffer = [0; 256];
    for _ in 0..2 {
        let exchange = async {
            socket.send(request).await?;
            loop {
                // Check the sender although the socket is connected. A raw socket may have queued
                // packets from other hosts before `connect` was called.
                let (length, sender) = socket.recv_from(&mut buffer).await?;
                if sender.ip() == address.ip() && is_reply(&buffer[..length]) {
                    return io::Result::Ok(());
                }
            }
        };
        match timeout(DATAGRAM_TIMEOUT, exchange).await {
            Ok(Ok(())) => return Ok(true),
            // ENOBUFS means that this node's ARP (neighbour) table is full. Report a local failure,
            // because the device itself may be fine.
            Ok(Err(error))
                if error.raw_os_error() == Some(rustix::io::Errno::NOBUFS.raw_os_error()) =>
            {
                return Err(local_send_failure(&error));
            }
            _ => {}
        }
    }
    Ok(false)
}
