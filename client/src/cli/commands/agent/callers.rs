//! Who may call: the listed system users, and no web page.

use crate::cli::output::cli_error::CliError;
use http::HeaderMap;
use http::header::{HOST, ORIGIN};
use http::uri::Authority;
use nix::unistd::{Uid, User};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use tokio::net::TcpStream;

/// The numbers and offsets of sock_diag(7).
const REQUEST_BYTES: u32 = 72;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
const TCP_ESTABLISHED: u8 = 1;
const TYPE_AT: usize = 4;
const STATE_AT: usize = 17;
const UID_AT: usize = 80;
const INODE_AT: usize = 84;

pub(super) enum Users {
    All,
    Only(BTreeSet<u32>),
}

impl Users {
    pub fn parse(names: &[String]) -> Result<Users, CliError> {
        if names.iter().any(|it| it == "all") {
            return Ok(Users::All);
        }
        let uid = |name: &String| {
            let known = User::from_name(name).ok().flatten().map(|it| it.uid.as_raw());
            let missing = || CliError::usage(format!("--users: this machine has no user {name:?}"));
            known.or(name.parse().ok()).ok_or_else(missing)
        };
        names.iter().map(uid).chain([Ok(0)]).collect::<Result<_, _>>().map(Users::Only)
    }

    /// Why the process at the other end of a connection may not use the agent's login.
    pub async fn objection(&self, stream: &TcpStream) -> Option<String> {
        let Users::Only(uids) = self else { return None };
        // Once this connection is reset, another user's may get its port.
        let look_up = || owner(stream.peer_addr()?, stream.local_addr()?);
        match look_up().and_then(|uid| stream.peer_addr().and(Ok(uid))) {
            Ok(Some(uid)) if uids.contains(&uid) => None,
            Ok(Some(uid)) => {
                let user = tokio::task::spawn_blocking(move || User::from_uid(Uid::from_raw(uid)));
                let user = user.await.ok().and_then(Result::ok).flatten();
                let name = user.map_or(uid.to_string(), |it| it.name);
                Some(format!("the user {name} is not in --users of tiebeam agent"))
            }
            _ => Some("tiebeam agent cannot tell which user has opened this connection".to_owned()),
        }
    }
}

fn octets(address: SocketAddr) -> [u8; 16] {
    match address.ip() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

/// The user of the socket at `from`. One lookup costs far less than reading `/proc/net/tcp`.
pub(super) fn owner(from: SocketAddr, to: SocketAddr) -> std::io::Result<Option<u32>> {
    let family = if from.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let (any_state, no_cookie) = ([u8::MAX; 4], [u8::MAX; 8]);
    let request = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8],
        &[family.as_raw() as u8, IPPROTO_TCP, 0, 0],
        &any_state,
        &from.port().to_be_bytes(),
        &to.port().to_be_bytes(),
        &octets(from),
        &octets(to),
        &[0; 4],
        &no_cookie,
    ];
    let (domain, protocol) = (AddressFamily::NETLINK, Some(netlink::SOCK_DIAG));
    let socket =
        rustix::net::socket_with(domain, SocketType::DGRAM, SocketFlags::CLOEXEC, protocol)?;
    rustix::net::send(&socket, &request.concat(), SendFlags::empty())?;
    let mut answer = [0; 256];
    rustix::net::recv(&socket, &mut answer, RecvFlags::DONTWAIT)?;
    if answer[TYPE_AT..][..2] != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        return Err(std::io::Error::other("the kernel does not show the socket"));
    }
    let number = |at: usize| u32::from_ne_bytes(std::array::from_fn(|byte| answer[at + byte]));
    // A socket that its process has closed has the uid 0.
    Ok((answer[STATE_AT] == TCP_ESTABLISHED && number(INODE_AT) != 0).then(|| number(UID_AT)))
}

/// A page can make a browser call this port, also by a name of its own that leads here. Node's
/// `fetch` sends `Sec-Fetch-Mode`, so that header does not count.
pub(super) fn may_be_web_page(headers: &HeaderMap) -> bool {
    let host = headers.get(HOST).and_then(|it| Authority::try_from(it.as_bytes()).ok());
    let is_local = host.is_some_and(|it| {
        it.host().eq_ignore_ascii_case("localhost")
            || it.host().trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    });
    !is_local || headers.contains_key(ORIGIN) || headers.contains_key("sec-fetch-site")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn only_an_open_socket_has_an_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let local = listener.local_addr().unwrap();
        let caller = TcpStream::connect(local).unwrap();
        let (_accepted, peer) = listener.accept().unwrap();
        assert_eq!(owner(peer, local).unwrap(), Some(Uid::effective().as_raw()));
        drop(caller);
        assert_eq!(owner(peer, local).ok().flatten(), None);
    }
}
