//! Runs two changes that each remove an administrator, in every order in which a master can plan
//! and apply them. At least one administrator must remain.
//!
//! Real jobs are planned against real States, with a stubbed environment. `e2e/last_admin.rs` tests
//! the same race over the network. This test enumerates all orders.

use async_trait::async_trait;
use serde_json::{Value, json};
use std::future::Future;
use std::sync::Arc;
use tiebeam_core::job::call_validation;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::raft_proposal::{
    Body, JobFunctionResult, JobSubmission, Proposal, RaftProposalHeader, SingleEntryJobProposal,
};
use tiebeam_core::{ApplyResult, ConfigTree, State, config, fixture};
use tiebeam_jobs::framework::environment::{Cluster, DerivedSecret, History, Secrets, stub};
use tiebeam_jobs::{JobError, Run};
use tiebeam_proto::record::{Mode, Stages};
use tiebeam_proto::time::Time;

/// A world that hashes passwords and has nothing else.
struct PasswordOnlyWorld;

impl stub::StubJobEnvironment for PasswordOnlyWorld {
    fn secrets(&self) -> &dyn Secrets {
        self
    }

    fn history(&self) -> &dyn History {
        self
    }

    fn cluster(&self) -> &dyn Cluster {
        self
    }

    fn latest_state(&self) -> Arc<State> {
        Arc::default()
    }
}

#[async_trait]
impl stub::StubSecrets for PasswordOnlyWorld {
    async fn hash_password(&self, _: String) -> Result<String, JobError> {
        Ok("$argon2id$of-a-test".to_owned())
    }

    fn derive(&self, _: &str, _: &str) -> DerivedSecret {
        DerivedSecret { hash: String::new(), nonce: String::new() }
    }
}

impl stub::StubHistory for PasswordOnlyWorld {
    fn config_at_revision(&self, _: u64) -> Result<ConfigTree, JobError> {
        // The configuration before the second administrator existed. A rollback to it removes that
        // user.
        Ok(fixture::single_node_state().config)
    }
}

impl stub::StubCluster for PasswordOnlyWorld {
    fn master_and_term(&self) -> (u32, u64) {
        (11, 2)
    }
}

/// A user's request to run a job.
#[derive(Clone, Debug)]
struct AdminJobCall {
    user: &'static str,
    job: &'static str,
    params: Value,
}

/// Returns the output of a future that is never pending.
fn poll_ready<T>(future: impl Future<Output = T>) -> T {
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    match std::pin::pin!(future).poll(&mut context) {
        std::task::Poll::Ready(done) => done,
        std::task::Poll::Pending => panic!("nothing here waits"),
    }
}

/// Plans the job against `state`, as the master does with its latest State.
fn plan(state: &State, ask: &AdminJobCall) -> (Params, JobFunctionResult) {
    let job = tiebeam_jobs::find_job(ask.job).expect("a job");
    let given = ask.params.as_object().expect("parameters");
    let params = call_validation::check_params(&job.declaration, given).expect("well formed");
    let base = Arc::new(state.clone());
    let run = Run::new(ask.user.to_owned(), params.clone(), base, Arc::new(PasswordOnlyWorld));
    let result = poll_ready((job.run)(run.clone()));
    (params, run.into_plan(result, false))
}

/// Applies a plan and returns true if it was stale. `admitted` is the State at admission.
fn apply(
    state: &mut State,
    admitted: &State,
    ask: &AdminJobCall,
    planned: &(Params, JobFunctionResult),
) -> bool {
    let declaration = &tiebeam_jobs::find_job(ask.job).expect("a job").declaration;
    let (params, plan) = planned;
    let submission = JobSubmission {
        start: None,
        controls: None,
        name: declaration.name.into(),
        kind: declaration.kind,
        user: ask.user.into(),
        credential_revision: admitted.user_entry_revision(ask.user).unwrap_or(0),
        reason: None,
        mode: Mode::Immediate,
        parameters: Arc::default(),
        nonce: None,
        inputs: None,
        request: Arc::default(),
        request_key: None,
        needs: tiebeam_jobs::declared_rights(declaration, params).into(),
        locks: (declaration.locks)(admitted, params).into(),
        master: 11,
        term: 2,
        deadline_us: 60_000_000,
        submitted: Time::default(),
    };
    let times = Stages::default();
    let body =
        Body::RunOnce(Box::new(SingleEntryJobProposal { submission, plan: plan.clone(), times }));
    let header = RaftProposalHeader { wall: Time::default(), elapsed_us: 1, proposer: 11 };
    let (answer, _) = state.apply(state.applied + 1, 2, Some(&Proposal { header, body }));
    assert!(matches!(answer, ApplyResult::Job { .. } | ApplyResult::Stale), "{answer:?}");
    matches!(answer, ApplyResult::Stale)
}

