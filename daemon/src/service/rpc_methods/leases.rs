//! The methods behind `tiebeam lock`, and the master's way to change and renew leases.

use super::arguments::RpcArguments;
use super::value_watch::{Consistency, confirm};
use super::{RpcLoginRequirement, RpcMethodDeclaration, caller_name, interruption, tree};
use crate::auth::AccessDetails;
use crate::engine::Engine;
use crate::engine::lease_table::{Offer, Offered};
use crate::pipeline::submit::format_request_source;
use crate::state::proposer::ProposeError;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::leases::{LeaseProposal, LeaseResult, RIGHT, Session, Shown, Step, is_prefix};
use tiebeam_core::{ApplyResult, Body, State, feature_level};
use tiebeam_proto::limits::{LOCK_TTL_S, SESSIONS_MAX, WAIT_SECONDS};
use tiebeam_proto::locks::{Cause, LockAnswer, LockRequest, Refusal, Terms, key_of};
use tiebeam_proto::{ErrorCode, RpcError};
use tiebeamd_front::service_trait::{RpcCallContext, RpcMethodPlacement};
use tokio::time::Instant;

pub(super) const ACQUIRE: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "lease_acquire",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["lock", "timeout_s"],
    signatures: &[&["struct", "struct"], &["struct", "struct", "double"]],
    help: "lease_acquire({name, id, ttl_s, holders, host, ticket}, timeout_s = 0): {fence, ticket, \
        why}. The fence is null if the lock was not free in time",
    run: |engine, call, arguments| tree(acquire(engine, call, arguments)),
};

pub(super) const RENEW: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "lease_renew",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["id"],
    signatures: &[&["boolean", "string"]],
    help: "lease_renew(id): whether the lock is yours for another TTL, from the start of this call",
    run: |engine, call, arguments| {
        tree(async move {
            Ok(renew(&engine, &call, arguments.required_string(0)?, true).await?.is_ok().into())
        })
    },
};

pub(super) const RELEASE: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "lease_release",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["id"],
    signatures: &[&["boolean", "string"]],
    help: "lease_release(id): frees the lock, if it is still held. Returns true",
    run: |engine, call, arguments| tree(release(engine, call, arguments)),
};

fn to_error(refusal: Refusal) -> RpcError {
    let code = match refusal.cause {
        Cause::Unmet | Cause::NoSession => ErrorCode::Conflict,
        Cause::Forbidden => ErrorCode::Forbidden,
        Cause::Full => ErrorCode::TooBusy,
        Cause::Invalid => ErrorCode::InvalidParameter,
    };
    RpcError::new(code, refusal.text)
}

/// # Errors
/// An older node would stop at an entry that it does not know.
pub fn check_level(state: &State) -> Result<(), RpcError> {
    if state.feature_level >= feature_level::LEASES {
        return Ok(());
    }
    let why = "locks, sessions and transactions need 0.3.0 on every node";
    Err(RpcError::new(ErrorCode::InvalidParameter, why).hint("finish the upgrade first"))
}

pub(super) async fn confirmed_state(engine: &Engine) -> Result<Arc<State>, RpcError> {
    Ok(confirm(engine, Consistency::Master, Instant::now()).await?.0)
}

/// Records a refusal for lack of a right.
pub(super) fn audited(engine: &Engine, call: &RpcCallContext, refusal: Refusal) -> Refusal {
    if refusal.cause == Cause::Forbidden {
        let source = format_request_source(call.source);
        engine.auth.audit_denial(caller_name(call), &source, RIGHT, AccessDetails::of_call(call));
    }
    refusal
}

fn proposal(call: &RpcCallContext, step: Step) -> LeaseProposal {
    let (user, address) = (caller_name(call).to_owned(), format_request_source(call.source));
    LeaseProposal { user, address, step }
}

/// The result of a step that would change nothing in this State.
fn without_entry(engine: &Engine, state: &State, proposal: &LeaseProposal) -> Option<LeaseResult> {
    let (draft, result) = state.draft_lease(proposal, engine.now_for_expiry());
    (draft.leases.counter == state.leases.counter).then_some(result)
}

/// A read or a refusal adds no entry, and needs only a read index.
pub(super) async fn run_step(
    engine: &Engine,
    call: &RpcCallContext,
    step: Step,
) -> Result<LeaseResult, RpcError> {
    let (proposal, state) = (proposal(call, step), engine.applied.state());
    check_level(&state)?;
    if without_entry(engine, &state, &proposal).is_some()
        && let Some(result) = without_entry(engine, &*confirmed_state(engine).await?, &proposal)
    {
        return Ok(result.map_err(|refusal| audited(engine, call, refusal)));
    }
    Ok(propose(engine, proposal).await?.map_err(|refusal| audited(engine, call, refusal)))
}

