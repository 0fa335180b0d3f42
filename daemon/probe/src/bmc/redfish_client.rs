//! The HTTPS client for one BMC. The client accepts only the BMC's trusted TLS key, limits the size
//! of responses, and opens a Redfish session if needed.

use super::redfish::ROOT;
use super::{BmcOperation, BmcOperationContext, tls};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{
    ACCEPT, CONTENT_LENGTH, CONTENT_TYPE, HOST, IF_MATCH, LOCATION, WWW_AUTHENTICATE,
};
use http::{Method, Request, Response, StatusCode, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;
use tiebeam_devices::check::{self, Failure, FailureKind, sanitized_string};
use tiebeam_devices::config::BmcSettings;

/// Maximum number of redirects. BMCs redirect to add or drop a trailing slash.
const REDIRECTS_MAX: usize = 3;
/// Minimum timeout of a POST. Real BMCs need this long for a power request.
const ACTION_TIMEOUT: Duration = Duration::from_secs(30);
/// The default path of the session collection, used if the service root has no link to it.
const SESSIONS: &str = "/redfish/v1/SessionService/Sessions";
/// The header with a session's token.
const TOKEN_HEADER: &str = "x-auth-token";

type Body = UnsyncBoxBody<Bytes, std::io::Error>;

/// The size limit and the parser for the body of a response.
#[derive(Clone, Copy)]
pub struct BodyReader {
    pub mib_max: usize,
    pub parse: fn(&str) -> Result<Value, String>,
}

impl BodyReader {
    /// The largest system resource in recordings of real BMCs is about 2% of this limit.
    pub const DEFAULT: BodyReader =
        BodyReader { mib_max: 1, parse: |text| Ok(serde_json::from_str(text).unwrap_or_default()) };
}

/// The body of a request. The default is an empty body.
#[derive(Default)]
pub struct RedfishRequestBody {
    /// The media type and the length. BMCs do not accept chunked bodies.
    pub type_and_length: Option<(String, u64)>,
    pub body: Body,
    /// The value of `If-Match`.
    pub if_match: Option<String>,
}

impl From<&Value> for RedfishRequestBody {
    fn from(value: &Value) -> RedfishRequestBody {
        let text = Bytes::from(value.to_string());
        let type_and_length = Some(("application/json".to_owned(), text.len() as u64));
        let body = Full::new(text).map_err(|never| match never {}).boxed_unsync();
        RedfishRequestBody { type_and_length, body, if_match: None }
    }
}

/// A reconnecting HTTPS connection that accepts only one server key.
struct KeyPinnedBmcConnection {
    bmc: BmcSettings,
    address: SocketAddr,
    key: String,
    timeout: Duration,
    reader: BodyReader,
    open: Option<SendRequest<Body>>,
    /// The authentication header.
    login: Option<(&'static str, String)>,
    /// The URL of the Redfish session. A DELETE request to this URL logs out.
    session: Option<String>,
}

/// A Redfish client for a BMC whose key is trusted.
pub struct RedfishClient<'a> {
    pub conversation: BmcOperationContext<'a>,
    /// Whether the BMC has answered the read of a task with a server error. That task may have
    /// expired, or may still run.
    pub has_unreadable_task: bool,
    link: KeyPinnedBmcConnection,
}

fn http_failure(error: impl std::fmt::Display) -> Failure {
    FailureKind::Failed.into_failure(format!("HTTP to the BMC failed: {error}"))
}

fn certificate_changed_error() -> Failure {
    FailureKind::Changed.into_failure("the BMC's certificate has changed; see device_trust")
}

/// The path of a link. Any host in the link is dropped, so that requests only go to the trusted
/// BMC.
fn url_path(link: &str) -> Option<String> {
    Some(link.parse::<Uri>().ok()?.path_and_query()?.to_string())
}

/// The value of a header.
pub fn header_value<'a>(answer: &'a Response<Value>, name: &str) -> Option<&'a str> {
    answer.headers().get(name)?.to_str().ok()
}

/// The path in the `Location` header of a response.
pub fn location_path(answer: &Response<Value>) -> Option<String> {
    url_path(header_value(answer, LOCATION.as_str())?)
}

impl KeyPinnedBmcConnection {
    async fn handshake(&mut self, peer: tls::UntrustedTlsConnection) -> Result<(), Failure> {
        if peer.key != self.key {
            return Err(certificate_changed_error());
        }
        // Some firmware treats header names as case-sensitive.
        let handshake =
            http1::Builder::new().title_case_headers(true).handshake(TokioIo::new(peer.stream));
        let (sender, connection) = handshake.await.map_err(http_failure)?;
        tokio::spawn(connection);
        self.open = Some(sender);
        Ok(())
    }

