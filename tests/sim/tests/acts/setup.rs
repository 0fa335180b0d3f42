//! The State that every seed begins with: three voters, six devices, a PDU and a few programs.

use super::callers::kwargs;
use super::fleet::FLEET;
use super::machine::{DEVICES, Machine, VOTERS};
use super::member::KICK;
use super::quirks::{DOWN_S, UP_S};
use super::site::Sim;
use serde_json::{Value, json};
use std::sync::{Arc, LazyLock};
use tiebeam_core::membership::{AutomaticMemberStatusChange, MemberChange};
use tiebeam_core::raft_proposal::{
    Body, JobFunctionResult, PlannedStateWrite, Proposal, RaftProposalHeader,
    SingleEntryJobProposal,
};
use tiebeam_core::{State, fixture};
use tiebeam_proto::Outcome;
use tiebeam_proto::record::Stages;
use tiebeam_proto::time::Time;

/// The user whose only rights come from permits.
pub const HOLDER: &str = "bob";

pub fn state() -> Arc<State> {
    static STATE: LazyLock<Arc<State>> = LazyLock::new(|| {
        let mut state = fixture::single_node_state();
        VOTERS[1..].iter().for_each(|node| add_voter(&mut state, *node));
        let sim = Sim::new(Arc::new(state), 0, None);
        sim.run(register(sim.clone(), setup_calls()));
        sim.site().state.clone()
    });
    STATE.clone()
}

/// A site that also has the machines of `FLEET`.
pub fn site_with_fleet(seed: u64) -> Sim {
    static STATE: LazyLock<Arc<State>> = LazyLock::new(|| {
        let calls = FLEET.map(|name| {
            let fields = json!({"devices": name, "profile": "all-alike",
                "ssh": {"credential": "a"}, "down_s": DOWN_S, "up_s": UP_S});
            ("device_set", fields)
        });
        let sim = Sim::new(state(), 0, None);
        sim.run(register(sim.clone(), Vec::from(calls)));
        sim.site().state.clone()
    });
    let sim = Sim::new(STATE.clone(), seed, None);
    sim.site().machines.extend(FLEET.map(|name| (name, Machine::default())));
    sim
}

fn add_voter(state: &mut State, node: u32) {
    let raft_id = state.next_raft_id(node);
    let added = MemberChange::Add { node, raft_id, key_hash: node.to_string() };
    for change in [added, MemberChange::Promote { node, raft_id }] {
        let header = RaftProposalHeader { wall: Time(0), elapsed_us: 1, proposer: VOTERS[0] };
        let role = change.raft_id_and_role();
        let body = Body::Member(AutomaticMemberStatusChange::Seated { change });
        assert!(
            state.apply_conf_change(state.applied + 1, 1, role, Some(&Proposal { header, body })).2
        );
    }
    let mut value = state.config.redacted_value(&State::node_path(VOTERS[0])).unwrap();
    (value["id"], value["name"]) = (json!(node), json!(format!("n{node}")));
    value["address"] = json!(format!("127.0.0.{node}:20003"));
    let writes = vec![PlannedStateWrite::Set { path: State::node_path(node).to_string(), value }];
    let plan = JobFunctionResult {
        writes,
        error: None,
        ..JobFunctionResult::unsuccessful(state.revision, Outcome::Ok, "")
    };
    let entry = SingleEntryJobProposal {
        submission: fixture::config_set_submission(state),
        plan,
        times: Stages::default(),
    };
    fixture::apply_next_entry(state, Body::RunOnce(Box::new(entry)));
}

async fn register(sim: Sim, calls: Vec<(&'static str, Value)>) {
    for (job, params) in calls {
        sim.site().start("admin", job, kwargs(params)).unwrap();
        sim.wait_until(u64::MAX, |site| site.state.jobs.is_empty()).await;
    }
    for record in sim.site().ledger.history.values() {
        assert_eq!(record.outcome, Some(Outcome::Ok), "{record:?}");
    }
}

fn setup_calls() -> Vec<(&'static str, Value)> {
    let user = json!({"username": HOLDER, "userid": 1001, "group": "exausers",
        "password": "a-password"});
    let profile = json!({"bmc": {"address": "{name}-bmc", "credential": "a"}, "scheduler": "slurm",
        "down_s": 8, "up_s": 20, "per_day": 6});
    let mut calls = vec![
        ("user_create", user),
        ("credential_set", json!({"name": "a", "user": "ops", "secret": "a-secret"})),
        ("device_define", json!({"what": "profile", "name": "all-alike", "as": profile})),
        ("device_set", json!({"devices": "pdu", "pdu": {"kind": "apc", "credential": "a"}})),
    ];
    for (name, file) in [("kick", KICK), ("note", "/opt/site/note"), ("tell", "/opt/site/tell")] {
        let program = json!({"argv": [file, "{name}"], "acts": true, "timeout_s": 5});
        calls.push(("device_define", json!({"what": "program", "name": name, "as": program})));
    }
    for (at, name) in DEVICES.iter().enumerate() {
        let mut fields = json!({"devices": name, "profile": "all-alike", "groups": ["rack"],
            "outlets": [format!("pdu:{}", at + 1)]});
        VOTERS.get(at).into_iter().for_each(|node| fields["node"] = json!(node));
        calls.push(("device_set", fields));
    }
    // n13 and d3 have no ssh, so only ping and the BMC can show their restarts.
    calls.push(("device_set", json!({"devices": "n11,n12,d1,d2", "ssh": {"credential": "a"}})));
    calls.push(("device_set", json!({"devices": "n12,d2", "via": ["n12", "n13"]})));
    calls
}
