//! The methods of the web console. `console_code` issues a one-time code for a login or download
//! link. `console_value` parses the input of a form field.

use super::arguments::RpcArguments;
use super::{RpcLoginRequirement, RpcMethodDeclaration, tree};
use crate::background::certificates::served_certificate;
use crate::engine::Engine;
use crate::engine::one_time_browser_codes::OneTimeCodeGrant;
use serde::Deserialize;
use serde_json::{Value, json};
use tiebeam_core::public_url::WebConsolePublicUrl;
use tiebeam_proto::yaml::{self, YamlError};
use tiebeam_proto::{ErrorCode, RpcError};
use tiebeamd_front::service_trait::{AuthMethod, RpcCallContext, RpcMethodPlacement};

pub(super) const CONSOLE_CODE: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "console_code",
    class: RpcMethodPlacement::Here,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["id", "command"],
    signatures: &[&["struct"], &["struct", "string", "string"]],
    help: "console_code([id, command]): {code, url, fingerprint}; the code is valid once on this \
        node, for a login to the console or for the download of that command's output",
    run: |engine, call, arguments| {
        tree(async move { issue_console_code(&engine, call, &arguments) })
    },
};

pub(super) const CONSOLE_VALUE: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "console_value",
    class: RpcMethodPlacement::Here,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["text", "strings"],
    signatures: &[&["struct", "string"], &["struct", "string", "array"]],
    help: "console_value(text[, strings]): {value, warnings}; reads a value as the command line \
        does. Words at and below the JSON pointers in `strings` stay strings",
    run: |_, _, arguments| tree(async move { parse_form_value(&arguments) }),
};

/// The maximum number of JSON pointers in the `strings` argument of `console_value`. Each pointer
/// names a value that must be parsed as a string. No job parameter needs more.
const POINTERS_MAX: usize = 64;

fn parse_form_value(a: &RpcArguments) -> Result<Value, RpcError> {
    let invalid = |field, why: String| RpcError::new(ErrorCode::InvalidArguments, why).field(field);
    let text = a.required_string(0)?;
    let strings =
        Option::<Vec<String>>::deserialize(a.value_at(1)).ok().map(Option::unwrap_or_default);
    let strings = strings.filter(|pointers| pointers.len() <= POINTERS_MAX).ok_or_else(|| {
        invalid("strings", format!("`strings` is a list of {POINTERS_MAX} JSON pointers at most"))
    })?;
    let unreadable = |error: YamlError| invalid("text", error.to_string());
    let mut node = yaml::read_value(text).map_err(unreadable)?;
    node.stringify_scalars_at(&strings);
    let value = node.to_value().map_err(unreadable)?;
    node.check_typed(text).map_err(|why| invalid("text", why))?;
    let mut warnings = Vec::new();
    let first_line = text.lines().next().unwrap_or_default();
    if value == text && first_line.split_once(": ").is_some_and(|(key, _)| !key.contains(' ')) {
        warnings.push("this is kept as a string; write a map in braces: {key: value}".to_owned());
    }
    Ok(json!({"value": value, "warnings": warnings}))
}

fn issue_console_code(
    engine: &Engine,
    call: RpcCallContext,
    a: &RpcArguments,
) -> Result<Value, RpcError> {
    let settings = engine.settings.load();
    let output = if a.value_at(0).is_null() {
        None
    } else {
        Some((a.required_string(0)?.to_owned(), a.required_string(1)?.to_owned()))
    };
    let is_local_root =
        call.caller.as_ref().is_some_and(|one| matches!(one.via, AuthMethod::Unix { uid: 0, .. }));
    if !settings.console.enabled || is_local_root && !settings.unix_socket.remote_root {
        let why = "console.enabled is false on this node, or for root unix_socket.remote_root";
        return Err(RpcError::new(ErrorCode::Forbidden, why));
    }
    if call.has_api_token() {
        return Err(RpcError::new(ErrorCode::Forbidden, "an API token cannot open the console"));
    }
    // The returned link contains a one-time code that only this node can redeem, so the link must
    // lead to this node. The cluster's public URL is known to lead here only if this call arrived
    // through it. In all other cases, use this node's advertised address.
    let host = call.facts.headers.get("host").map(|host| format!("https://{host}"));
    let called = host.as_deref().and_then(WebConsolePublicUrl::parse);
    let base = match WebConsolePublicUrl::from_config(&engine.applied.state().config) {
        Some(public) if called.is_some_and(|called| called.origin == public.origin) => public.base,
        _ => format!("https://{}", settings.advertised_address()),
    };
    let url_prefix = if output.is_some() { "save/" } else { "#code=" };
    let too_many = || RpcError::new(ErrorCode::TooBusy, "you have too many unused codes");
    let code = engine.codes.issue(OneTimeCodeGrant { call, output }).ok_or_else(too_many)?;
    let certificate = served_certificate::Certificates::read(engine).clients;
    let url = format!("{base}/console/{url_prefix}{code}");
    Ok(json!({"code": code, "url": url, "fingerprint": certificate.map(|it| it.fingerprint)}))
}