async fn propose(engine: &Engine, proposal: LeaseProposal) -> Result<LeaseResult, RpcError> {
    let is_repeatable = !matches!(proposal.step, Step::Create { .. } | Step::Transact(_));
    match engine.proposer.propose(Body::Lease(Box::new(proposal))).await {
        Ok(ApplyResult::Lease(result)) => Ok(result),
        Ok(_) => Err(unfit_answer()),
        Err(error) => Err(RpcError { hint: None, ..error.to_rpc_error(is_repeatable) }),
    }
}

fn unfit_answer() -> RpcError {
    RpcError::new(ErrorCode::Internal, "the log gave an answer that does not fit")
}

async fn release(
    engine: Arc<Engine>,
    call: RpcCallContext,
    arguments: RpcArguments,
) -> Result<Value, RpcError> {
    let id = arguments.required_string(0)?.to_owned();
    let session = engine.applied.state().leases.sessions.get(id.as_str()).cloned();
    let own = session.filter(|it| it.is_native && *it.user == *caller_name(&call));
    let next = own.and_then(|it| engine.leases.take_offer(it.keys.iter().next()?));
    let pass_on = async {
        let Some(Offer { proposal, result }) = next else { return };
        if let Ok(applied) = propose(&engine, proposal).await {
            drop(result.send(applied));
        }
    };
    let released = run_step(&engine, &call, Step::Release { id });
    futures_util::future::join(released, pass_on).await.0?.map_err(to_error)?;
    Ok(true.into())
}

/// Each kind of session is renewed only by its own kind of client.
pub(super) async fn renew(
    engine: &Engine,
    call: &RpcCallContext,
    id: &str,
    is_native: bool,
) -> Result<Result<Session, Refusal>, RpcError> {
    confirmed_state(engine).await?;
    let timers = &mut *engine.leases.timers.lock();
    let state = engine.ensure_master(engine.applied.state()).map_err(|it| it.to_rpc_error(true))?;
    let access = state.lease_access(caller_name(call), engine.now_for_expiry());
    Ok(match access.renewable(&state.leases, id) {
        Ok(session)
            if session.is_native == is_native && timers.renew(&state, id, engine.uptime_us()) =>
        {
            Ok(session.clone())
        }
        Ok(_) => Err(Cause::NoSession.because("it has ended")),
        Err(refusal) => Err(audited(engine, call, refusal)),
    })
}

fn parse(argument: &Value) -> Result<LockRequest, RpcError> {
    let lock = LockRequest::deserialize(argument).map_err(|why| RpcError::invalid("lock", why))?;
    let ((least, most), holders_max) = (LOCK_TTL_S, SESSIONS_MAX.0 as u32);
    let is_id = |it: u8| it.is_ascii_alphanumeric() || it == b'-';
    let (field, why) = if !is_prefix(&format!("{}/", lock.name)) {
        ("name", "give a name such as report or shop/report".to_owned())
    } else if !(16..=64).contains(&lock.id.len()) || !lock.id.bytes().all(is_id) {
        ("id", "give 16 to 64 random letters, digits and `-`".to_owned())
    } else if !(least..=most).contains(&lock.ttl_s) {
        ("ttl_s", format!("give {least} to {most} seconds"))
    } else if !(1..=holders_max).contains(&lock.holders) {
        ("holders", format!("give a number from 1 to {holders_max}"))
    } else if lock.host.len() > 255 || lock.host.contains(char::is_control) {
        ("host", "give one line of at most 255 bytes".to_owned())
    } else {
        return Ok(lock);
    };
    Err(RpcError::invalid(field, why))
}

/// One call of `lease_acquire`.
struct Waiter<'a> {
    engine: &'a Engine,
    call: &'a RpcCallContext,
    lock: &'a LockRequest,
    key: &'a str,
    ticket: u64,
}

