//! Makes a call in any of the seven supported protocol forms and normalizes the response.

use serde_json::{Value, json};
use std::io;
use std::time::{Duration, Instant};
use tiebeam_proto::xml;
use tiebeam_tests::{Login, Reply, Wire};

/// The protocol and framing of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ProtocolForm {
    /// JSON-RPC, alone.
    Single,
    /// JSON-RPC, in a batch with another call.
    Batch,
    /// XML-RPC.
    Xml,
    /// Inside `system.multicall`.
    Multicall,
    /// `/rest`, the bare form.
    RestBare,
    /// `/rest`, the form with an envelope.
    RestEnveloped,
    /// A frame on `/ws`.
    WebSocket,
}

/// All forms, in the order in which the table prints them.
pub(crate) const FORMS: [ProtocolForm; 7] = [
    ProtocolForm::Single,
    ProtocolForm::Batch,
    ProtocolForm::Xml,
    ProtocolForm::Multicall,
    ProtocolForm::RestBare,
    ProtocolForm::RestEnveloped,
    ProtocolForm::WebSocket,
];

/// The response to a call, independent of the protocol form.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Outcome {
    /// A result.
    Result(Value),
    /// An error or fault with this code and text.
    Error(i64, String),
    /// The request was rejected with this HTTP status.
    Http(u16),
}

impl Outcome {
    /// Returns 0 for a result, otherwise the error code or the HTTP status.
    pub(crate) fn code(&self) -> i64 {
        match self {
            Outcome::Result(_) => 0,
            Outcome::Error(code, _) => *code,
            Outcome::Http(status) => i64::from(*status),
        }
    }
}

/// A caller's HTTP connection and WebSocket, each opened on first use.
pub(crate) struct RpcTestSession<'a> {
    connect: Box<dyn Fn() -> io::Result<Wire> + 'a>,
    login: Login,
    plain: Option<Wire>,
    socket: Option<Wire>,
}

impl<'a> RpcTestSession<'a> {
    pub(crate) fn new(
        login: &Login,
        connect: impl Fn() -> io::Result<Wire> + 'a,
    ) -> RpcTestSession<'a> {
        RpcTestSession {
            connect: Box::new(connect),
            login: login.clone(),
            plain: None,
            socket: None,
        }
    }

    fn http_connection(&mut self) -> &mut Wire {
        if self.plain.is_none() {
            self.plain = Some((self.connect)().expect("a connection"));
        }
        self.plain.as_mut().expect("it was just made")
    }

    fn post(&mut self, path: &str, body: &[u8]) -> Reply {
        let login = self.login.clone();
        self.http_connection().request("POST", path, &login, &[], body).expect("an answer")
    }

    /// Makes a call. Retries on 503, which only means that the password verification queue is full.
    pub(crate) fn call(&mut self, form: ProtocolForm, method: &str, params: &Value) -> Outcome {
        let until = Instant::now() + Duration::from_secs(60);
        loop {
            let outcome = self.call_once(form, method, params);
            if outcome != Outcome::Http(503) || Instant::now() > until {
                return outcome;
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    fn call_once(&mut self, form: ProtocolForm, method: &str, params: &Value) -> Outcome {
        let call = json!({"jsonrpc": "2.0", "id": 7, "method": method, "params": params});
        match form {
            ProtocolForm::Single => parse_json_reply(&self.post("/", call.to_string().as_bytes())),
            ProtocolForm::Batch => {
                let other = json!({"jsonrpc": "2.0", "id": 8, "method": "system.listMethods"});
                parse_batch_reply(&self.post("/rpc2", json!([other, call]).to_string().as_bytes()))
            }
            ProtocolForm::Xml => {
                let body = xml::write_call(method, &list(params));
                parse_xml_reply(&self.post("/RPC2", &body), Outcome::Result)
            }
            ProtocolForm::Multicall => {
                let inner = json!([{"methodName": method, "params": params}]);
                let body = xml::write_call("system.multicall", &[inner]);
                parse_xml_reply(&self.post("/rpc", &body), parse_multicall)
            }
            ProtocolForm::RestBare => {
                let body = bare_rest_body(method, params);
                parse_bare_reply(&self.post("/rest", body.to_string().as_bytes()))
            }
            ProtocolForm::RestEnveloped => {
                parse_json_reply(&self.post("/rest", call.to_string().as_bytes()))
            }
            ProtocolForm::WebSocket => self.call_websocket(&call),
        }
    }

    fn call_websocket(&mut self, call: &Value) -> Outcome {
        if self.socket.is_none() {
            let mut wire = (self.connect)().expect("a connection");
            let reply = wire.upgrade(&self.login).expect("an answer");
            if reply.status != 101 {
                return Outcome::Http(reply.status);
            }
            self.socket = Some(wire);
        }
        let wire = self.socket.as_mut().expect("it was just made");
        wire.send_frame(&call.to_string()).expect("an open WebSocket");
        loop {
            let text = wire.read_text_frame().expect("an answer on the WebSocket");
            let answer: Value = serde_json::from_str(&text).expect("JSON on the WebSocket");
            if answer["id"] == call["id"] {
                return parse_response(&answer);
            }
        }
    }
}

fn list(params: &Value) -> Vec<Value> {
    params.as_array().cloned().unwrap_or_default()
}

/// Builds a bare `/rest` body as ConfD's clients do, with `job` next to `method`.
fn bare_rest_body(method: &str, params: &Value) -> Value {
    let params = list(params);
    match (method, params.as_slice()) {
        ("job_start" | "job_exec", [job, rest @ ..]) => {
            json!({"method": method, "job": job, "params": rest.first()})
        }
        _ => json!({"method": method, "params": params}),
    }
}

fn parse_response(answer: &Value) -> Outcome {
    match answer.get("error") {
        Some(error) => parse_error(error),
        None => Outcome::Result(answer["result"].clone()),
    }
}

fn parse_error(error: &Value) -> Outcome {
    let text = error["message"].as_str().expect("an error has a message");
    Outcome::Error(error["code"].as_i64().expect("an error has a code"), text.to_owned())
}

fn parse_json_reply(reply: &Reply) -> Outcome {
    match reply.status {
        200 => parse_response(&reply.json()),
        status => Outcome::Http(status),
    }
}

fn parse_batch_reply(reply: &Reply) -> Outcome {
    match reply.status {
        200 => {
            let answers = reply.json();
            assert_eq!(answers[0]["id"], 8, "the order of the calls");
            parse_response(&answers[1])
        }
        status => Outcome::Http(status),
    }
}

fn parse_bare_reply(reply: &Reply) -> Outcome {
    match reply.status {
        200 => match reply.json().get("error") {
            Some(error) => parse_error(error),
            None => Outcome::Result(reply.json()),
        },
        status => Outcome::Http(status),
    }
}

fn parse_xml_reply(reply: &Reply, of_value: impl Fn(Value) -> Outcome) -> Outcome {
    if reply.status != 200 {
        return Outcome::Http(reply.status);
    }
    match xml::parse_response(&reply.body) {
        Ok(value) => of_value(value),
        Err(xml::ResponseError::Fault(fault)) => Outcome::Error(fault.code, fault.message),
        Err(error) => panic!("no XML-RPC: {error}: {}", reply.text()),
    }
}

fn parse_multicall(value: Value) -> Outcome {
    match &value[0] {
        Value::Array(one) => Outcome::Result(one[0].clone()),
        fault => {
            let text = fault["faultString"].as_str().expect("a fault has a text");
            Outcome::Error(fault["faultCode"].as_i64().expect("a fault's code"), text.to_owned())
        }
    }
}