/// Two administrators: `admin`, and `second`.
fn two_administrators() -> State {
    let mut state = fixture::single_node_state();
    let ask = AdminJobCall {
        user: "admin",
        job: "user_create",
        params: json!({"username": "second", "userid": 1001, "group": "exaadm",
                       "password": "a-password"}),
    };
    let planned = plan(&state, &ask);
    let admitted = state.clone();
    assert!(!apply(&mut state, &admitted, &ask, &planned));
    assert_eq!(administrators(&state), ["admin", "second"]);
    state
}

fn administrators(state: &State) -> Vec<String> {
    config::validation::admins_able_to_log_in(&state.config, &state.credentials)
}

/// Returns every call with which `by` can remove the administrator `whom`.
fn removal_calls(by: &'static str, whom: &'static str) -> Vec<AdminJobCall> {
    let ask = |job, params| AdminJobCall { user: by, job, params };
    let mut ways = vec![
        ask("user_delete", json!({"username": whom})),
        ask("user_modify", json!({"username": whom, "login_enabled": false})),
        ask("user_modify", json!({"username": whom, "group": "exausers"})),
    ];
    if whom == "second" {
        ways.push(ask("config_rollback", json!({"revision": 1, "path": "users"})));
        ways.push(ask("config_rollback", json!({"revision": 1})));
    }
    ways
}

/// A step of one of the two calls, with the call's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Plan(usize),
    Apply(usize),
}

/// Every order of the four steps in which a call is planned before it is applied.
fn interleavings() -> Vec<[Step; 4]> {
    use Step::{Apply, Plan};
    let steps = [Plan(0), Apply(0), Plan(1), Apply(1)];
    let mut orders = Vec::new();
    for code in 0..256_usize {
        let order = [0, 2, 4, 6].map(|shift| steps[(code >> shift) & 3]);
        let at = |step: Step| order.iter().position(|found| *found == step);
        let places = steps.map(at);
        if let [Some(plan_0), Some(apply_0), Some(plan_1), Some(apply_1)] = places
            && plan_0 < apply_0
            && plan_1 < apply_1
        {
            orders.push(order);
        }
    }
    orders
}

/// Runs the two calls in this order; a stale plan is made again at once, as the master does.
fn race(asks: &[AdminJobCall; 2], order: &[Step; 4]) -> State {
    let mut state = two_administrators();
    let mut planned: [Option<(State, (Params, JobFunctionResult))>; 2] = [None, None];
    for step in order {
        match *step {
            Step::Plan(who) => planned[who] = Some((state.clone(), plan(&state, &asks[who]))),
            Step::Apply(who) => {
                let (admitted, first) = planned[who].take().expect("it was planned");
                if apply(&mut state, &admitted, &asks[who], &first) {
                    let again = plan(&state, &asks[who]);
                    let stale = apply(&mut state, &admitted, &asks[who], &again);
                    assert!(!stale, "nothing came between");
                }
            }
        }
    }
    state
}

#[test]
fn in_every_order_one_administrator_is_left() {
    let orders = interleavings();
    assert_eq!(orders.len(), 6, "two sequences of two steps have six interleavings");
    let mut races = 0;
    for first in [removal_calls("admin", "second"), removal_calls("second", "second")].concat() {
        for second in [removal_calls("second", "admin"), removal_calls("admin", "admin")].concat() {
            for order in &orders {
                let asks = [first.clone(), second.clone()];
                let state = race(&asks, order);
                let left = administrators(&state);
                assert_eq!(left.len(), 1, "{asks:?} in the order {order:?} leaves {left:?}");
                races += 1;
            }
        }
    }
    println!("{races} races");
    assert_eq!(races, 10 * 6 * 6);
}
