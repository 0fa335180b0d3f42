//! Looks up a credential in a probe request.

use tiebeam_devices::check::{Failure, FailureKind};
use tiebeam_devices::probe_protocol::{DeviceCredential, DeviceCredentials};

/// The credential of this name, with its secret.
pub fn find_credential<'a>(
    logins: &'a DeviceCredentials,
    name: Option<&String>,
) -> Result<&'a DeviceCredential, Failure> {
    let name = name.ok_or_else(|| {
        FailureKind::Failed.into_failure("the device's entry names no credential")
    })?;
    let login = logins.get(name).filter(|login| !login.secret.is_empty());
    login.ok_or_else(|| {
        FailureKind::Failed.into_failure(format!("{name} has no secret; run credential_set"))
    })
}
