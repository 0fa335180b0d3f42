//! `cert_update`: replaces the certificate that clients see.

use crate::framework::environment::CertificateCheck;
use crate::framework::error::invalid_param;
use crate::framework::params::params;
use crate::shared::node_selector;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Declaration, Params, Redaction};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    /// the private key, in PEM format
    key: &'a str = mandatory(Text).with_secrecy(Redaction::Secret);
    /// the certificate followed by its chain, if any, in PEM format
    cert: &'a str = mandatory(Text);
    /// the CA certificate that the chain leads to, in PEM format; the present one stays for client
    /// certificates unless you give null
    ca: Option<&'a str> = optional(Text).resettable();
    /// whether the chain must verify (default: true)
    verify_cert: bool = optional(Bool), default true;
    /// accept the certificate even if it does not cover every node's address (default: false)
    force: bool = optional(Bool);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "cert_update",
        group: "certificates",
        summary: "Replace the certificate that clients see",
        description: "Fails unless the key matches the certificate, the certificate is valid now, \
            its chain verifies, and it covers every node's advertised address. Intermediate \
            certificates in `ca` are also sent to clients. All nodes then use the \
            certificate for new connections. Open connections stay, unless the issuer changes: \
            then each ends after its running or next call. The key is \
            encrypted and never shown. Connections between nodes always use the cluster's \
            own certificates. Returns the details of the certificate.",
        params: Args::PARAMS,
        examples: &[r#"{"key": "-----BEGIN PRIVATE KEY-----\n…",
                "cert": "-----BEGIN CERTIFICATE-----\n…"}"#],
        locks: |_, _| vec![PathLock::write("ssl")],
        precheck: refuse_private_key_in_cert,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(cert_update(run)),
};

/// Refuses a private key in `cert` or `ca`. Those are stored and shown in plaintext, and many PEM
/// files also contain the key.
fn refuse_private_key_in_cert(params: &Params) -> Result<(), RpcError> {
    let args = Args::read(params);
    for (name, text) in [("cert", args.cert), ("ca", args.ca.unwrap_or_default())] {
        if text.contains("PRIVATE KEY-----") {
            let error = invalid_param(name, format!("`{name}` must not hold a private key"));
            return Err(error.hint("give certificates only; the key goes into `key`"));
        }
    }
    Ok(())
}

async fn cert_update(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let input = CertificateCheck {
        key: args.key.to_owned(),
        cert: args.cert.to_owned(),
        ca: args.ca.map(str::to_owned),
        names: member_hosts(&run),
        verify: args.verify_cert,
        force: args.force,
    };
    let authority = path(&["ssl", "authority"]);
    // A renewal need not repeat the CA that stays.
    let checked = run.secrets().check_certificate(&input).or_else(|error| {
        let kept = run.get_config(&authority).filter(|_| !run.params().contains_key("ca"));
        let ca = kept.and_then(|it| Some(it.as_str()?.to_owned())).ok_or(error.clone())?;
        let renewal = CertificateCheck { ca: Some(ca), ..input.clone() };
        run.secrets().check_certificate(&renewal).map_err(|_| error)
    })?;
    checked.warnings.into_iter().for_each(|warning| run.warn(warning));
    run.set_config(&path(&["ssl", "certificate"]), json!(checked.chain))?;
    match &input.ca {
        Some(ca) => run.set_config(&authority, json!(ca))?,
        None if run.params().contains_key("ca") && run.has_config_path(&authority) => {
            run.remove_config(&authority)?
        }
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
