//! The address of a device or its BMC: a name, IPv4 or `[IPv6]`, with an optional port.

use crate::hostlist;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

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

/// Expands `10.2.0.1-10.2.0.50` and `10.2.0.1-50`, each with an optional port. `None` if the item
/// is no such range, as the name `10.2.0.1-bmc` is not.
fn expand_dash_range(item: &str) -> Option<Result<Vec<String>, String>> {
    let (range, port) = item.split_at(item.find(':').unwrap_or(item.len()));
    let (first, last) = range.split_once('-')?;
    if !first.contains('.') || !range.chars().all(|c| c.is_ascii_digit() || ".-".contains(c)) {
        return None;
    }
    let network = if last.contains('.') { "" } else { first.trim_end_matches(char::is_numeric) };
    Some(match (first.parse::<Ipv4Addr>(), format!("{network}{last}").parse()) {
        (Ok(first), Ok(last)) if first <= last => {
            Ok((first..=last).take(SWEPT_MAX + 1).map(|ip| format!("{ip}{port}")).collect())
        }
        (Ok(_), Ok(_)) => Err(format!("the range {range} runs backwards; swap its ends")),
        _ => Err(format!("{range} is no range; write 10.2.0.1-10.2.0.50 or 10.2.0.1-50")),
    })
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
            _ if let Some(range) = expand_dash_range(item) => range?,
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

    #[test]
    fn a_dash_between_addresses_is_a_range() {
        for (list, expected) in [
            ("10.2.0.255-10.2.1.1", Ok("10.2.0.255 10.2.1.0 10.2.1.1")),
            ("10.2.0.1-2:8443", Ok("10.2.0.1:8443 10.2.0.2:8443")),
            ("10.2.0.7-7,10.2.0.[8-9]", Ok("10.2.0.7 10.2.0.8 10.2.0.9")),
            ("10-2-0-1,10.2.0.1-bmc,n1-bmc", Ok("10-2-0-1 10.2.0.1-bmc n1-bmc")),
            ("10.2.0.50-1", Err("runs backwards")),
            ("10.2.0.1-256", Err("is no range")),
            ("10.2.1-3.7", Err("is no range")),
            ("10.0.0.0-11.0.0.0", Err("more than 4096")),
        ] {
            let texts = |all: BTreeSet<_>| Vec::from_iter(all.iter().map(ToString::to_string));
            match (expand_addresses(&[list.to_owned()]).map(texts), expected) {
                (Ok(all), Ok(expected)) => assert_eq!(all.join(" "), expected),
                (Err(why), Err(expected)) => assert!(why.contains(expected), "{why}"),
                (got, _) => panic!("{list}: {got:?}"),
            }
        }
    }
}
