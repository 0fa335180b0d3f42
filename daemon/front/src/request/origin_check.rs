//! Checks `Origin` and `Host`, against cross-site requests and DNS rebinding.
//!
//! Any open web page can make the browser send requests here, and can point a DNS name that it
//! controls at this address. Such requests carry `Origin`, `Sec-Fetch-Site` or a foreign `Host`.
//! `request::router` runs this check before any other.

use crate::api_v1::is_browser_navigation;
use crate::http_response::{self, HttpResponse};
use crate::service_trait::DaemonApiService;
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    HeaderValue, VARY,
};
use http::request::Parts;
use http::uri::Authority;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OriginError {
    /// The request comes from a page whose origin is not in `rpc.origins`.
    Origin,
    /// The request names a host that does not belong to this cluster.
    Host,
}

impl OriginError {
    /// The human-readable error message.
    pub const fn message(self) -> &'static str {
        match self {
            OriginError::Origin => {
                "requests of web pages are refused; rpc.origins lists those allowed"
            }
            OriginError::Host => {
                "this host name is not a node's; rpc.hosts lists those allowed. \
                 For a reverse proxy, set the general setting console.public_url"
            }
        }
    }
}

/// Whether the headers show that a browser sent this request on behalf of a page, rather than as a
/// navigation.
pub fn is_browser_fetch(parts: &Parts) -> bool {
    parts.headers.contains_key("sec-fetch-mode") && !is_browser_navigation(parts)
}

/// Checks the headers `Origin` and `Sec-Fetch-Site`. Also checks `Host` if `check_host` is set.
pub fn check_origin(
    parts: &Parts,
    service: &dyn DaemonApiService,
    check_host: bool,
) -> Result<(), OriginError> {
    let header = |name: &str| parts.headers.get(name).map(|value| value.to_str().unwrap_or(""));
    let origin = header("origin");
    let site = header("sec-fetch-site");
    let named = parts.uri.authority().map(Authority::as_str).or_else(|| header("host"));
    let foreign_site = site.is_some_and(|site| site != "none" && site != "same-origin")
        && !is_browser_navigation(parts);
    // Some WebSocket libraries send this server's own address as `Origin`. Allow it. A browser
    // sends that origin only for pages that this server delivered, and those run no untrusted
    // scripts.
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
        // Accept a request without a `Host` header, which load balancers send as HTTP/1.0 health
        // probes. The host check guards against DNS rebinding in browsers, and browsers always send
        // that header.
        None => Ok(()),
        Some(_) if !check_host => Ok(()),
        Some(named) => match named.parse::<Authority>() {
            Ok(authority) if service.host_allowed(&normalized_host(&authority)) => Ok(()),
            _ => Err(OriginError::Host),
        },
    }
}

/// The host in lower case, without the port and without IPv6 brackets.
fn normalized_host(authority: &Authority) -> String {
    authority.host().trim_start_matches('[').trim_end_matches(']').to_ascii_lowercase()
}

/// Adds the CORS headers that let a page of an allowed origin read the response.
pub fn add_cors_headers(answer: &mut HttpResponse, origin: HeaderValue) {
    let headers = answer.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(VARY, HeaderValue::from_static("Origin"));
}

/// The response to a CORS preflight request from an allowed origin.
pub fn cors_preflight_response(methods: &'static str) -> HttpResponse {
    let mut answer = http_response::no_content();
    let headers = answer.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(methods));
    let allowed = HeaderValue::from_static("authorization, content-type");
    headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, allowed);
    answer
}
