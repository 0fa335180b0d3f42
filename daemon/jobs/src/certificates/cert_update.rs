//! `cert_update`: replaces the certificate that clients see.

use crate::error::invalid;
use crate::node_selector;
use crate::world::CertificateInput;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::declaration::{Declaration, Param, ParamType, Params, Secrecy};
use tiebeam_core::lock::Lock;
use tiebeam_core::path::path;
use tiebeam_proto::RpcError;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "cert_update",
        group: "certificates",
        summary: "Put another certificate in place for clients",
        description: "Checks before it switches: the key fits the certificate, it is valid now, \
                      the chain holds, and it covers every member's advertised address. Links to \
                      the authority that stand in `ca` are shown to clients, too. All nodes \
                      then show it to new connections; open ones stay. The key is sealed and \
                      shown to nobody. Between nodes the cluster's own certificates are used, \
                      whatever stands here. Returns the certificate's facts.",
        params: &[
            Param::mandatory("key", ParamType::Text, "private key, PEM").secret(Secrecy::Secret),
            Param::mandatory(
                "cert",
                ParamType::Text,
                "certificate, then its chain, PEM; one is fine",
            ),
            Param::optional("ca", ParamType::Text, "authority that it leads to, PEM"),
            Param::optional(
                "verify_cert",
                ParamType::Bool,
                "true: refuse a certificate whose issuer is missing; false: check no chain",
            ),
            Param::optional(
                "force",
                ParamType::Bool,
                "true: take it although names are missing; false",
            ),
        ],
        examples: &[r#"{"key": "-----BEGIN PRIVATE KEY-----\n…",
                "cert": "-----BEGIN CERTIFICATE-----\n…"}"#],
        locks: |_, _| vec![Lock::write("ssl")],
        precheck: check_params,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(cert_update(run)),
};

/// Refuses a private key in `cert` or `ca`. Those are stored and shown in plaintext, and many PEM
/// files also contain the key.
fn check_params(params: &Params) -> Result<(), RpcError> {
    for name in ["cert", "ca"] {
        let text = params.get(name).and_then(Value::as_str).unwrap_or_default();
        if text.contains("PRIVATE KEY-----") {
            let error = invalid(name, format!("`{name}` must not hold a private key"));
            return Err(error.hint("give certificates only; the key goes into `key`"));
        }
    }
    Ok(())
}

async fn cert_update(run: Run) -> Result<Value, JobError> {
    let text = |name: &str| run.str_param(name).unwrap_or_default().to_owned();
    let input = CertificateInput {
        key: text("key"),
        cert: text("cert"),
        ca: run.str_param("ca").map(str::to_owned),
        names: member_hosts(&run),
        verify: run.params().get("verify_cert").and_then(Value::as_bool),
        force: run.bool_param("force", false),
    };
    let checked = run.secrets().check_certificate(&input)?;
    checked.warnings.into_iter().for_each(|warning| run.warn(warning));
    run.set(&path(&["ssl", "certificate"]), json!(checked.chain))?;
    let authority = path(&["ssl", "authority"]);
    match &input.ca {
        Some(ca) => run.set(&authority, json!(ca))?,
        None if run.has_path(&authority) => run.remove(&authority)?,
        None => {}
    }
    run.set_secret(&path(&["ssl", "key"]), &json!(input.key))?;
    Ok(checked.facts)
}

/// The hosts of the members' advertised addresses.
fn member_hosts(run: &Run) -> Vec<String> {
    let host = |entry: &Value| {
        let (host, _) = entry["address"].as_str()?.rsplit_once(':')?;
        Some(host.trim_start_matches('[').trim_end_matches(']').to_owned())
    };
    node_selector::node_entries(run).values().filter_map(host).collect()
}
