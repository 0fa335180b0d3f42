//! `node_add`: adds a node that has presented a join token.
//!
//! The node's key must come from its own join request, never from a caller. The public declaration
//! therefore has no parameter for the key. [`NODE_JOIN`] has that parameter, and is run only by the
//! join endpoint, which checks tokens.

use crate::cluster::membership_checks;
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::State;
use tiebeam_core::access::credential_expiry::Now;
use tiebeam_core::job::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_core::membership::{JoinToken, MemberChange};
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_proto::RpcError;

const NID: Param =
    Param::optional("nid", ParamType::Int, "the node's id, 1 to 65535 (default: the next free id)")
        .with_range(1, membership_checks::NODE_ID_MAX);
const NAME: Param =
    Param::mandatory("name", ParamType::Line, "the node's name: letters, digits, - and .");
const ADDRESS: Param = Param::mandatory(
    "address",
    ParamType::Line,
    "the HOST:PORT at which clients and other nodes reach the node",
);
const ROLE: Param =
    Param::optional("role", ParamType::Line, "voter or learner (default: the role in the token)")
        .with_choices(&["voter", "learner"]);

params! { struct Args<'a> {
    nid: Option<i64> = NID;
    name: &'a str = NAME;
    address: &'a str = ADDRESS.with_alternative_params(&["priv_net"]);
    priv_net: Option<&'a str> = membership_checks::PRIV_NET;
    role: Option<&'a str> = ROLE;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "node_add",
        group: "cluster",
        summary: "Add a node that has presented a token",
        description: "Runs automatically, on behalf of the token's issuer, when a node joins. To \
            add a node, create a token with `node_token` and run `tiebeamd join` on the new \
            machine. The job fails if you start it yourself, because only the node can \
            supply its key. The node starts as a learner and, if its role is voter, begins \
            to vote once it has caught up. Unless a role is given, joining nodes become \
            voters until there are 3, and further nodes stay learners. Returns `{nid, \
            role}`.",
        params: Args::PARAMS,
        examples: &[r#"{"nid": 14, "name": "n14", "address": "127.0.0.14:20003"}"#],
        deadline_s: Some(60),
        locks: membership_checks::membership_lock,
        precheck: check_params,
        ..Declaration::ACT
    },
    run: |run| Box::pin(node_add(run)),
};

params! { struct NodeJoinArgs<'a> {
    nid: Option<i64> = NID;
    name: &'a str = NAME;
    address: &'a str = ADDRESS;
    role: Option<&'a str> = ROLE;
    /// the id of the token that was presented
    token_id: Option<&'a str> = mandatory(Line);
    /// the SHA-256 hash of the node's public key
    key_hash: Option<&'a str> = mandatory(Line);
}}

/// The variant of `node_add` that the join endpoint runs. It also takes the token id and the node's
/// key hash.
pub static NODE_JOIN: Job = Job {
    declaration: Declaration {
        params: NodeJoinArgs::PARAMS,
        examples: &[r#"{"nid": 14, "name": "n14", "address": "127.0.0.14:20003",
            "token_id": "0a1b2c3d4e5f", "key_hash": "sha256:00"}"#],
        ..JOB.declaration
    },
    run: JOB.run,
};

fn check_params(params: &Params) -> Result<(), RpcError> {
    membership_checks::check_node_params(params)
}

