//! The address of a node: `https://host:port`, or a unix socket.
//!
//! Parses the addresses that users type and the `Location` headers that nodes send. Every URL
//! scheme other than `https` is rejected.

use crate::error::Error;
use http::uri::Authority;
use std::net::ToSocketAddrs;
use std::path::PathBuf;

/// The default port, used if an address has none. It matches the default of `listen:`.
const DEFAULT_PORT: u16 = 20003;

/// The address of a cluster node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NodeAddress {
    /// Over TLS, at this host and port.
    Https(Authority),
    /// The path of a local node's unix socket.
    Unix(PathBuf),
}

impl NodeAddress {
    /// Reads `https://host[:port]`, `host:port` or `host`; the port is 20003 unless given.
    pub(crate) fn parse(text: &str) -> Result<NodeAddress, Error> {
        let invalid = |reason: &str| Error::Address {
            text: sanitize_for_error(text),
            reason: reason.to_owned(),
        };
        let text = text.trim();
        let rest = match text.split_once("://") {
            Some(("https", rest)) => rest,
            Some(_) => return Err(invalid("only https: is served")),
            None => text,
        };
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let host = authority.rsplit('@').next().unwrap_or(authority);
        if host.matches(':').count() > 1 && !host.starts_with('[') {
            return Err(invalid("an IPv6 address must be in brackets: https://[::1]:20003"));
        }
        if host.len() != authority.len() {
            return Err(invalid("user and password do not belong into an address"));
        }
        let host = host_to_ascii(host);
        let after_host = host.rsplit(']').next().unwrap_or(&host);
        let port =
            if after_host.contains(':') { String::new() } else { format!(":{DEFAULT_PORT}") };
        let member = parse_authority(&format!("{host}{port}"));
        member
            .map(NodeAddress::Https)
            .ok_or_else(|| invalid("it must be a host, and a port in numbers"))
    }

    /// Resolves the address to `ip:port` strings. Returns none for a unix socket or an unknown
    /// host.
    pub(crate) fn resolve_ip_addresses(&self) -> Vec<String> {
        let NodeAddress::Https(member) = self else { return Vec::new() };
        let found = member.as_str().to_socket_addrs().into_iter().flatten();
        found.map(|address| address.to_string()).collect()
    }

    /// Resolves a `Location` header against this address, and returns the redirect's target.
    pub(crate) fn redirect_target(&self, location: &str) -> Result<NodeAddress, Error> {
        let refuse = |reason| Error::Redirect {
            address: self.to_string(),
            location: sanitize_for_error(location),
            reason,
        };
        if !matches!(self, NodeAddress::Https(_)) {
            return Err(refuse("a unix socket never redirects"));
        }
        let place = match location.split_once("://") {
            Some(("https", rest)) => rest,
            Some(_) => return Err(refuse("it is not https:")),
            // A path without a host refers to the same node.
            None if location.is_empty() || location.starts_with('/') => return Ok(self.clone()),
            None => return Err(refuse("it is no URL")),
        };
        let authority = place.split(['/', '?', '#']).next().unwrap_or_default();
        if authority.contains('@') {
            return Err(refuse("it carries credentials"));
        }
        let has_port = authority.rsplit(']').next().unwrap_or(authority).contains(':');
        let port = if has_port { "" } else { ":443" };
        let target = parse_authority(&format!("{authority}{port}"));
        target.map(NodeAddress::Https).ok_or_else(|| refuse("it is no URL"))
    }
}

/// Parses `host:port`. Returns `None` unless both are present.
fn parse_authority(text: &str) -> Option<Authority> {
    let authority = text.parse::<Authority>().ok()?;
    (!authority.host().is_empty() && authority.port_u16().is_some()).then_some(authority)
}

/// Converts a host name to its ASCII form (RFC 3492): `münchen.example` becomes
/// `xn--mnchen-3ya.example`.
fn host_to_ascii(host: &str) -> String {
    let label = |label: &str| match label.is_ascii() {
        true => label.to_owned(),
        false => format!("xn--{}", encode_punycode(&label.to_lowercase())),
    };
    host.split('.').map(label).collect::<Vec<_>>().join(".")
}