impl Waiter<'_> {
    fn proposal(&self) -> LeaseProposal {
        let Waiter { call, lock, key, .. } = *self;
        let (id, slots) = (lock.id.clone(), lock.holders);
        let terms =
            Terms { host: lock.host.clone(), ttl_ms: 1000 * lock.ttl_s, ..Terms::default() };
        proposal(call, Step::Acquire { id, terms, key: key.to_owned(), slots })
    }

    fn fence_in(&self, shown: &[Shown]) -> Result<u64, RpcError> {
        let mut holders = shown.iter().flat_map(|it| &it.key.holders);
        holders.find(|it| *it.session == *self.lock.id).map(|it| it.fence).ok_or_else(unfit_answer)
    }

    /// Returns the fence, or what is in the way.
    async fn try_once(&self) -> Result<Result<u64, String>, RpcError> {
        let Waiter { engine, call, lock, key, ticket } = *self;
        let (state, proposal) = (engine.applied.state(), self.proposal());
        check_level(&state)?;
        let was_held = state.leases.sessions.contains_key(lock.id.as_str());
        let result = match without_entry(engine, &state, &proposal) {
            Some(Err(refusal)) if refusal.cause == Cause::Unmet => Err(refusal),
            Some(_) => run_step(engine, call, proposal.step).await?,
            None if engine.leases.ahead_of(key, ticket, &lock.id)
                >= state.leases.free_slots(key, lock.holders).unwrap_or(0) =>
            {
                return Ok(Err(format!("another caller is taking {}", lock.name)));
            }
            None => propose(engine, proposal).await?.map_err(|it| audited(engine, call, it)),
        };
        let shown = match result {
            Err(refusal) if refusal.cause == Cause::Unmet => return Ok(Err(refusal.text)),
            result => result.map_err(to_error)?,
        };
        // The caller counts its TTL from the start of this call, and not from the first grant.
        if was_held && let Err(refusal) = renew(engine, call, &lock.id, true).await? {
            return Err(to_error(refusal));
        }
        self.fence_in(&shown).map(Ok)
    }

    /// Only the first in the queue watches the key, so a release wakes one waiter.
    async fn wait(&self, until: Instant) -> Result<Result<u64, String>, RpcError> {
        let Waiter { engine, call, lock, key, ticket } = *self;
        // A caller without the right must not hold up the others while its refusal is confirmed.
        let (state, now) = (engine.applied.state(), engine.now_for_expiry());
        if state.lease_access(caller_name(call), now).check_lock(key).is_err() {
            return self.try_once().await;
        }
        drop(state);
        let place = engine.leases.enqueue(key, ticket, &lock.id);
        let mut changes = engine.applied.lock_keys.watch(key);
        let (mut slot, mut role) = (None, engine.role.clone());
        loop {
            let tried = self.try_once().await?;
            if tried.is_ok() || Instant::now() >= until {
                return Ok(tried);
            }
            if slot.is_none() {
                slot = Some(engine.path_watchers.slots.admit(caller_name(call))?);
            }
            let not_master = || Err(ProposeError::NotMaster.to_rpc_error(true));
            let is_first = engine.leases.ahead_of(key, ticket, &lock.id) == 0;
            let sleep = async {
                tokio::select! {
                    () = changes.changed(), if is_first => Ok(()),
                    () = place.moved_up() => Ok(()),
                    () = tokio::time::sleep_until(until) => Ok(()),
                    _ = role.wait_for(|role| !role.leads) => not_master(),
                    () = call.stop.cancelled() => not_master(),
                    ended = interruption(engine, call) => ended.and_then(|_| {
                        Err(RpcError::new(ErrorCode::LoginRequired, "the login has ended"))
                    }),
                }
            };
            match place.offer_during(self.proposal(), sleep).await {
                (_, Offered::Applied(Ok(shown))) => return self.fence_in(&shown).map(Ok),
                (_, Offered::Unknown) => {
                    let error = ProposeError::Unknown.to_rpc_error(true);
                    return Err(RpcError { hint: None, ..error });
                }
                (woken, _) => woken?,
            }
        }
    }
}

async fn acquire(
    engine: Arc<Engine>,
    call: RpcCallContext,
    arguments: RpcArguments,
) -> Result<Value, RpcError> {
    let lock = parse(arguments.value_at(0))?;
    let seconds = arguments.seconds_or_default(1, 0, WAIT_SECONDS.0)?;
    let until = Instant::now() + Duration::from_secs_f64(seconds);
    // By the wall clock, the order of the waiters outlasts a change of master.
    let ticket = lock.ticket.unwrap_or_else(|| engine.proposer.wall_now().0.unsigned_abs());
    let waiter =
        Waiter { engine: &engine, call: &call, lock: &lock, key: &key_of(&lock.name), ticket };
    let tried = waiter.wait(until).await?;
    let (fence, why) = (tried.as_ref().ok().copied(), tried.err().unwrap_or_default());
    Ok(json!(LockAnswer { fence, ticket, why }))
}
