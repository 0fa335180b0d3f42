//! Test fixtures: an initial State, a submission and single entries. Dependent crates get them
//! through the feature `fixture`. A workspace build enables that feature for all crates, but no
//! production code calls this module.

use crate::apply_effects::{ApplyResult, RaftApplyEffect};
use crate::initial_state::InitialClusterParams;
use crate::raft_proposal::{
    Body, CommandEndedProposal, JobSubmission, NodeCommandIntentProposal, Proposal,
    RaftProposalHeader, RequiredJobRights,
};
use crate::replicated_state::State;
use std::sync::Arc;
use tiebeam_proto::Kind;
use tiebeam_proto::record::{Archived, CommandRecord, Mode};
use tiebeam_proto::time::Time;

/// The initial values of a cluster with node 11.
pub fn sample_genesis() -> InitialClusterParams {
    InitialClusterParams {
        cluster_id: "c".into(),
        cluster_name: "c".into(),
        node: (11, "n11".into(), "127.0.0.11:20003".into()),
        raft_id: 11 << 16 | 1,
        key_hash: "aa".into(),
        admin_hash: "$6$x".into(),
        wall: Time(0),
    }
}

/// A cluster of node 11 at revision 1.
///
/// # Panics
/// Only if the initial State exceeded the size limit, which it does not.
pub fn single_node_state() -> State {
    State::from_genesis(&sample_genesis()).expect("the first State is small")
}

/// A call of `config_set` by admin, without locks and sealed parameters.
///
/// # Panics
/// If the user `admin` does not exist.
pub fn config_set_submission(state: &State) -> JobSubmission {
    JobSubmission {
        start: None,
        controls: None,
        name: "config_set".into(),
        kind: Kind::Modify,
        user: "admin".into(),
        credential_revision: state.user_entry_revision("admin").expect("there is an admin"),
        reason: None,
        mode: Mode::Immediate,
        parameters: Arc::default(),
        nonce: None,
        inputs: None,
        request: Arc::default(),
        request_key: None,
        needs: Arc::new(RequiredJobRights { everyone: true, ..RequiredJobRights::default() }),
        locks: Arc::default(),
        master: 11,
        term: 1,
        deadline_us: 60_000_000,
        submitted: Time(0),
    }
}

/// The entry that ends the command `run-n11` of job 1 with this result.
pub fn command_ended_entry(result: &str) -> Body {
    let record = CommandRecord {
        name: "run-n11".into(),
        node: 11,
        result: result.into(),
        ..CommandRecord::default()
    };
    Body::CommandEnded(Box::new(CommandEndedProposal {
        job: 1,
        key: "run-n11".into(),
        record,
        sealed_result: None,
    }))
}

/// The intent entry of job 1 for the command `run-n<node>` on this node.
pub fn command_intent_entry(node: u32) -> Body {
    Body::Intent(NodeCommandIntentProposal {
        terms: crate::device_action_state::DeviceCommandExecutionFlags::default(),
        job: 1,
        key: format!("run-n{node}"),
        node,
        digest: "00".into(),
        spec: "sealed".into(),
        deadline_us: 1,
        time: Time(2),
    })
}

/// Applies one entry at the next index of term 1.
pub fn apply_next_entry(state: &mut State, body: Body) -> (ApplyResult, Vec<RaftApplyEffect>) {
    let header = RaftProposalHeader { wall: Time(0), elapsed_us: 1, proposer: 11 };
    state.apply(state.applied + 1, 1, Some(&Proposal { header, body }))
}

/// The records among the effects, in their order.
pub fn archived_records(effects: Vec<RaftApplyEffect>) -> Vec<Archived> {
    let archived = |effect| match effect {
        RaftApplyEffect::Archive(archived, _) => Some(archived),
        _ => None,
    };
    effects.into_iter().filter_map(archived).collect()
}
