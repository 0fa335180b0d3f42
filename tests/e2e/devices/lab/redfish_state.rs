//! The mock Redfish BMC's resources, request handling and request log.

use super::{PASSWORD, USER};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::request::Parts;
use http::{Method, Response};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// The path of the one system.
pub const SYSTEM: &str = "/redfish/v1/Systems/1";
/// The path of the task that writes firmware.
pub const UPDATE: &str = "/redfish/v1/TaskService/Tasks/7";
const ROOT: &str = "/redfish/v1";
const SESSIONS: &str = "/redfish/v1/SessionService/Sessions";
/// Not the usual path, so that only a client that reads the action's target finds it.
const RESET: &str = "/redfish/v1/Systems/1/Oem/Switch";

/// A fault injected into the responses to authenticated requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RedfishFault {
    /// Each response is valid but preceded by 100 MB of spaces.
    Flood,
    /// Each answer redirects to a new path.
    EndlessRedirects,
    /// Each answer redirects to the same path below this URL.
    Moved(String),
    /// Each answer is an error that quotes the password.
    LeakPassword,
    /// The answer to a reset is an error that quotes the password.
    LeakPasswordOnReset,
    /// The answer about the update's task is a server error.
    FailUpdateTask,
}

/// The state of one BMC.
#[derive(Default)]
pub struct RedfishState {
    /// The body for each path.
    pub tree: Value,
    /// Delay before each response.
    pub delay: Duration,
    /// The injected fault, if any.
    pub fault: Option<RedfishFault>,
    /// Requires a Redfish session. HTTP Basic is neither offered nor accepted.
    pub wants_session: bool,
    /// Number of upcoming resets to acknowledge without changing the power state.
    pub ignores_resets: usize,
    /// HTTP error status to return for each reset, although the reset takes effect.
    pub reset_error: Option<u16>,
    /// While this is set, a reset gets no answer.
    pub holds_resets: bool,
    /// While this is set, a request for [`UPDATE`] gets no response.
    pub holds_update: bool,
    /// Method and path of every request.
    pub requests: Vec<(Method, String)>,
    /// Every password received, right or wrong.
    pub passwords: Vec<String>,
    /// The type of every reset.
    pub resets: Vec<String>,
    /// The paths of the open sessions, which are their tokens, too.
    pub sessions: BTreeSet<String>,
    /// Bytes of padding sent so far.
    pub flooded_bytes: usize,
}

fn reply(status: u16, headers: &[(&str, &str)], body: &Value) -> Response<String> {
    let mut reply = Response::builder().status(status).header("content-type", "application/json");
    for (name, value) in headers {
        reply = reply.header(*name, *value);
    }
    reply.body(if body.is_null() { String::new() } else { body.to_string() }).expect("a reply")
}

fn error(status: u16, message: &str) -> Response<String> {
    reply(status, &[], &json!({"error": {"code": "Base.1.0.GeneralError", "message": message}}))
}

impl RedfishState {
    /// Returns the state of a healthy, powered-on machine.
    pub fn new(machine: u32) -> RedfishState {
        let link = |path: &str| json!({"@odata.id": path});
        let tree = json!({
            ROOT: {"@odata.id": ROOT, "RedfishVersion": "1.6.0",
                   "Systems": link("/redfish/v1/Systems"), "Links": {"Sessions": link(SESSIONS)}},
            "/redfish/v1/Systems": {"Members": [link(SYSTEM)]},
            SYSTEM: {"@odata.id": SYSTEM, "Id": "1", "Manufacturer": "Acme", "Model": "R1",
                     "SerialNumber": format!("S{machine:04}"),
                     "UUID": format!("ac3e0000-1234-4abc-8def-{machine:012}"),
                     "PowerState": "On", "Status": {"Health": "OK", "HealthRollup": "OK"}},
        });
        let mut firmware = RedfishState { tree, ..RedfishState::default() };
        firmware.set_reset_types(&["On", "ForceOff", "GracefulShutdown"]);
        firmware
    }

    /// Sets the reset types that the system lists.
    pub fn set_reset_types(&mut self, types: &[&str]) {
        let action = json!({"target": RESET, "ResetType@Redfish.AllowableValues": types});
        self.tree[SYSTEM]["Actions"] = json!({"#ComputerSystem.Reset": action});
    }

