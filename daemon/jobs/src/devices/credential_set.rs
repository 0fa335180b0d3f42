//! `credential_set`: stores a credential for BMCs, ssh or programs.

use super::registry_edit::{self, DeviceRegistryEditSummary};
use crate::framework::params::{params, with_kept_fields};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Declaration, Params, Redaction};
use tiebeam_devices::config::check_name;
use tiebeam_devices::probe_protocol::DeviceCredential;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::RpcError;

/// Maximum lengths in bytes of a user name and a password in IPMI 2.0.
const IPMI_BYTES_MAX: (usize, usize) = (16, 20);

params! { struct Args<'a> {
    /// the name that devices and profiles use
    name: &'a str = mandatory(Line);
    /// the user on the BMC or device
    user: &'a str = mandatory(Line);
    /// a password, or a private key for ssh
    secret: &'a str = mandatory(Text).with_secrecy(Redaction::Password);
    /// allow use with IPMI, where passwords can be guessed (default: as before, or false)
    ipmi: bool = optional(Bool).resettable();
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "credential_set",
        group: "devices",
        summary: "Store a credential for BMCs, ssh or programs",
        description: "The secret is encrypted before it is logged, and no job shows it again. \
            Nodes try an updated credential immediately, even on BMCs that denied the old \
            one.",
        params: Args::PARAMS,
        examples: &[r#"{"name": "bmc-old", "user": "ops", "secret": "wonderland-9"}"#],
        state_check: |state, _, params| registry_edit::check_edit(state, params, set_credential),
        ..registry_edit::DECLARATION
    },
    run: |run| Box::pin(credential_set(run)),
};

pub(crate) fn set_credential(
    registry: &mut DeviceRegistry,
    params: &Params,
) -> Result<DeviceRegistryEditSummary, RpcError> {
    let Args { name, user, secret, .. } = Args::read(params);
    let stored = registry.credentials.get(name).map(|old| json!({"ipmi": old.ipmi}));
    let ipmi = Args::read(&with_kept_fields(params, stored.unwrap_or_default())).ipmi;
    check_name("name", name)?;
    if user.is_empty() || user.contains(':') || (ipmi && user.len() > IPMI_BYTES_MAX.0) {
        return Err(RpcError::invalid(
            "user",
            "give a name without `:`, for IPMI 16 bytes at most",
        ));
    }
    if secret.is_empty() || (ipmi && secret.len() > IPMI_BYTES_MAX.1) {
        return Err(RpcError::invalid("secret", "give one, for IPMI of 20 bytes at most"));
    }
    registry
        .credentials
        .insert(name.to_owned(), DeviceCredential { ipmi, ..DeviceCredential::default() });
    Ok(DeviceRegistryEditSummary::from_names([name]))
}

async fn credential_set(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    registry_edit::edit_copy_and_track_reads(&run, set_credential)?;
    let at = path(&["credentials", args.name]);
    let stored = run.get_config(&at).map(|old| json!({"ipmi": old["ipmi"]}));
    let ipmi = Args::read(&with_kept_fields(run.params(), stored.unwrap_or_default())).ipmi;
    run.set_config(&at, json!({"user": args.user, "ipmi": ipmi}))?;
    // Rewrite the secret even if it is unchanged. Nodes pause their logins after a BMC has rejected
    // a credential, and the new config revision makes them try again at once.
    run.set_secret_even_if_unchanged(&at.child("secret"), &json!(args.secret))?;
    Ok(Value::Null)
}