async fn node_add(run: Run) -> Result<Value, JobError> {
    let args = NodeJoinArgs::read(run.params());
    let state = run.state();
    let (Some(token_id), Some(key_hash)) = (args.token_id, args.key_hash) else {
        return Err(JobError::failed(
            "no node has presented a token: make one with node_token and run `tiebeamd join` on \
             the new machine, which starts this job by itself",
        ));
    };
    let token = find_valid_join_token(&state, token_id, key_hash, run.caller_and_time().now)?;
    let entries = membership_checks::read_and_track_node_entries(&run);
    let node = choose_node_id(&run, token, &entries)?;
    if let Some(member) = state.members.get(&node) {
        if member.key_hash == key_hash {
            return Ok(json!({"nid": node, "role": entries.get(&node).map(|e| &e["role"])}));
        }
        let text = format!(
            "node {node} is a member already, with another key: take another --node-id; only if \
             that node is lost for good, node_remove it first"
        );
        return Err(JobError::Failed(text));
    }
    if token.used_by.is_some() {
        let text = "the node was removed since it joined with this token; make another one";
        return Err(JobError::Declined(text.to_owned()));
    }
    if state.members.values().any(|member| member.key_hash == key_hash) {
        return Err(JobError::failed("another node has this key; a node makes its own"));
    }
    let name = Args::read(run.params()).name;
    let address = Args::read(run.params()).address;
    membership_checks::check_node_field_unique(&entries, node, "name", name)?;
    membership_checks::check_node_field_unique(&entries, node, "address", address)?;
    let role = choose_role(&run, token, &entries)?;
    run.set_config(
        &State::node_path(node),
        json!({
            "id": node,
            "name": name,
            "address": address,
            "role": role,
            "labels": state.recovery.labels_of(node, name),
            "affinity": 1,
            "added": run.clock().now(),
        }),
    )?;
    let id = token_id.to_owned();
    let key_hash = key_hash.to_owned();
    run.add_state_write(PlannedStateWrite::JoinTokenUsed { id, key_hash: key_hash.clone() });
    let raft_id = state.next_raft_id(node);
    run.plan_membership_change(MemberChange::Add { node, raft_id, key_hash });
    Ok(json!({"nid": node, "role": role}))
}

fn find_valid_join_token<'a>(
    state: &'a State,
    id: &str,
    key_hash: &str,
    now: Now,
) -> Result<&'a JoinToken, JobError> {
    let token = state.join_tokens.get(id).filter(|token| {
        token.is_valid(now) && token.used_by.as_ref().is_none_or(|user| user == key_hash)
    });
    token.ok_or_else(|| {
        JobError::Declined("the token was used by another node, or has expired".to_owned())
    })
}

/// Chooses the new node's id from the `nid` parameter or the join token, or else takes the next
/// free id.
fn choose_node_id(
    run: &Run,
    token: &JoinToken,
    entries: &BTreeMap<u32, Value>,
) -> Result<u32, JobError> {
    let asked = Args::read(run.params()).nid.and_then(|nid| u32::try_from(nid).ok());
    if let (Some(asked), Some(meant)) = (asked, token.node)
        && asked != meant
    {
        let text = format!("the token is for node {meant}, not for node {asked}");
        return Err(JobError::Declined(text));
    }
    let next = || entries.keys().next_back().map_or(1, |last| last.saturating_add(1));
    let node = asked.or(token.node).unwrap_or_else(next);
    if i64::from(node) > membership_checks::NODE_ID_MAX {
        return Err(JobError::failed("there is no free id above the last one; give `nid`"));
    }
    Ok(node)
}

fn choose_role(
    run: &Run,
    token: &JoinToken,
    entries: &BTreeMap<u32, Value>,
) -> Result<&'static str, JobError> {
    let voters = membership_checks::count_configured_voters(entries);
    let asked = Args::read(run.params()).role.map(str::to_owned);
    let role = match (asked, token.role.clone()) {
        (Some(asked), Some(meant)) if asked != meant => {
            return Err(JobError::Declined(format!("the token is for a {meant}")));
        }
        (asked, meant) => asked.or(meant),
    };
    let votes = match role {
        Some(role) => role == "voter",
        None => voters < membership_checks::DEFAULT_VOTERS,
    };
    if votes && voters >= membership_checks::VOTERS_MAX {
        let text = format!("there are {voters} voters, as many as can be; let it be a learner");
        return Err(JobError::Failed(text));
    }
    if !votes && entries.len() - voters >= membership_checks::LEARNERS_MAX {
        let text =
            format!("there are {} learners, as many as can be", membership_checks::LEARNERS_MAX);
        return Err(JobError::Failed(text));
    }
    if votes {
        membership_checks::warn_if_even_voters(run, voters + 1);
    }
    Ok(if votes { "voter" } else { "learner" })
}
