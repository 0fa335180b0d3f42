//! The address of a device or its BMC: a name, IPv4 or `[IPv6]`, with an optional port.

use crate::hostlist;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

pub use tiebeam_inventory::name_validation::is_valid_identifier;

/// The maximum number of addresses in one discovery scan, which equals a /20 network.
pub const SWEPT_MAX: usize = 4096;

/// A validated address. Its host cannot be mistaken for a program's option or for shell syntax.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ValidatedNetworkAddress {
    /// The host in lower case. An IPv6 address has no brackets.
    pub host: String,
    /// The port, if one was given.
    pub port: Option<u16>,
}

impl ValidatedNetworkAddress {
    /// Reads an address.
    ///
    /// # Errors
    /// The string is not an address. The error omits the input, which may be a URL with
    /// credentials.
    pub fn parse(text: &str) -> Result<ValidatedNetworkAddress, String> {
        let form = "an address is a name, IPv4 or [IPv6] with an optional :port, and no URL";
        ValidatedNetworkAddress::try_parse(text).ok_or_else(|| form.to_owned())
    }

    fn try_parse(text: &str) -> Option<ValidatedNetworkAddress> {
        if let Ok(ip) = text.parse::<IpAddr>() {
            return Some(ValidatedNetworkAddress { host: ip.to_string(), port: None });
        }
        let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
            Some((host, port)) => (host, Some(port.parse().ok().filter(|port| *port > 0)?)),
            None => (text, None),
        };
        let host = match host.strip_prefix('[') {
            Some(open) => open.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?.to_string(),
            None => is_valid_identifier(host, 253).then(|| host.to_ascii_lowercase())?,
        };
        // Reject non-canonical dotted numbers. Resolvers read 10.1.0.017 as octal and 10.1.17 as
        // 10.1.0.17, and so would reach another machine.
        let is_dotted = host.contains('.') && host.chars().all(|c| c == '.' || c.is_ascii_digit());
        (!is_dotted || host.parse::<IpAddr>().is_ok())
            .then_some(ValidatedNetworkAddress { host, port })
    }

    /// Sets the port, unless the address already has one.
    #[must_use]
    pub fn with_default_port(self, port: Option<u16>) -> ValidatedNetworkAddress {
        ValidatedNetworkAddress { port: self.port.or(port), ..self }
    }
}

impl fmt::Display for ValidatedNetworkAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(out, "[{}]", self.host)?,
            false => out.write_str(&self.host)?,
        }
        self.port.map_or(Ok(()), |port| write!(out, ":{port}"))
    }
}

/// Expands networks, ranges and single addresses into a set of addresses.
///
/// # Errors
/// An item is none of these, or there are too many addresses.
pub fn expand_addresses(lists: &[String]) -> Result<BTreeSet<ValidatedNetworkAddress>, String> {
    let mut all = BTreeSet::new();
    for item in lists.iter().flat_map(|list| hostlist::split_outside_brackets(list)) {
        let texts = match (item.parse::<IpNet>(), ValidatedNetworkAddress::try_parse(item)) {
            (Ok(net), _) => net.hosts().take(SWEPT_MAX + 1).map(|ip| ip.to_string()).collect(),
            (_, Some(_)) => vec![item.to_owned()],
            _ => hostlist::expand(item)?,
        };
        for text in texts {
            all.insert(ValidatedNetworkAddress::parse(&text)?);
        }
        if all.len() > SWEPT_MAX {
            return Err(format!("these are more than {SWEPT_MAX} addresses; take a part of them"));
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_addresses_parse() {
        for (text, shown) in
            [("N1-bmc:8443", "n1-bmc:8443"), ("::1", "[::1]"), ("[0::1]:2", "[::1]:2")]
        {
            assert_eq!(ValidatedNetworkAddress::parse(text).unwrap().to_string(), shown);
        }
        for text in ["", "-oX", "a b", "https://a", "a:0", "a:65536", "u@a", "10.1.0.017", "[a]"] {
            assert!(ValidatedNetworkAddress::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_sweep_is_bounded() {
        let count = |list: &str| expand_addresses(&[list.to_owned()]).map(|all| all.len()).ok();
        assert_eq!(count("10.2.0.0/24,10.2.[0-1].7,[::1]:443"), Some(256));
        assert_eq!((count("10.0.0.0/8"), count("::/0")), (None, None));
    }
}
