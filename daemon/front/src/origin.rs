//! Checks `Origin` and `Host`, against cross-site requests and DNS rebinding.
//!
//! A page that its user has open can make a browser send requests here, and a name that it
//! controls can be pointed at this address. Such requests carry `Origin`, `Sec-Fetch-Site` or a
//! foreign `Host`; they are refused before anything else is looked at. Called by `http` first.

use super::api_v1::is_navigation;
use super::response::{self, HttpResponse};
use super::service::Service;
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    HeaderValue, VARY,
};
use http::request::Parts;
use http::uri::Authority;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OriginError {
    /// It comes from a page whose origin is not in `rpc.origins`.
    Origin,
    /// It names a host that is not this cluster.
    Host,
}

impl OriginError {
    /// The line for a person.
    pub const fn message(self) -> &'static str {
        match self {
            OriginError::Origin => {
                "requests of web pages are refused; rpc.origins lists those allowed"
            }
            OriginError::Host => "this host name is not a member's; rpc.hosts lists those allowed",
        }
    }
}

/// Whether a browser says that it sent this request for a page.
pub fn is_fetch(parts: &Parts) -> bool {
    parts.headers.contains_key("sec-fetch-mode") && !is_navigation(parts)
}

/// Checks `Origin`, `Sec-Fetch-Site` and, if `check_host`, `Host`.
pub fn check_origin(
    parts: &Parts,
    service: &dyn Service,
    check_host: bool,
) -> Result<(), OriginError> {
    let header = |name: &str| parts.headers.get(name).map(|value| value.to_str().unwrap_or(""));
    let origin = header("origin");
    let site = header("sec-fetch-site");
    let named = parts.uri.authority().map(Authority::as_str).or_else(|| header("host"));
    let foreign_site =
        site.is_some_and(|site| site != "none" && site != "same-origin") && !is_navigation(parts);
    // Some libraries for WebSockets name the address that they call; pages there run no script.
    let is_own = |origin: &str| {
        let own = origin.strip_prefix("https://");
        own.is_some_and(|own| named.is_some_and(|host| own.eq_ignore_ascii_case(host)))
    };
    if (origin.is_some() || foreign_site)
        && !origin.is_some_and(|text| service.origin_allowed(text) || is_own(text))
    {
        return Err(OriginError::Origin);
    }
    match named {
        // HTTP/1.0 probes of load balancers name no host; no browser omits it.
        None => Ok(()),
        Some(_) if !check_host => Ok(()),
        Some(named) => match named.parse::<Authority>() {
            Ok(authority) if service.host_allowed(&bare_host(&authority)) => Ok(()),
            _ => Err(OriginError::Host),
        },
    }
}

/// Lower-case, without port and without the brackets of IPv6.
fn bare_host(authority: &Authority) -> String {
    authority.host().trim_start_matches('[').trim_end_matches(']').to_ascii_lowercase()
}

/// Lets a page of an allowed origin read the answer.
pub fn add_cors_headers(answer: &mut HttpResponse, origin: HeaderValue) {
    let headers = answer.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(VARY, HeaderValue::from_static("Origin"));
}

/// The answer to a browser that asks, for a page of an allowed origin, whether it may call.
pub fn preflight(methods: &'static str) -> HttpResponse {
    let mut answer = response::no_content();
    let headers = answer.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(methods));
    let allowed = HeaderValue::from_static("authorization, content-type");
    headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, allowed);
    answer
}
