//! The probe for one act: the order comes on standard input, the output is the job's evidence.

use crate::bmc::{self, Purpose};
use std::process::ExitCode;
use tiebeam_devices::cell::{Fault, Miss};
use tiebeam_devices::order::{Act, NOT_SENT};

/// Sends the request of the order once.
pub async fn main() -> ExitCode {
    match send().await {
        Ok(answer) => {
            println!("sent {answer}");
            ExitCode::SUCCESS
        }
        Err(miss) => {
            println!("{miss}");
            ExitCode::from(NOT_SENT)
        }
    }
}

async fn send() -> Result<String, Miss> {
    let order = std::io::read_to_string(std::io::stdin()).unwrap_or_default();
    // The error might quote a secret.
    let unreadable = |_| Fault::Failed.because("this version cannot read the act");
    let Act { target, logins, to } = serde_json::from_str(&order).map_err(unreadable)?;
    Ok(bmc::talk(&target, &logins, Purpose::Switch(to)).await?.sent)
}
