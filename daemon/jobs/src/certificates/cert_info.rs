//! `cert_info`: shows the certificates in use.

use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_core::database_failover::SECTION;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::{ConfigPath, State};
use tiebeam_databases::config::{ADMIN_PASSWORD_KEY, PASSWORDS_KEY, SUPERUSER_PASSWORD_KEY};

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "cert_info",
        group: "certificates",
        summary: "Show the certificates in use",
        description: "Returns the subject, names, validity and fingerprint of three certificates: \
            the one that clients see, this node's own, and the cluster's CA certificate. \
            `node_info` reports when another node's certificate expires. `cluster_key` has the \
            `number` of the key in use, and what an older key can still decrypt or derive: \
            `old_secrets` and `old_tokens`. `rotation` has the `state` of `cert_rotate`, and in \
            `ca` what clients must trust.",
        ..Declaration::READ
    },
    run: |run| Box::pin(cert_info(run)),
};

/// A database's first two passwords are one secret, which stays after both were replaced.
fn is_superseded(state: &State, at: &ConfigPath) -> bool {
    let [section, name, key] = &Vec::from_iter(at.segments())[..] else { return false };
    let has = |key| state.config.get_by_segments(&[section, name, key]).is_some();
    section == SECTION
        && key == PASSWORDS_KEY
        && has(ADMIN_PASSWORD_KEY)
        && has(SUPERUSER_PASSWORD_KEY)
}

async fn cert_info(run: Run) -> Result<Value, JobError> {
    let mut info = run.secrets().certificates();
    let Ok(keys) = run.secrets().rotation() else { return Ok(info) };
    let state = run.state();
    let (number, mut secrets) = keys.old_secrets();
    secrets.retain(|at| !is_superseded(&state, at));
    let now = run.caller_and_time().now;
    let tokens =
        state.api_tokens.values().filter(|it| it.is_valid(now) && it.key.unwrap_or(1) < number);
    info["cluster_key"] = json!({
        "number": number,
        "old_secrets": Vec::from_iter(secrets.iter().map(ToString::to_string)),
        "old_tokens": BTreeSet::from_iter(tokens.map(|it| format!("{}/{}", it.user, it.name))),
    });
    info["rotation"] = json!({"state": state.ca.stage, "ca": keys.ca_bundle()});
    Ok(info)
}
