//! A session with vCenter's SOAP service, only with the pinned key.

use crate::bmc::{self, tls};
use crate::credential;
use bytes::Bytes;
use http::Request;
use http::header::{CONTENT_TYPE, COOKIE, HOST, SET_COOKIE};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use quick_xml::escape::{escape, unescape};
use quick_xml::events::Event;
use std::time::Duration;
use tiebeam_devices::cell::{CheckFailure, CheckFailureKind};
use tiebeam_devices::entry::ProbeTarget;
use tiebeam_devices::probe_protocol::DeviceCredentials;

/// Time for one answer.
pub const ANSWER: Duration = Duration::from_secs(30);
/// The answer about 2,500 hosts, vCenter's own limit, has a tenth of this.
const BODY_BYTES_MAX: usize = 64 << 20;

/// A piece of an answer.
#[derive(Clone, Copy, Default)]
pub struct Xml<'a>(pub &'a str);

impl<'a> Xml<'a> {
    /// The content of each outermost element of this name.
    pub fn all(self, name: &str) -> Vec<Xml<'a>> {
        let (mut reader, mut found) = (quick_xml::Reader::from_str(self.0), Vec::new());
        loop {
            match reader.read_event() {
                Ok(Event::Start(start)) if start.local_name().as_ref() == name => {
                    let span = reader.read_to_end(start.name()).unwrap_or_default();
                    found.extend(self.0.get(span.start as usize..span.end as usize).map(Xml));
                }
                Ok(Event::Eof) | Err(_) => return found,
                Ok(_) => {}
            }
        }
    }

    /// The first of those; empty if there is none.
    pub fn first(self, name: &str) -> Xml<'a> {
        self.all(name).first().copied().unwrap_or_default()
    }

    /// The value of an object's property.
    pub fn property(self, name: &str) -> Xml<'a> {
        let found = self.all("propSet").into_iter().find(|one| one.first("name").0 == name);
        found.unwrap_or_default().first("val")
    }

    /// The content as one line of text.
    pub fn text(self) -> String {
        tiebeam_devices::cell::line(&unescape(self.0).unwrap_or_default())
    }
}

/// A login.
pub struct Session {
    sender: SendRequest<Full<Bytes>>,
    host: String,
    cookie: Option<String>,
    /// Names vCenter's managers.
    content: String,
    /// The pin of vCenter's key.
    pub key: String,
}

fn broken(error: impl std::fmt::Display) -> CheckFailure {
    CheckFailureKind::Silent.because(format!("vCenter does not answer: {error}"))
}

/// An element that names an object.
pub fn reference(element: &str, (kind, id): (&str, &str)) -> String {
    format!(r#"<{element} type="{kind}">{}</{element}>"#, escape(id))
}

impl Session {
    /// Logs in. A key without a pin gets the password only if `trusts_first`.
    pub async fn open(
        target: &ProbeTarget,
        logins: &DeviceCredentials,
        trusts_first: bool,
    ) -> Result<Session, CheckFailure> {
        let way = target.bmc.clone().unwrap_or_default();
        let login = credential::login(logins, way.credential.as_ref())?;
        let peer = tls::connect(&way, bmc::locate(&way).await?, ANSWER).await;
        let peer = peer.map_err(|failure| broken(failure.why.replace("; use kind: ipmi", "")))?;
        if !target.pins.bmc.as_ref().map_or(trusts_first, |pin| *pin == peer.key) {
            let why = format!("vCenter's key is not the pinned one: {}; see vcenter_set", peer.key);
            return Err(CheckFailureKind::Changed.because(why));
        }
        let (sender, connection) =
            http1::handshake(TokioIo::new(peer.stream)).await.map_err(broken)?;
        tokio::spawn(connection);
        let (host, content) = (way.address.to_string(), String::new());
        let mut session = Session { sender, host, cookie: None, content, key: peer.key };
        let instance = ("ServiceInstance", "ServiceInstance");
        session.content = session.call("RetrieveServiceContent", instance, "").await?;
        let (user, password) = (escape(&login.user), escape(&login.secret));
        let pair = format!("<userName>{user}</userName><password>{password}</password>");
        let manager = session.named("sessionManager");
        match session.call("Login", ("SessionManager", &manager), &pair).await {
            Ok(_) => Ok(session),
            Err(failure) => Err(failure.fault.because(login.mask(&failure.why))),
        }
    }

    /// The id of one of vCenter's managers, or of its root folder.
    pub fn named(&self, name: &str) -> String {
        Xml(&self.content).first(name).text()
    }

    /// Calls a method of an object. vCenter's own no is [`CheckFailureKind::Refused`].
    pub async fn call(
        &mut self,
        method: &str,
        object: (&str, &str),
        arguments: &str,
    ) -> Result<String, CheckFailure> {
        let this = reference("_this", object);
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
            self.sender.ready().await.map_err(broken)?;
            let answer =
                self.sender.send_request(request.map_err(broken)?).await.map_err(broken)?;
            let (head, body) = answer.into_parts();
            Ok((head, Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(broken)?))
        };
        let (head, body) = tokio::time::timeout(ANSWER, exchange).await.map_err(broken)??;
        let cookie =
            head.headers.get(SET_COOKIE).and_then(|all| all.to_str().ok()?.split(';').next());
        self.cookie = cookie.map(str::to_owned).or(self.cookie.take());
        let text = String::from_utf8_lossy(&body.to_bytes()).into_owned();
        match Xml(&text).all("Fault").first() {
            None if head.status.is_success() => Ok(text),
            None => Err(broken(head.status)),
            Some(fault) => Err(CheckFailureKind::Refused.because(format!(
                "vCenter refuses {method}: {}",
                fault.first("faultstring").text()
            ))),
        }
    }

    /// Logs out. Otherwise vCenter ends the session after half an hour.
    pub async fn close(mut self) {
        let manager = self.named("sessionManager");
        let _ = self.call("Logout", ("SessionManager", &manager), "").await;
    }
}
