//! Finding a credential in an order.

use tiebeam_devices::cell::{Fault, Miss};
use tiebeam_devices::order::{Login, Logins};

/// The credential of this name, with its secret.
pub fn login<'a>(logins: &'a Logins, name: Option<&String>) -> Result<&'a Login, Miss> {
    let name =
        name.ok_or_else(|| Fault::Failed.because("the device's entry names no credential"))?;
    let login = logins.get(name).filter(|login| !login.secret.is_empty());
    login.ok_or_else(|| Fault::Failed.because(format!("{name} has no secret; run credential_set")))
}
