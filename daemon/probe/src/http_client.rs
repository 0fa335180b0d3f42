//! The HTTP client for servers with CA-signed certificates: firmware download sources and
//! notification receivers.

use reqwest::{Certificate, ClientBuilder};
use std::time::Duration;

const ERROR_BODY_TIMEOUT: Duration = Duration::from_secs(2);
const ERROR_BODY_BYTES_MAX: usize = 4096;

/// The connect and read timeout.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A client builder for `url`. It trusts the CA certificate `authority`, or otherwise the system's
/// CAs.
///
/// # Errors
/// `authority` is not valid PEM.
pub fn client_builder(url: &str, authority: Option<&str>) -> Result<ClientBuilder, String> {
    // This only fails if a provider is already installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder =
        reqwest::Client::builder().connect_timeout(IDLE_TIMEOUT).read_timeout(IDLE_TIMEOUT);
    let is_secure = url.starts_with("https:");
    let builder = builder.user_agent("tiebeamd").https_only(is_secure);
    // For plain HTTP without `authority`, use an empty CA list instead of the system's CAs. Such a
    // client must also work on a machine that has no CA certificates.
    let Some(pem) = authority.or((!is_secure).then_some("")) else { return Ok(builder) };
    let roots = Certificate::from_pem_bundle(tiebeam_proto::pem::text(pem.as_bytes()).as_bytes());
    Ok(builder.tls_certs_only(roots.map_err(error_without_url)?))
}

/// Formats an error without its URL, which may contain a signature or a token.
pub fn error_without_url(error: reqwest::Error) -> String {
    let text = tiebeam_proto::report::chain(&error.without_url());
    match text.contains("CaUsedAsEndEntity") {
        true => text + ". The server shows a CA's certificate; give it one with CA:FALSE",
        false => text,
    }
}

/// The first few KiB of a body, in which a server gives its reason for a refusal.
pub async fn start_of_body(mut response: reqwest::Response) -> String {
    let mut bytes = Vec::new();
    let read = async {
        while bytes.len() < ERROR_BODY_BYTES_MAX
            && let Ok(Some(chunk)) = response.chunk().await
        {
            bytes.extend_from_slice(&chunk);
        }
    };
    // Ignore a timeout. The caller reports the HTTP status even if the body never ends.
    let _ = tokio::time::timeout(ERROR_BODY_TIMEOUT, read).await;
    String::from_utf8_lossy(&bytes).into_owned()
}
