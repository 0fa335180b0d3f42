//! `cert_update`: replaces the certificate that clients see.

use crate::environment_traits::ServerCertificateValidationRequest;
use crate::error::invalid_param;
use crate::node_selector;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config_path::path;
use tiebeam_core::job_declaration::{JobDeclaration, JobParamRedaction, Param, ParamType, Params};
use tiebeam_core::path_lock::JobPathLock;
use tiebeam_proto::RpcError;

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "cert_update",
        group: "certificates",
        summary: "Replace the certificate that clients see",
        description: "Fails unless the key matches the certificate, the certificate is valid now, \
            its chain verifies, and it covers every node's advertised address. Intermediate \
            certificates in `ca` are also sent to clients. All nodes then use the \
            certificate for new connections, and existing connections stay open. The key is \
            encrypted and never shown. Connections between nodes always use the cluster's \
            own certificates. Returns the details of the certificate.",
        params: &[
            Param::mandatory("key", ParamType::Text, "the private key, in PEM format")
                .with_secrecy(JobParamRedaction::Secret),
            Param::mandatory(
                "cert",
                ParamType::Text,
                "the certificate followed by its chain, if any, in PEM format",
            ),
            Param::optional(
                "ca",
                ParamType::Text,
                "the CA certificate that the chain leads to, in PEM format",
            ),
            Param::optional(
                "verify_cert",
                ParamType::Bool,
                "true refuses a certificate whose issuer is missing, and false skips the chain \
                    check",
            ),
            Param::optional(
                "force",
                ParamType::Bool,
                "accept the certificate even if it does not cover every node's address (default: \
                    false)",
            ),
        ],
        examples: &[r#"{"key": "-----BEGIN PRIVATE KEY-----\n…",
                "cert": "-----BEGIN CERTIFICATE-----\n…"}"#],
        locks: |_, _| vec![JobPathLock::write("ssl")],
        precheck: refuse_private_key_in_cert,
        ..JobDeclaration::MODIFY
    },
    run: |run| Box::pin(cert_update(run)),
};

/// Refuses a private key in `cert` or `ca`. Those are stored and shown in plaintext, and many PEM
/// files also contain the key.
fn refuse_private_key_in_cert(params: &Params) -> Result<(), RpcError> {
    for name in ["cert", "ca"] {
        let text = params.get(name).and_then(Value::as_str).unwrap_or_default();
        if text.contains("PRIVATE KEY-----") {
            let error = invalid_param(name, format!("`{name}` must not hold a private key"));
            return Err(error.hint("give certificates only; the key goes into `key`"));
        }
    }
    Ok(())
}

async fn cert_update(run: Run) -> Result<Value, JobError> {
    let text = |name: &str| run.str_param(name).unwrap_or_default().to_owned();
    let input = ServerCertificateValidationRequest {
        key: text("key"),
        cert: text("cert"),
        ca: run.str_param("ca").map(str::to_owned),
        names: member_hosts(&run),
        verify: run.params().get("verify_cert").and_then(Value::as_bool),
        force: run.bool_param("force", false),
    };
    let checked = run.secrets().check_certificate(&input)?;
    checked.warnings.into_iter().for_each(|warning| run.warn(warning));
    run.set_config(&path(&["ssl", "certificate"]), json!(checked.chain))?;
    let authority = path(&["ssl", "authority"]);
    match &input.ca {
        Some(ca) => run.set_config(&authority, json!(ca))?,
        None if run.has_config_path(&authority) => run.remove_config(&authority)?,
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
    node_selector::node_config_entries(run).values().filter_map(host).collect()
}
