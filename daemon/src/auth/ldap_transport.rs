//! The TLS connection to an LDAP server, with limits on what the server may send.
//!
//! The LDAP library decodes BER by recursion without a limit, and takes no stream but a socket. So
//! it gets one end of a socket pair, and only messages that were checked here reach it.

use ldap3::asn1::parse_tag;
use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, LdapError, StdStream};
use rustls::pki_types::ServerName;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_util::task::AbortOnDropHandle;

/// A search result has five levels.
const DEPTH_MAX: usize = 64;
const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// The extended request of RFC 4511, section 4.14.1, with the message id 1.
const START_TLS: &[u8] = b"\x30\x1d\x02\x01\x01\x77\x18\x80\x161.3.6.1.4.1.1466.20037";
const CONSTRUCTED: u8 = 0x20;

/// The connection lasts until the returned task is dropped.
pub async fn connect(
    url: &str,
    tls: Arc<rustls::ClientConfig>,
) -> Result<(Ldap, AbortOnDropHandle<()>), LdapError> {
    let url = reqwest::Url::parse(url)?;
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let is_ldaps = url.scheme() == "ldaps";
    let port = url.port().unwrap_or(if is_ldaps { 636 } else { 389 });
    let mut tcp = TcpStream::connect((host, port)).await?;
    tcp.set_nodelay(true)?;
    if !is_ldaps {
        start_tls(&mut tcp).await?;
    }
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let server = tokio_rustls::TlsConnector::from(tls).connect(name, tcp).await?;
    let (own, theirs) = UnixStream::pair()?;
    let settings = LdapConnSettings::new().set_std_stream(StdStream::Unix(theirs.into_std()?));
    let (driver, ldap) = LdapConnAsync::with_settings(settings, "ldapi:///").await?;
    let task = tokio::spawn(async move {
        let (relayed, _) = tokio::join!(relay(server, own), driver.drive());
        if let Some(error) = relayed.err().filter(|it| it.kind() == io::ErrorKind::InvalidData) {
            tracing::warn!(%error, %url, "an LDAP server's answer is refused");
        }
    });
    Ok((ldap, AbortOnDropHandle::new(task)))
}

async fn start_tls(tcp: &mut TcpStream) -> io::Result<()> {
    tcp.write_all(START_TLS).await?;
    let answer = read_message(tcp).await?;
    let result = || {
        let response = parse_tag(&answer).ok()?.1.expect_constructed()?.into_iter().nth(1)?;
        let mut fields = response.expect_constructed()?.into_iter().map(|it| it.expect_primitive());
        Some((fields.next()??.pop()?, fields.nth(1)??))
    };
    match result().ok_or_else(malformed)? {
        (0, _) => Ok(()),
        (code, text) => {
            let text = String::from_utf8_lossy(&text);
            Err(io::Error::other(format!("the server refuses StartTLS with rc={code}: {text}")))
        }
    }
}

async fn relay(server: impl AsyncRead + AsyncWrite, mut library: UnixStream) -> io::Result<()> {
    let (mut from_server, mut to_server) = tokio::io::split(server);
    let (mut from_library, mut to_library) = library.split();
    let answers = async {
        loop {
            to_library.write_all(&read_message(&mut from_server).await?).await?;
        }
    };
    tokio::select! {
        ended = answers => ended,
        ended = tokio::io::copy(&mut from_library, &mut to_server) => ended.map(drop),
    }
}

fn malformed() -> io::Error {
    let mib = MESSAGE_BYTES_MAX >> 20;
    let text = format!("its answer is malformed, or has more than {DEPTH_MAX} levels or {mib} MiB");
    io::Error::new(io::ErrorKind::InvalidData, text)
}

async fn read_message(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut message = vec![stream.read_u8().await?, stream.read_u8().await?];
    message.resize(2 + usize::from(message[1].saturating_sub(0x80)), 0);
    stream.read_exact(&mut message[2..]).await?;
    let (header, length) = sizes(&message).ok_or_else(malformed)?;
    message.resize(header + length, 0);
    stream.read_exact(&mut message[header..]).await?;
    check_depth(&message, DEPTH_MAX).map(|()| message).ok_or_else(malformed)
}

/// The sizes of an element's header and content.
fn sizes(element: &[u8]) -> Option<(usize, usize)> {
    let first = usize::from(*element.get(1)?);
    let Some(digits) = first.checked_sub(0x80) else { return Some((2, first)) };
    let length = element.get(2..2 + digits)?.iter().try_fold(0, |sum: usize, digit| {
        Some(sum << 8 | usize::from(*digit)).filter(|sum| *sum <= MESSAGE_BYTES_MAX)
    });
    Some((2 + digits, length?))
}

fn check_depth(mut elements: &[u8], levels: usize) -> Option<()> {
    while let Some(tag) = elements.first() {
        let (header, length) = sizes(elements)?;
        let (content, rest) = elements[header..].split_at_checked(length)?;
        if tag & CONSTRUCTED != 0 {
            check_depth(content, levels.checked_sub(1)?)?;
        }
        elements = rest;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_whole_and_shallow_messages_pass() {
        let wrap = |inner: Vec<u8>, _| {
            [&[0x30, 0x84][..], &u32::try_from(inner.len()).unwrap().to_be_bytes(), &inner].concat()
        };
        for (message, passes) in [
            (START_TLS.to_vec(), true),
            ((0..DEPTH_MAX).fold(Vec::new(), wrap), true),
            ((0..=DEPTH_MAX).fold(Vec::new(), wrap), false),
            (vec![0x30, 0x02, 0x04, 0x05], false),
            (vec![0x30, 0x84, 0xff, 0xff, 0xff, 0xff], false),
        ] {
            let read = read_message(&mut &message[..]).await.map_err(|error| error.kind());
            assert_eq!(read, passes.then_some(message).ok_or(io::ErrorKind::InvalidData));
        }
    }
}
