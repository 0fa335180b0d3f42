//! A client session for vCenter's SOAP API. The server's TLS key must match the pinned key.

use crate::bmc::{self, tls};
use crate::credential_lookup;
use bytes::Bytes;
use http::Request;
use http::header::{CONTENT_TYPE, COOKIE, HOST, SET_COOKIE};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use quick_xml::escape::{escape, unescape};
use quick_xml::events::Event;
use std::time::Duration;
use tiebeam_devices::check::{Failure, FailureKind};
use tiebeam_devices::config::Target;
use tiebeam_devices::probe_protocol::DeviceCredentials;

/// Timeout for one response.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response. A response for 2,500 hosts, the most that vCenter supports, is a
/// tenth of this size.
const BODY_BYTES_MAX: usize = 64 << 20;

/// A fragment of an XML response.
#[derive(Clone, Copy, Default)]
pub struct SoapXmlFragment<'a>(pub &'a str);

impl<'a> SoapXmlFragment<'a> {
    /// The content of each outermost element of this name.
    pub fn find_all(self, name: &str) -> Vec<SoapXmlFragment<'a>> {
        let mut reader = quick_xml::Reader::from_str(self.0);
        let mut found = Vec::new();
        loop {
            match reader.read_event() {
                Ok(Event::Start(start)) if start.local_name().as_ref() == name => {
                    let span = reader.read_to_end(start.name()).unwrap_or_default();
                    found.extend(
                        self.0.get(span.start as usize..span.end as usize).map(SoapXmlFragment),
                    );
                }
                Ok(Event::Eof) | Err(_) => return found,
                Ok(_) => {}
            }
        }
    }

    /// The content of the first element with this name, or an empty fragment if there is none.
    pub fn find_first(self, name: &str) -> SoapXmlFragment<'a> {
        self.find_all(name).first().copied().unwrap_or_default()
    }

    /// The value of an object's property.
    pub fn property_value(self, name: &str) -> SoapXmlFragment<'a> {
        let found =
            self.find_all("propSet").into_iter().find(|one| one.find_first("name").0 == name);
        found.unwrap_or_default().find_first("val")
    }

    /// The content as one line of text.
    pub fn sanitized_text(self) -> String {
        tiebeam_devices::check::sanitize_line(&unescape(self.0).unwrap_or_default())
    }
}

/// An authenticated session with vCenter.
pub struct VcenterSession {
    sender: SendRequest<Full<Bytes>>,
    host: String,
    cookie: Option<String>,
    /// The `ServiceContent` XML, which holds the ids of vCenter's managers.
    service_content: String,
    /// The fingerprint of the TLS key that vCenter presented, in the format of a pinned key.
    pub key: String,
}

fn connection_failure(error: impl std::fmt::Display) -> Failure {
    FailureKind::Silent.into_failure(format!("vCenter does not answer: {error}"))
}

/// Formats a managed object reference as an XML element.
pub fn object_reference_xml(element: &str, (kind, id): (&str, &str)) -> String {
    format!(r#"<{element} type="{kind}">{}</{element}>"#, escape(id))
}

impl VcenterSession {
    /// Logs in. If no key is pinned yet, sends the password only if `trust_on_first_use` is set.
    pub async fn log_in(
        target: &Target,
        logins: &DeviceCredentials,
        trust_on_first_use: bool,
    ) -> Result<VcenterSession, Failure> {
        let endpoint = target.bmc.clone().unwrap_or_default();
        let login = credential_lookup::find_credential(logins, endpoint.credential.as_ref())?;
        let peer =
            tls::connect(&endpoint, bmc::resolve_address(&endpoint).await?, RESPONSE_TIMEOUT).await;
        let peer = peer
            .map_err(|failure| connection_failure(failure.why.replace("; use kind: ipmi", "")))?;
        if !target.pins.bmc.as_ref().map_or(trust_on_first_use, |pin| *pin == peer.key) {
            let why = format!("vCenter's key is not the pinned one: {}; see vcenter_set", peer.key);
            return Err(FailureKind::Changed.into_failure(why));
        }
        let (sender, connection) =
            http1::handshake(TokioIo::new(peer.stream)).await.map_err(connection_failure)?;
        tokio::spawn(connection);
        let host = endpoint.address.to_string();
        let content = String::new();
        let mut session =
            VcenterSession { sender, host, cookie: None, service_content: content, key: peer.key };
        let instance = ("ServiceInstance", "ServiceInstance");
        session.service_content =
            session.call_method("RetrieveServiceContent", instance, "").await?;
        let user = escape(&login.user);
        let password = escape(&login.secret);
        let pair = format!("<userName>{user}</userName><password>{password}</password>");
        let manager = session.service_object_id("sessionManager");
        match session.call_method("Login", ("SessionManager", &manager), &pair).await {
            Ok(_) => Ok(session),
            Err(failure) => Err(failure.fault.into_failure(login.mask_secret(&failure.why))),
        }
    }

    /// The id of a managed object in vCenter's `ServiceContent`, such as `sessionManager` or
    /// `rootFolder`.
    pub fn service_object_id(&self, name: &str) -> String {
        SoapXmlFragment(&self.service_content).find_first(name).sanitized_text()
    }

    /// Calls a method of a managed object. A SOAP fault is returned as
    /// [`FailureKind::Refused`].
    pub async fn call_method(
        &mut self,
        method: &str,
        object: (&str, &str),
        arguments: &str,
    ) -> Result<String, Failure> {
        let this = object_reference_xml("_this", object);
        let body = format!(
            "<Envelope xmlns=\"http://schemas.xmlsoap.org/soap/envelope/\"><Body>\
             <{method} xmlns=\"urn:vim25\" xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\">\
             {this}{arguments}</{method}></Body></Envelope>"
        );
        let request =
            Request::post("/sdk").header(HOST, &self.host).header("SOAPAction", "urn:vim25/6.5");
        let request = self.cookie.iter().fold(request, |request, own| request.header(COOKIE, own));
        let request = request.header(CONTENT_TYPE, "text/xml; charset=utf-8").body(body.into());
        let exchange = async {
            self.sender.ready().await.map_err(connection_failure)?;
            let answer = self
                .sender
                .send_request(request.map_err(connection_failure)?)
                .await
                .map_err(connection_failure)?;
            let (head, body) = answer.into_parts();
            Ok((
                head,
                Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(connection_failure)?,
            ))
        };
        let (head, body) = tokio::time::timeout(RESPONSE_TIMEOUT, exchange)
            .await
            .map_err(connection_failure)??;
        let cookie =
            head.headers.get(SET_COOKIE).and_then(|all| all.to_str().ok()?.split(';').next());
        self.cookie = cookie.map(str::to_owned).or(self.cookie.take());
        let text = String::from_utf8_lossy(&body.to_bytes()).into_owned();
        match SoapXmlFragment(&text).find_all("Fault").first() {
            None if head.status.is_success() => Ok(text),
            None => Err(connection_failure(head.status)),
            Some(fault) => Err(FailureKind::Refused.into_failure(format!(
                "vCenter refuses {method}: {}",
                fault.find_first("faultstring").sanitized_text()
            ))),
        }
    }

    /// Logs out. Otherwise vCenter ends the session after half an hour.
    pub async fn log_out(mut self) {
        let manager = self.service_object_id("sessionManager");
        let _ = self.call_method("Logout", ("SessionManager", &manager), "").await;
    }
}