    async fn take_or_open_http_connection(&mut self) -> Result<SendRequest<Body>, Failure> {
        if let Some(mut sender) = self.open.take()
            && sender.ready().await.is_ok()
        {
            return Ok(sender);
        }
        let peer = tls::connect(&self.bmc, self.address, self.timeout).await?;
        self.handshake(peer).await?;
        self.open.take().ok_or_else(|| http_failure("no connection"))
    }

    /// Sends one request without retrying. A response body that is not JSON is returned as null.
    async fn send(
        &mut self,
        method: Method,
        link: &str,
        RedfishRequestBody { type_and_length: about, body, if_match }: RedfishRequestBody,
    ) -> Result<Response<Value>, Failure> {
        let limit = if matches!(method, Method::POST | Method::PATCH) {
            self.timeout.max(ACTION_TIMEOUT)
        } else {
            self.timeout
        };
        let path = url_path(link).ok_or_else(|| http_failure("a link is no path"))?;
        let host = self.bmc.address.to_string();
        let mut request =
            Request::builder().method(method).uri(path).header(ACCEPT, "application/json");
        request = request.header(HOST, host.strip_suffix(":443").unwrap_or(&host));
        if let Some((name, value)) = &self.login {
            request = request.header(*name, value);
        }
        if let Some((kind, bytes)) = about {
            request = request.header(CONTENT_TYPE, kind).header(CONTENT_LENGTH, bytes);
        }
        if let Some(tag) = if_match {
            request = request.header(IF_MATCH, tag);
        }
        let request = request.body(body).map_err(http_failure)?;
        let mut sender = self.take_or_open_http_connection().await?;
        let BodyReader { mib_max, parse } = self.reader;
        let exchange = async {
            let (head, body) =
                sender.send_request(request).await.map_err(http_failure)?.into_parts();
            let bytes = match Limited::new(body, mib_max << 20).collect().await {
                Ok(body) => body.to_bytes(),
                Err(error) if error.is::<LengthLimitError>() => {
                    let why = format!("the BMC's answer is larger than {mib_max} MiB");
                    return Err(FailureKind::Failed.into_failure(why));
                }
                Err(error) => return Err(http_failure(error)),
            };
            let mut body = parse(&String::from_utf8_lossy(&bytes))
                .map_err(|why| FailureKind::Failed.into_failure(why))?;
            let tag = head.headers.get(http::header::ETAG).and_then(|tag| tag.to_str().ok());
            if let Some((tag, resource)) = tag.zip(body.as_object_mut()) {
                resource.insert("@odata.etag".to_owned(), json!(tag));
            }
            Ok(Response::from_parts(head, body))
        };
        let silent = |_| {
            FailureKind::Silent
                .into_failure(format!("the BMC did not answer within {limit:?}; see bmc.answer_s"))
        };
        let answer = tokio::time::timeout(limit, exchange).await.map_err(silent)??;
        self.open = Some(sender);
        Ok(answer)
    }

    async fn get_with_redirects(&mut self, path: &str) -> Result<Response<Value>, Failure> {
        let mut link = path.to_owned();
        for _ in 0..=REDIRECTS_MAX {
            let answer = self.send(Method::GET, &link, RedfishRequestBody::default()).await?;
            match header_value(&answer, LOCATION.as_str())
                .filter(|_| answer.status().is_redirection())
            {
                Some(next) => link = next.to_owned(),
                None => return Ok(answer),
            }
        }
        Err(FailureKind::Failed
            .into_failure(format!("the BMC redirects more than {REDIRECTS_MAX} times")))
    }

    async fn log_out(&mut self) {
        if let Some(session) = self.session.take() {
            // Ignore errors, because the BMC expires the session by itself.
            let _ = self.send(Method::DELETE, &session, RedfishRequestBody::default()).await;
        }
    }
}

impl Drop for RedfishClient<'_> {
    /// Deletes the Redfish session even if the probe request has timed out, because BMCs allow only
    /// a few sessions.
    fn drop(&mut self) {
        let link = &mut self.link;
        if link.session.is_some() {
            let bmc = link.bmc.clone();
            let key = link.key.clone();
            let login = link.login.take();
            let session = link.session.take();
            let mut link = KeyPinnedBmcConnection { bmc, key, login, session, open: None, ..*link };
            tokio::spawn(async move { link.log_out().await });
        }
    }
}

