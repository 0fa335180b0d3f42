//! The URL under which browsers reach the cluster through a reverse proxy.

use crate::config::general_settings::string_setting;
use crate::config::tree::ConfigTree;

const URL_BYTES_MAX: usize = 255;

/// The parsed setting `console.public_url`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebConsolePublicUrl {
    /// The host in lower case, without the brackets of an IPv6 address.
    pub host: String,
    /// The origin as browsers send it: in lower case, and without the default port (RFC 6454).
    pub origin: String,
    /// The origin with the path prefix, without a final slash.
    pub base: String,
}

impl WebConsolePublicUrl {
    /// The cluster's public URL, if one is set.
    pub fn from_config(config: &ConfigTree) -> Option<WebConsolePublicUrl> {
        WebConsolePublicUrl::parse(&string_setting(config, "console", "public_url"))
    }

    /// Accepts only HTTPS, because browsers send the console's cookie over nothing else.
    pub fn parse(text: &str) -> Option<WebConsolePublicUrl> {
        let rest = text.strip_prefix("https://").filter(|_| text.len() <= URL_BYTES_MAX)?;
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let authority = authority.to_ascii_lowercase();
        let host = parse_host(&authority)?.to_owned();
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "/-._~".contains(c);
        if !path.chars().all(is_plain) {
            return None;
        }
        let origin = format!("https://{}", authority.strip_suffix(":443").unwrap_or(&authority));
        // Strip a trailing `/console`, because users often paste the web console's address instead
        // of the cluster's base URL.
        let prefix = path.trim_end_matches('/');
        let base = format!("{origin}{}", prefix.strip_suffix("/console").unwrap_or(prefix));
        Some(WebConsolePublicUrl { host, origin, base })
    }
}

/// The host of `HOST[:PORT]`, if both parts are valid.
fn parse_host(authority: &str) -> Option<&str> {
    let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
        Some((host, port)) => (host, port),
        None => (authority, "443"),
    };
    if port.starts_with(['0', '+']) || port.parse::<u16>().is_err() {
        return None;
    }
    if let Some(address) = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return address.parse::<core::net::Ipv6Addr>().is_ok().then_some(address);
    }
    let is_name = host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    (is_name && !host.is_empty()).then_some(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_gives_its_host_its_origin_and_the_base_of_links() {
        for (text, host, origin, base) in [
            ("https://Ops.Example", "ops.example", "https://ops.example", "https://ops.example"),
            ("https://a:443/", "a", "https://a", "https://a"),
            ("https://a:8443/tb/", "a", "https://a:8443", "https://a:8443/tb"),
            ("https://a/tb/console/", "a", "https://a", "https://a/tb"),
            ("https://[::1]", "::1", "https://[::1]", "https://[::1]"),
            ("https://[::1]:444", "::1", "https://[::1]:444", "https://[::1]:444"),
        ] {
            let url = WebConsolePublicUrl::parse(text).unwrap();
            assert_eq!([url.host, url.origin, url.base], [host, origin, base], "{text}");
        }
    }

    #[test]
    fn other_texts_are_refused() {
        let texts = "ops.example http://a https:// https://:1 https://a:0 https://a:70000 \
            https://u:p@a https://a/?x https://a/#x https://a/<b> https://[a] https://::1";
        for text in texts.split(' ') {
            assert_eq!(WebConsolePublicUrl::parse(text), None, "{text}");
        }
    }
}
