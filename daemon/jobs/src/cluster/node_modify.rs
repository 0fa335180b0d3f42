//! `node_modify`: changes a node's address and its affinity (its priority in master elections).

use crate::cluster::membership_checks;
use crate::framework::error::invalid_param;
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_proto::RpcError;

/// The largest affinity (priority as master). Affinity only ranks a handful of nodes, so a small
/// range is enough.
const AFFINITY_MAX: i64 = 1000;

params! { struct Args<'a> {
    nid: &'a Value = membership_checks::NODE_PARAM;
    /// the node's priority as master, 0 to 1000; with 0 it never becomes the master
    affinity: Option<i64> = optional(Int).with_range(0, AFFINITY_MAX);
    /// the HOST:PORT at which clients and other nodes reach the node
    address: Option<&'a str> = optional(Line).with_alternative_params(&["priv_net"]);
    priv_net: Option<&'a str> = membership_checks::PRIV_NET;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "node_modify",
        group: "cluster",
        summary: "Change a node's address or its affinity",
        description: "Among the voters that have caught up, the one with the highest `affinity` \
            is preferred in elections and handovers. It becomes the master once it has been \
            stable for 20 election timeouts (20 s). The initial affinity is 1. A node with \
            affinity 0 never becomes the master, and hands over if it is the master. At \
            least one voter must have an affinity above 0. `address` is where clients and \
            other nodes reach the node. Before you change it, edit the node's settings file \
            so that it listens there, and make sure that its certificate covers the host. \
            Returns the node's entry.",
        params: Args::PARAMS,
        examples: &[
            r#"{"nid": 13, "affinity": 0}"#,
            r#"{"nid": "n12", "address": "10.0.0.12:20003"}"#,
        ],
        locks: membership_checks::membership_lock,
        precheck: check_params,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(node_modify(run)),
};

fn check_params(params: &Params) -> Result<(), RpcError> {
    if let Args { affinity: None, address: None, priv_net: None, .. } = Args::read(params) {
        let error = invalid_param("affinity", "there is nothing to change");
        return Err(error.hint("give `affinity` or `address`"));
    }
    membership_checks::check_node_params(params)
}

async fn node_modify(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let node = membership_checks::resolve_single_node(&run)?;
    let entries = membership_checks::read_and_track_node_entries(&run);
    let at = State::node_path(node);
    if let Some(affinity) = args.affinity {
        let can_be_master = |(id, entry): (&u32, &Value)| {
            *id != node && entry["role"] == "voter" && entry["affinity"] != 0
        };
        if affinity == 0 && !entries.iter().any(can_be_master) {
            let text = "no voter could become the master: every other one has affinity 0";
            return Err(JobError::Declined(text.to_owned()));
        }
        run.set_config(&at.child("affinity"), json!(affinity))?;
    }
    if let Some(address) = args.address.or(args.priv_net) {
        membership_checks::check_node_field_unique(&entries, node, "address", address)?;
        run.set_config(&at.child("address"), json!(address))?;
    }
    Ok(run.get_config(&at).unwrap_or_default())
}