fn encode_punycode(label: &str) -> String {
    let mut out: String = label.chars().filter(char::is_ascii).collect();
    let basic = out.len() as u32;
    let all = label.chars().count() as u32;
    if basic > 0 {
        out.push('-');
    }
    let mut next = 128_u32;
    let mut delta = 0_u32;
    let mut bias = 72_u32;
    let mut done = basic;
    while done < all {
        let least = label.chars().map(u32::from).filter(|c| *c >= next).min().unwrap_or(next);
        delta = delta.saturating_add((least - next).saturating_mul(done + 1));
        next = least;
        for c in label.chars().map(u32::from) {
            delta += u32::from(c < next);
            if c == next {
                push_punycode_integer(delta, bias, &mut out);
                bias = adapt_punycode_bias(delta, done + 1, done == basic);
                (delta, done) = (0, done + 1);
            }
        }
        (delta, next) = (delta + 1, next + 1);
    }
    out
}

/// Appends `number` as a punycode variable-length integer. `bias` sets the thresholds of its
/// digits.
fn push_punycode_integer(mut number: u32, bias: u32, out: &mut String) {
    let digit =
        |value: u32| char::from(b"abcdefghijklmnopqrstuvwxyz0123456789"[value as usize % 36]);
    for place in (36..).step_by(36) {
        let least = (place as u32).saturating_sub(bias).clamp(1, 26);
        if number < least {
            break;
        }
        out.push(digit(least + (number - least) % (36 - least)));
        number = (number - least) / (36 - least);
    }
    out.push(digit(number));
}

fn adapt_punycode_bias(delta: u32, count: u32, first: bool) -> u32 {
    let mut delta = if first { delta / 700 } else { delta / 2 };
    delta += delta / count;
    let mut bias = 0;
    while delta > 455 {
        delta /= 35;
        bias += 36;
    }
    bias + 36 * delta / (delta + 38)
}

/// Truncates untrusted input for an error message. Drops control characters and any credentials
/// before the host.
fn sanitize_for_error(text: &str) -> String {
    let text = text.rsplit_once('@').map_or(text, |(_, host)| host);
    text.chars().filter(|c| !c.is_control()).take(200).collect()
}

impl std::fmt::Display for NodeAddress {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            NodeAddress::Https(member) => {
                let shown = member.as_str();
                write!(out, "https://{}", shown.strip_suffix(":443").unwrap_or(shown))
            }
            NodeAddress::Unix(path) => write!(out, "unix:{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_typed_addresses() {
        for (text, means) in [
            ("https://10.0.0.1:20003", "https://10.0.0.1:20003"),
            ("https://10.0.0.1:20003/rpc2", "https://10.0.0.1:20003"),
            ("n11", "https://n11:20003"),
            ("n11:443", "https://n11"),
            ("https://[::1]", "https://[::1]:20003"),
            ("[::1]:7", "https://[::1]:7"),
            ("https://München.example", "https://xn--mnchen-3ya.example:20003"),
            ("bücher", "https://xn--bcher-kva:20003"),
            ("例え.jp:7", "https://xn--r8jz45g.jp:7"),
        ] {
            assert_eq!(NodeAddress::parse(text).unwrap().to_string(), means, "{text}");
        }
        for text in
            ["http://n11:20003", "https://u:p@n11", "", "ftp://x", "::1", "https://fe80::1:7"]
        {
            assert!(NodeAddress::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn no_error_shows_the_password_in_an_address() {
        let here = NodeAddress::parse("https://n11:20003").unwrap();
        for text in ["https://admin:secret@n11", "admin:secret@n11", "https://admin:secret/@n11"] {
            let errors =
                [NodeAddress::parse(text), here.redirect_target(text)].map(Result::unwrap_err);
            assert!(!format!("{errors:?}").contains("secret"), "{errors:?}");
        }
    }

    #[test]
    fn redirects_need_https_without_credentials() {
        let here = NodeAddress::parse("https://n11:20003").unwrap();
        let there = here.redirect_target("https://10.0.0.2:20003/rpc2?x=1").unwrap();
        assert_eq!(there.to_string(), "https://10.0.0.2:20003");
        for location in ["http://10.0.0.2:20003/", "https://a:b@10.0.0.2/", "file:///etc/passwd"] {
            assert!(here.redirect_target(location).is_err(), "{location}");
        }
    }
}