impl<'a> RedfishClient<'a> {
    /// Connects, and fails unless the BMC's key is trusted to receive a password.
    pub async fn connect(
        conversation: BmcOperationContext<'a>,
    ) -> Result<RedfishClient<'a>, Failure> {
        let BmcOperationContext { bmc, address, target, operation: purpose, .. } = conversation;
        let limit = conversation.response_timeout();
        let peer = tls::connect(bmc, address, limit).await?;
        let key = match (&target.pins.bmc, purpose) {
            _ if peer.is_ca_signed => peer.key.clone(),
            (Some(pin), _) => pin.clone(),
            (None, BmcOperation::Trust | BmcOperation::Discover) => peer.key.clone(),
            (None, _) => {
                let why = "the BMC's certificate is not pinned; run device_trust";
                return Err(FailureKind::Refused.into_failure(why));
            }
        };
        let bmc = bmc.clone();
        let mut link = KeyPinnedBmcConnection {
            bmc,
            address,
            key,
            timeout: limit,
            reader: BodyReader::DEFAULT,
            open: None,
            login: None,
            session: None,
        };
        link.handshake(peer).await?;
        Ok(RedfishClient { conversation, has_unreadable_task: false, link })
    }

    /// The pin (hash) of the BMC's TLS public key.
    pub fn key_pin(&self) -> String {
        self.link.key.clone()
    }

    /// Reads a resource without logging in first.
    pub async fn get_unauthenticated(&mut self, path: &str) -> Result<Response<Value>, Failure> {
        self.link.get_with_redirects(path).await
    }

    /// Formats the status of a response, with the BMC's own message if there is one.
    pub fn describe_response(&self, answer: &Response<Value>) -> String {
        let error = answer.body().get("error").unwrap_or(answer.body());
        let detail = &error["@Message.ExtendedInfo"][0];
        let message = sanitized_string(&detail["Message"])
            .or(sanitized_string(&error["message"]))
            .unwrap_or_default();
        let id =
            sanitized_string(&detail["MessageId"]).map(|id| format!("({id})")).unwrap_or_default();
        check::sanitize_line(&format!(
            "{} {} {id}",
            answer.status(),
            self.conversation.login.mask_secret(&message)
        ))
    }

    /// Reads a resource; null if there is none.
    pub async fn get(&mut self, path: &str) -> Result<Value, Failure> {
        if self.link.login.is_none() {
            self.log_in().await?;
        }
        let mut answer = self.link.get_with_redirects(path).await?;
        let challenges = answer.headers().get_all(WWW_AUTHENTICATE);
        let offers_basic = challenges
            .iter()
            .filter_map(|value| value.to_str().ok())
            .any(|text| text.to_ascii_lowercase().contains("basic"));
        let may_need_session = !offers_basic && !self.conversation.state.needs_session;
        if answer.status() == StatusCode::UNAUTHORIZED && may_need_session {
            self.open_session().await?;
            answer = self.link.get_with_redirects(path).await?;
        }
        match answer.status() {
            StatusCode::UNAUTHORIZED => Err(self.record_login_denied("")),
            StatusCode::FORBIDDEN => {
                let why = format!(
                    "the BMC's user may not read {path}: {}",
                    self.describe_response(&answer)
                );
                Err(FailureKind::Refused.into_failure(why))
            }
            StatusCode::NOT_FOUND => Ok(Value::Null),
            StatusCode::OK | StatusCode::ACCEPTED if answer.body().is_object() => {
                // The service root needs no login, so reading it does not prove that the credential
                // is valid.
                if path != ROOT {
                    let BmcOperationContext { state: memory, login, .. } = &mut self.conversation;
                    memory.logins.record_accepted(login, &self.link.key);
                }
                Ok(answer.into_body())
            }
            _ => {
                let why = format!(
                    "the BMC answers {}, no resource, at {path}",
                    self.describe_response(&answer)
                );
                Err(FailureKind::Failed.into_failure(why))
            }
        }
    }

    /// Like [`Self::get`], for a resource that may be large.
    pub async fn get_with(&mut self, path: &str, reader: BodyReader) -> Result<Value, Failure> {
        self.link.reader = reader;
        let resource = self.get(path).await;
        self.link.reader = BodyReader::DEFAULT;
        resource
    }

    /// Posts a Redfish action. Call `get` first, which logs in. The request is repeated only if the
    /// response says that the action was not executed and how to retry. `etag` is the ETag of the
    /// action's resource.
    pub async fn post(
        &mut self,
        path: &str,
        body: &Value,
        etag: Option<&str>,
    ) -> Result<Response<Value>, Failure> {
        self.write(Method::POST, path, body, etag).await
    }

    /// Like [`Self::post`], with any method.
    pub async fn write(
        &mut self,
        method: Method,
        path: &str,
        body: &Value,
        etag: Option<&str>,
    ) -> Result<Response<Value>, Failure> {
        let mut path = path.to_owned();
        let mut if_match = None;
        let mut repeats = 0;
        loop {
            let payload = RedfishRequestBody { if_match: if_match.clone(), ..body.into() };
            let answer = self.link.send(method.clone(), &path, payload).await?;
            match (answer.status().as_u16(), location_path(&answer)) {
                _ if repeats > REDIRECTS_MAX => return Ok(answer),
                (307 | 308, Some(next)) => path = next,
                (428, _) if if_match.is_none() => if_match = Some(etag.unwrap_or("*").to_owned()),
                (412, _) if if_match.is_none() && method == Method::PATCH => {
                    if_match = Some(etag.unwrap_or("*").to_owned());
                }
                // Retry with `If-Match: *`. Some BMCs reject even the ETag that they returned for
                // the resource.
                (412, _) if if_match.as_deref().is_some_and(|tag| tag != "*") => {
                    if_match = Some("*".to_owned());
                }
                _ => return Ok(answer),
            }
            repeats += 1;
        }
    }

    /// Raises the timeout of later requests to at least `limit`.
    pub fn extend_timeout(&mut self, limit: Duration) {
        self.link.timeout = self.link.timeout.max(limit);
    }

    /// Reconnects if the BMC has closed the connection. If this call fails, the caller knows that
    /// no request was sent.
    pub async fn reconnect_if_closed(&mut self) -> Result<(), Failure> {
        self.link.open = Some(self.link.take_or_open_http_connection().await?);
        Ok(())
    }

    /// Sends an arbitrary request without retrying.
    pub async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: RedfishRequestBody,
    ) -> Result<Response<Value>, Failure> {
        self.link.send(method, path, body).await
    }

    /// Reads a Redfish task. This method does not log in, so call `get` first.
    ///
    /// A 202 response without `TaskState` counts as a running task, because a task monitor may
    /// signal that by its HTTP status alone. Only 401 and 503 count as errors, because BMCs return
    /// all kinds of error statuses for an expired task.
    pub async fn get_task(&mut self, path: &str) -> Result<Value, Failure> {
        let answer = self.link.get_with_redirects(path).await?;
        self.has_unreadable_task |= answer.status().is_server_error();
        match answer.status() {
            StatusCode::UNAUTHORIZED => Err(self.record_login_denied("")),
            StatusCode::SERVICE_UNAVAILABLE => {
                let why = format!("the BMC is busy: {}", self.describe_response(&answer));
                Err(FailureKind::Failed.into_failure(why))
            }
            StatusCode::ACCEPTED if answer.body()["TaskState"].is_null() => {
                Ok(json!({"TaskState": "Running"}))
            }
            _ => Ok(answer.into_body()),
        }
    }

    /// Deletes the session, if there is one.
    pub async fn close(mut self) {
        self.link.log_out().await;
    }

    /// Records that the BMC has denied the login, and returns the failure.
    pub fn record_login_denied(&mut self, detail: &str) -> Failure {
        self.conversation.state.logins.record_denied(
            self.conversation.login,
            &self.link.key,
            detail,
        )
    }

    /// Sets up authentication. HTTP Basic is preferred, because it leaves no session on the BMC.
    async fn log_in(&mut self) -> Result<(), Failure> {
        let login = self.conversation.login;
        self.conversation.check_login_allowed(&self.link.key)?;
        if self.conversation.state.needs_session {
            return self.open_session().await;
        }
        let pair = STANDARD.encode(format!("{}:{}", login.user, login.secret));
        self.link.login = Some(("authorization", format!("Basic {pair}")));
        Ok(())
    }

    async fn open_session(&mut self) -> Result<(), Failure> {
        let login = self.conversation.login;
        self.link.login = None;
        let root = self.get_unauthenticated(ROOT).await?.into_body();
        let sessions = root["Links"]["Sessions"]["@odata.id"].as_str().unwrap_or(SESSIONS);
        let body = json!({"UserName": login.user, "Password": login.secret});
        let answer = self.post(sessions, &body, None).await?;
        let is_full = answer.body().to_string().contains("LimitExceeded");
        let Some(token) = header_value(&answer, TOKEN_HEADER) else {
            if is_full || matches!(answer.status().as_u16(), 429 | 500..) {
                let why =
                    format!("the BMC has no session free: {}", self.describe_response(&answer));
                return Err(FailureKind::Failed.into_failure(why));
            }
            // Count a failure to create a session as a denied login, even if its status is not 401.
            // The BMC has already rejected the same password with HTTP Basic authentication, so the
            // password may be wrong.
            return Err(match answer.status() {
                StatusCode::UNAUTHORIZED => self.record_login_denied(""),
                _ => self.record_login_denied(&format!(
                    "{sessions} answers {}",
                    self.describe_response(&answer)
                )),
            });
        };
        let session_url =
            header_value(&answer, LOCATION.as_str()).or(answer.body()["@odata.id"].as_str());
        self.link.session = session_url.map(str::to_owned);
        self.link.login = Some((TOKEN_HEADER, token.to_owned()));
        self.conversation.state.needs_session = true;
        Ok(())
    }
}
