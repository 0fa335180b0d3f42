//! `console_code`: a login or a download that fits into a link.

use super::arguments::Arguments;
use super::{Method, Right};
use crate::engine::Engine;
use crate::engine::codes::Grant;
use crate::upkeep::certificates::serving;
use serde_json::{Value, json};
use tiebeam_proto::{ErrorCode, RpcError};
use tiebeamd_front::seam::{Call, MethodClass, Via};

pub(super) const CONSOLE_CODE: Method = Method {
    name: "console_code",
    class: MethodClass::Here,
    right: Right::LoggedIn,
    arguments: &["id", "command"],
    signatures: &[&["struct"], &["struct", "string", "string"]],
    help: "console_code([id, command]): {code, url, fingerprint}; the code is good once on this \
           member, for a login to the console or for the download of that command's output",
    run: |engine, call, arguments| Box::pin(async move { console_code(&engine, call, &arguments) }),
};

fn console_code(engine: &Engine, call: Call, a: &Arguments) -> Result<Value, RpcError> {
    let settings = engine.settings.load();
    let output = if a.value(0).is_null() {
        None
    } else {
        Some((a.text(0)?.to_owned(), a.text(1)?.to_owned()))
    };
    let is_local_root =
        call.caller.as_ref().is_some_and(|one| matches!(one.via, Via::Unix { uid: 0, .. }));
    if !settings.console.enabled || is_local_root && !settings.unix_socket.remote_root {
        let why = "console.enabled is false on this node, or for root unix_socket.remote_root";
        return Err(RpcError::new(ErrorCode::Forbidden, why));
    }
    let way = if output.is_some() { "save/" } else { "#code=" };
    let too_many = || RpcError::new(ErrorCode::TooBusy, "you have too many unused codes");
    let code = engine.codes.issue(Grant { call, output }).ok_or_else(too_many)?;
    let certificate = &serving::facts(engine)["clients"];
    let url = format!("https://{}/console/{way}{code}", settings.advertised());
    Ok(json!({"code": code, "url": url, "fingerprint": certificate["fingerprint"]}))
}