    /// Adds a firmware update task in a state such as `Running`.
    pub fn set_update_state(&mut self, state: &str) {
        let service = "/redfish/v1/TaskService";
        let tasks = "/redfish/v1/TaskService/Tasks";
        self.tree[ROOT]["Tasks"] = json!({"@odata.id": service});
        self.tree[service] = json!({"Tasks": {"@odata.id": tasks}});
        self.tree[tasks] = json!({"Members": [{"@odata.id": UPDATE}]});
        self.tree[UPDATE] = json!({"Name": "BIOS update", "TaskState": state});
    }

    /// Logs a request and returns its response.
    pub fn respond(&mut self, head: &Parts, body: &Value) -> Response<String> {
        let path = head.uri.path().trim_end_matches('/');
        self.requests.push((head.method.clone(), path.to_owned()));
        let is_in = self.authenticate(head);
        match (head.method.as_str(), path, &self.fault) {
            ("GET", ROOT, _) => reply(200, &[], &self.tree[ROOT]),
            ("POST", SESSIONS, _) => self.open_session(body),
            _ if !is_in && self.wants_session => error(401, "open a session"),
            _ if !is_in => reply(401, &[("www-authenticate", "Basic realm=\"bmc\"")], &json!({})),
            ("DELETE", ..) if self.sessions.remove(path) => reply(204, &[], &Value::Null),
            (.., Some(RedfishFault::EndlessRedirects)) => {
                let next = format!("{ROOT}/Maze/{}", self.requests.len());
                reply(307, &[("location", &next)], &Value::Null)
            }
            (.., Some(RedfishFault::Moved(url))) => {
                reply(307, &[("location", &format!("{url}{path}"))], &Value::Null)
            }
            (.., Some(RedfishFault::LeakPassword)) => {
                error(500, &format!("cannot hash {PASSWORD}"))
            }
            ("GET", UPDATE, Some(RedfishFault::FailUpdateTask)) => error(500, "internal error"),
            ("POST", RESET, Some(RedfishFault::LeakPasswordOnReset)) => {
                error(403, &format!("{USER} with {PASSWORD} has no licence"))
            }
            ("POST", RESET, _) => self.reset(body["ResetType"].as_str().unwrap_or_default()),
            ("GET", ..) if self.tree[path].is_object() => reply(200, &[], &self.tree[path]),
            _ => error(404, "no such resource"),
        }
    }

    /// Whether the response to this request must be held back.
    pub fn should_stall(&self, head: &Parts) -> bool {
        match head.method {
            Method::POST => self.holds_resets,
            _ => self.holds_update && head.uri.path() == UPDATE,
        }
    }

    fn authenticate(&mut self, head: &Parts) -> bool {
        let header = |name: &str| head.headers.get(name)?.to_str().ok();
        let Some(basic) = header("authorization").and_then(|text| text.strip_prefix("Basic "))
        else {
            return header("x-auth-token").is_some_and(|token| self.sessions.contains(token));
        };
        let login = String::from_utf8(STANDARD.decode(basic).expect("Base64")).expect("UTF-8");
        let (user, password) = login.split_once(':').expect("a user and a password");
        self.check_password(user, password) && !self.wants_session
    }

    fn check_password(&mut self, user: &str, password: &str) -> bool {
        self.passwords.push(password.to_owned());
        (user, password) == (USER, PASSWORD)
    }

    fn open_session(&mut self, body: &Value) -> Response<String> {
        let text = |key: &str| body[key].as_str().unwrap_or_default();
        if !self.check_password(text("UserName"), text("Password")) {
            return error(401, "wrong password");
        }
        let path = format!("{SESSIONS}/{}", self.requests.len());
        self.sessions.insert(path.clone());
        reply(201, &[("location", &path), ("x-auth-token", &path)], &json!({"@odata.id": path}))
    }

    fn reset(&mut self, reset_type: &str) -> Response<String> {
        self.resets.push(reset_type.to_owned());
        if self.ignores_resets > 0 {
            self.ignores_resets -= 1;
        } else if reset_type != "ForceRestart" {
            let power = if reset_type.ends_with("On") { "On" } else { "Off" };
            self.tree[SYSTEM]["PowerState"] = json!(power);
        }
        match self.reset_error {
            Some(status) => error(status, "the system is in that state already"),
            None => reply(204, &[], &Value::Null),
        }
    }
}
