//! Reading and switching one outlet by SNMP v2c.

use crate::{credential_lookup, net};
use snmp2::{AsyncSession, Oid, Value};
use std::time::Duration;
use tiebeam_devices::check::{Failure, FailureKind};
use tiebeam_devices::pdu::{PduOutletSnmpObject, ResolvedPduOutlet};
use tiebeam_devices::probe_action_request::BmcPowerAction;
use tiebeam_devices::probe_protocol::DeviceCredentials;

/// The timeout for one response.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Number of attempts. Packets can get lost, and setting a value twice is harmless.
const TRIES: usize = 2;

fn power_to_snmp_value(switch: &PduOutletSnmpObject, power: BmcPowerAction) -> i64 {
    if power == BmcPowerAction::On { switch.on } else { switch.off }
}

/// Reads the outlet's power state. An SNMP value that means neither on nor off is an error, because
/// it cannot confirm that the outlet was switched.
pub async fn read_outlet(
    feed: &ResolvedPduOutlet,
    logins: &DeviceCredentials,
) -> Result<BmcPowerAction, Failure> {
    let PduOutletSnmpObject { oid, on, off, .. } = &feed.status;
    let value = get_or_set_oid(feed, logins, oid, None).await?;
    let power = [BmcPowerAction::On, BmcPowerAction::Off]
        .into_iter()
        .find(|one| power_to_snmp_value(&feed.status, *one) == value);
    power.ok_or_else(|| {
        FailureKind::Failed.into_failure(format!(
            "{} reads {value}, which is neither on ({on}) nor off ({off}); see `pdu.status`",
            feed.name
        ))
    })
}

/// Switches a PDU outlet on or off with an SNMP set request.
pub async fn switch_outlet(
    feed: &ResolvedPduOutlet,
    logins: &DeviceCredentials,
    to: BmcPowerAction,
) -> Result<(), Failure> {
    let off_oid = feed.control.off_oid.as_ref().filter(|_| to == BmcPowerAction::Off);
    let oid = off_oid.unwrap_or(&feed.control.oid);
    get_or_set_oid(feed, logins, oid, Some(power_to_snmp_value(&feed.control, to))).await.map(drop)
}

async fn get_or_set_oid(
    feed: &ResolvedPduOutlet,
    logins: &DeviceCredentials,
    object: &[u64],
    new: Option<i64>,
) -> Result<i64, Failure> {
    let failed = |why: &dyn std::fmt::Display| {
        FailureKind::Failed.into_failure(format!("{}: {why}", feed.name))
    };
    let community =
        credential_lookup::find_credential(logins, Some(&feed.credential))?.secret.as_bytes();
    let address =
        net::resolve_first_address(&feed.address.host, feed.address.port.unwrap_or_default())
            .await?;
    let oid = Oid::from(object).map_err(|_| failed(&"its `oid` is malformed"))?;
    let exchange = async || {
        let mut session =
            AsyncSession::new_v2c(address, community, 1).await.map_err(|e| failed(&e))?;
        let answer = match new {
            Some(value) => session.set(&[(&oid, Value::Integer(value))]).await,
            None => session.get(&oid).await,
        };
        let mut answer = answer.map_err(|error| failed(&error))?;
        match (answer.error_status, answer.varbinds.next()) {
            (0, Some((_, Value::Integer(value)))) => Ok(value),
            (0, _) => Err(failed(&"the unit has no such outlet")),
            (status, _) => Err(failed(&format!("the unit answers with SNMP error {status}"))),
        }
    };
    for _ in 0..TRIES {
        if let Ok(answer) = tokio::time::timeout(TIMEOUT, exchange()).await {
            return answer;
        }
    }
    Err(FailureKind::Silent
        .into_failure(format!("{}: no answer to SNMP, or a wrong community", feed.name)))
}
