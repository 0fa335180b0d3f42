//! Names, TCP connections and datagrams, with errors told apart as the table needs them.

use crate::limits::with_socket;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tiebeam_devices::check_result::{self, Cell, CheckFailure, CheckFailureKind};
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::time::timeout;

/// Time to accept a connection: enough for one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for a name: a resolver asks its second server after 5 s.
const DNS_TIMEOUT: Duration = Duration::from_secs(7);
/// Time for the answer to each of two datagrams.
const DATAGRAM_TIMEOUT: Duration = Duration::from_secs(1);

/// All IP addresses of a host, IPv4 first: BMCs often have an IPv6 name and no such route.
pub async fn addresses(host: &str) -> Vec<IpAddr> {
    let found = timeout(DNS_TIMEOUT, lookup_host((host, 0))).await.into_iter().flatten().flatten();
    let mut all: Vec<IpAddr> = found.map(|address| address.ip()).collect();
    all.sort_by_key(IpAddr::is_ipv6);
    all
}

/// The address to talk to. A name that nobody knows says nothing of the device, so it is `failed`.
pub async fn resolve(host: &str, port: u16) -> Result<SocketAddr, CheckFailure> {
    let first = addresses(host).await.first().map(|ip| SocketAddr::new(*ip, port));
    first.ok_or_else(|| {
        CheckFailureKind::Failed.with_reason(format!("the name {host} cannot be resolved"))
    })
}

/// Opens a connection.
pub async fn connect(address: SocketAddr) -> Result<TcpStream, CheckFailure> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    let stream = connected.map_err(io::Error::from).flatten().map_err(|error| {
        let port = address.port();
        match error.kind() {
            ErrorKind::ConnectionRefused => {
                CheckFailureKind::Refused.with_reason(format!("port {port} is closed"))
            }
            ErrorKind::TimedOut | ErrorKind::HostUnreachable => {
                CheckFailureKind::Silent.with_reason(format!("no answer on port {port}"))
            }
            _ => send_failure(&error),
        }
    })?;
    let _ = stream.set_nodelay(true);
    Ok(stream)
}

/// The cell of a poll that did not leave this member.
pub fn send_failure(error: &io::Error) -> CheckFailure {
    CheckFailureKind::Failed
        .with_reason(format!("this member cannot send there (see `via`): {error}"))
}

/// Whether a TCP port accepts.
pub async fn check_port(host: &str, port: u16) -> Cell {
    let address = resolve(host, port).await?;
    with_socket(connect(address)).await.and(check_result::ok())
}

/// Sends a datagram twice at most, until an answer fits.
pub async fn probe_datagram(
    socket: &UdpSocket,
    (address, request): (SocketAddr, &[u8]),
    is_reply: impl Fn(&[u8]) -> bool,
) -> Result<bool, CheckFailure> {
    socket.connect(address).await.map_err(|error| send_failure(&error))?;
    let mut buffer = [0; 256];
    for _ in 0..2 {
        let exchange = async {
            socket.send(request).await?;
            loop {
                // Before it was connected, a raw socket got the replies of every host.
                let (length, sender) = socket.recv_from(&mut buffer).await?;
                if sender.ip() == address.ip() && is_reply(&buffer[..length]) {
                    return io::Result::Ok(());
                }
            }
        };
        match timeout(DATAGRAM_TIMEOUT, exchange).await {
            Ok(Ok(())) => return Ok(true),
            // The neighbour table is full: the member's own trouble is no silence of the device.
            Ok(Err(error))
                if error.raw_os_error() == Some(rustix::io::Errno::NOBUFS.raw_os_error()) =>
            {
                return Err(send_failure(&error));
            }
            _ => {}
        }
    }
    Ok(false)
}
