//! The master's part of Consul's sessions and lock keys. Followers forward these calls as methods,
//! which no client can name.

use super::arguments::RpcArguments;
use super::leases::{confirmed_state, renew, run_step};
use super::{RpcLoginRequirement, RpcMethodDeclaration, caller_name, tree};
use crate::engine::Engine;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::leases::{Session, Shown, Step};
use tiebeam_proto::keys::Operation;
use tiebeam_proto::locks::Refusal;
use tiebeam_proto::{ErrorCode, RpcError};
use tiebeamd_front::consul::{Key, LeaseAnswer, LeaseCall, SessionInfo};
use tiebeamd_front::service_trait::{RpcCallContext, RpcMethodPlacement};
use zeroize::Zeroizing;

/// A follower repeats this method after a lost answer, and never the other one.
pub const REPEATABLE: &str = "consul_repeatable";
const ONCE: &str = "consul_once";

const fn method(name: &'static str) -> RpcMethodDeclaration {
    RpcMethodDeclaration {
        name,
        class: RpcMethodPlacement::Master,
        right: RpcLoginRequirement::LoggedIn,
        arguments: &["call"],
        signatures: &[],
        help: "",
        run: |engine, call, arguments| tree(serve(engine, call, arguments)),
    }
}

pub(super) static METHODS: [RpcMethodDeclaration; 2] = [method(REPEATABLE), method(ONCE)];

pub fn method_for(request: &LeaseCall) -> &'static str {
    match request {
        LeaseCall::Create { .. } => ONCE,
        LeaseCall::Transact(steps) if steps.iter().any(|it| it.verb.writes()) => ONCE,
        _ => REPEATABLE,
    }
}

fn internal(what: &str) -> RpcError {
    RpcError::new(ErrorCode::Internal, what)
}

fn seal(engine: &Engine, mut step: Operation) -> Result<Operation, RpcError> {
    let given = Zeroizing::new(std::mem::take(&mut step.value));
    let plain = Zeroizing::new(STANDARD.decode(&*given).map_err(|_| internal("no base64"))?);
    if step.verb.sets() && !plain.is_empty() {
        step.value = engine.keys.cluster.seal(&plain).map_err(|_| internal("cannot encrypt"))?;
    }
    Ok(step)
}

pub(super) fn open(
    engine: &Engine,
    Shown { name, key, has_value }: &Shown,
) -> Result<Key, RpcError> {
    let plain = (*has_value && key.bytes > 0).then(|| engine.keys.cluster.open(&key.value));
    let plain = plain.transpose().map_err(|_| {
        RpcError::new(ErrorCode::TooBusy, "this node has yet to fetch the cluster key")
    })?;
    let plain = plain.as_ref().map_or(&[][..], |it| it.expose().as_slice());
    Ok(Key {
        flags: key.flags,
        lock_index: key.lock_index,
        create_index: key.create_index,
        session: key.holders.first().map(|it| it.session.to_string()),
        ..Key::new(name.to_string(), plain, key.modify_index)
    })
}

fn info(id: &str, session: &Session) -> SessionInfo {
    SessionInfo { id: id.to_owned(), index: session.index, terms: session.terms.clone() }
}

async fn answer(
    engine: &Engine,
    call: &RpcCallContext,
    request: LeaseCall,
) -> Result<Result<LeaseAnswer, Refusal>, RpcError> {
    let step = match request {
        LeaseCall::Renew { id } => {
            let renewed = renew(engine, call, &id, false).await?;
            let sessions = renewed.map(|session| vec![info(&id, &session)]);
            return Ok(sessions.map(|sessions| LeaseAnswer { sessions, ..LeaseAnswer::default() }));
        }
        LeaseCall::Sessions { id } => {
            let state = confirmed_state(engine).await?;
            let access = state.lease_access(caller_name(call), engine.now_for_expiry());
            let all = state.leases.sessions.iter();
            let named = all.filter(|(own, _)| id.as_deref().is_none_or(|id| id == &***own));
            let sessions = named.filter(|(_, it)| access.may_see(it)).map(|(id, it)| info(id, it));
            let (index, sessions) = (state.leases.index(), sessions.collect());
            return Ok(Ok(LeaseAnswer { index, sessions, keys: Vec::new() }));
        }
        LeaseCall::Create { id, terms } => Step::Create { id, terms },
        LeaseCall::Destroy { id } => Step::Destroy { id },
        LeaseCall::Transact(steps) => {
            Step::Transact(steps.into_iter().map(|it| seal(engine, it)).collect::<Result<_, _>>()?)
        }
    };
    let shown = match run_step(engine, call, step).await? {
        Ok(shown) => shown,
        Err(refusal) => return Ok(Err(refusal)),
    };
    let keys = shown.iter().map(|it| open(engine, it)).collect::<Result<_, _>>()?;
    Ok(Ok(LeaseAnswer { keys, ..LeaseAnswer::default() }))
}

async fn serve(
    engine: Arc<Engine>,
    call: RpcCallContext,
    arguments: RpcArguments,
) -> Result<Value, RpcError> {
    let request = LeaseCall::deserialize(arguments.value_at(0));
    let request = request.map_err(|_| internal("the forwarded call is unreadable"))?;
    Ok(json!(answer(&engine, &call, request).await?))
}
