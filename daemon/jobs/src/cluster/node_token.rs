//! `node_token`: creates a token with which one node may join.

use crate::cluster::membership_checks;
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::membership::JoinToken;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_proto::RpcError;
use tiebeam_proto::time::Time;

/// Default lifetime of a token in seconds. An hour is enough to log in to the new machine.
const DEFAULT_TTL_S: u64 = 3600;
/// Maximum lifetime of a token in seconds. A week allows for machines that have not been delivered
/// yet.
const TTL_S_MAX: u64 = 7 * 24 * 3600;
/// Maximum number of valid join tokens. The limit bounds the replicated state, which stores them
/// all.
const TOKENS_MAX: usize = 256;
/// Hex digits of the CA fingerprint in a token. 128 bits rule out an accidental match.
const FINGERPRINT_DIGITS: usize = 32;
/// The number of hex digits in a join token's id.
const ID_DIGITS: usize = 12;

params! { struct Args<'a> {
    /// voter or learner (default: voter until there are 3 voters, then learner)
    role: Option<&'a str> = optional(Line).with_choices(&["voter", "learner"]);
    /// seconds for which the token is valid, at most 604800 (default: 3600)
    ttl_s: u64 = optional(Int).with_range(1, TTL_S_MAX.cast_signed()), default DEFAULT_TTL_S;
    /// the id that the node must have (default: any id)
    nid: Option<i64> = optional(Int).with_range(1, membership_checks::NODE_ID_MAX);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "node_token",
        group: "cluster",
        summary: "Create a token that lets one node join",
        description: "Returns `{id, token, join, expires}`. `join` is the command to run on the \
            new machine, after you replace the placeholders in capitals. The token is shown \
            only to you, for 10 minutes, and only its hash is stored. One node can use it \
            once before it expires. It contains the fingerprint of the cluster's CA \
            certificate, so that the node can verify which cluster it joins. The join runs \
            as a `node_add` job in your name.",
        params: Args::PARAMS,
        examples: &[r#"{}"#, r#"{"nid": 14, "role": "learner", "ttl_s": 600}"#],
        precheck: check_params,
        awaits_new_key: true,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(node_token(run)),
};

fn check_params(params: &Params) -> Result<(), RpcError> {
    membership_checks::check_node_params(params)
}

async fn node_token(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let state = run.state();
    let node = args.nid.and_then(|nid| u32::try_from(nid).ok());
    if let Some(node) = node.filter(|node| state.members.contains_key(node)) {
        let text = format!(
            "node {node} is a member already: take another nid; if it is lost for good, \
             node_remove it"
        );
        return Err(JobError::Failed(text));
    }
    if state.join_tokens.len() >= TOKENS_MAX {
        let text = format!("{TOKENS_MAX} tokens are good already; wait until some expire");
        return Err(JobError::Failed(text));
    }
    let fingerprint = run.secrets().ca_fingerprint()?;
    let fingerprint = fingerprint.get(..FINGERPRINT_DIGITS).unwrap_or(&fingerprint);
    let id = derive_token_id(&run);
    let form = format!("tbj1.{id}.{{}}.{fingerprint}");
    let hash = run.derive_formatted_output_secret("token", "join", &id, &form);
    run.derive_formatted_output_secret("join", "join", &id, &join_command_line(&run, node, &form));
    let ttl_s = args.ttl_s;
    let token = JoinToken {
        hash,
        issuer: run.caller().to_owned(),
        role: args.role.map(str::to_owned),
        node,
        expires_us: ttl_s.saturating_mul(1_000_000),
        ..JoinToken::default()
    };
    run.add_state_write(PlannedStateWrite::JoinToken { id: id.clone(), token });
    let lasts_us = i64::try_from(ttl_s).unwrap_or_default().saturating_mul(1_000_000);
    let expires = Time(run.clock().now().0.saturating_add(lasts_us));
    let withheld = json!({"secret": "withheld"});
    Ok(json!({"id": id, "token": withheld, "join": withheld, "expires": expires}))
}

/// Derives the join token's id from the job's nonce, a value that is fixed for each job. A random
/// id would change if the job function ran again, for example on a new master. The derived id stays
/// the same, and still differs between jobs.
fn derive_token_id(run: &Run) -> String {
    let hash = run.secrets().derive("join id", "").hash;
    hash.get(..ID_DIGITS).unwrap_or(&hash).to_owned()
}

/// The command line for the new machine. The token goes through standard input, because every user
/// of the machine can read a program's arguments.
fn join_command_line(run: &Run, node: Option<u32>, token: &str) -> String {
    let (master, _) = run.cluster().master_and_term();
    let at = path(&["nodes", &master.to_string(), "address"]);
    let address = run.state().config.redacted_value(&at);
    let address = address.as_ref().and_then(Value::as_str).unwrap_or("MASTER:PORT");
    let node = node.map_or_else(|| "ID".to_owned(), |node| node.to_string());
    format!(
        "echo {token} | tiebeamd join --data DIR --node-id {node} --name NAME \
         --listen ADDRESS:PORT --master {address} --token -"
    )
}
