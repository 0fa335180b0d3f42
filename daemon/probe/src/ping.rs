//! ICMP echo, with one connected socket for each ping.

use crate::concurrency_limits::with_socket_permit;
use crate::net;
use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto, socket_with};
use tiebeam_devices::check::{self, CheckResult, FailureKind};
use tokio::net::UdpSocket;

/// An echo request without payload: type, code, checksum, identifier, sequence number. The sequence
/// number distinguishes our replies from those to other programs.
const REQUEST_V4: [u8; 8] = [8, 0, 0x83, 0x9d, 0, 0, 0x74, 0x62];
/// The echo request for IPv6, whose checksum the kernel computes.
const REQUEST_V6: [u8; 8] = [128, 0, 0, 0, 0, 0, 0x74, 0x62];

/// Checks that the host answers at least one of two ICMP echo requests.
pub async fn ping(host: &str) -> CheckResult {
    let address = net::resolve_first_address(host, 0).await?;
    let (request, reply) = if address.is_ipv4() { (REQUEST_V4, 0) } else { (REQUEST_V6, 129) };
    // Read the reply from the end of the packet, because a raw IPv4 socket also receives the IP
    // header.
    let is_reply = |packet: &[u8]| {
        packet.last_chunk::<8>().is_some_and(|icmp| icmp[0] == reply && icmp[6..] == request[6..])
    };
    with_socket_permit(async {
        let socket = open_icmp_socket(address.is_ipv4()).map_err(|error| {
            let help = "give the daemon CAP_NET_RAW, or add its group to net.ipv4.ping_group_range";
            FailureKind::Failed.into_failure(format!("{help}: {error}"))
        })?;
        match net::send_datagram_and_await_reply(&socket, (address, &request), is_reply).await? {
            true => check::ok_check_result(),
            false => Err(FailureKind::Silent.into_failure("no answer to two pings")),
        }
    })
    .await
}

/// Opens an unprivileged ping socket if the system allows it, and otherwise a raw socket.
fn open_icmp_socket(is_ipv4: bool) -> std::io::Result<UdpSocket> {
    let (family, protocol) = match is_ipv4 {
        true => (AddressFamily::INET, ipproto::ICMP),
        false => (AddressFamily::INET6, ipproto::ICMPV6),
    };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let open = |kind| socket_with(family, kind, flags, Some(protocol));
    UdpSocket::from_std(open(SocketType::DGRAM).or_else(|_| open(SocketType::RAW))?.into())
}
