//! Reading and switching one outlet by SNMP v2c.

use crate::{credential, net};
use snmp2::{AsyncSession, Oid, Value};
use std::time::Duration;
use tiebeam_devices::act::Power;
use tiebeam_devices::cell::{Fault, Miss};
use tiebeam_devices::order::Logins;
use tiebeam_devices::pdu::{Feed, Switch};

/// Time for an answer.
const LIMIT: Duration = Duration::from_secs(2);
/// Packets get lost, and setting a value twice does no harm.
const TRIES: usize = 2;

fn number(switch: &Switch, power: Power) -> i64 {
    if power == Power::On { switch.on } else { switch.off }
}

/// Whether the outlet has this power.
pub async fn is(feed: &Feed, logins: &Logins, power: Power) -> Result<bool, Miss> {
    Ok(ask(feed, logins, &feed.status, None).await? == number(&feed.status, power))
}

/// Switches the outlet.
pub async fn set(feed: &Feed, logins: &Logins, to: Power) -> Result<(), Miss> {
    ask(feed, logins, &feed.control, Some(number(&feed.control, to))).await.map(drop)
}

async fn ask(feed: &Feed, logins: &Logins, object: &Switch, new: Option<i64>) -> Result<i64, Miss> {
    let failed =
        |why: &dyn std::fmt::Display| Fault::Failed.because(format!("{}: {why}", feed.name));
    let community = credential::login(logins, Some(&feed.credential))?.secret.as_bytes();
    let address = net::resolve(&feed.address.host, feed.address.port.unwrap_or_default()).await?;
    let oid = Oid::from(&object.oid).map_err(|_| failed(&"its `oid` is malformed"))?;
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
        if let Ok(answer) = tokio::time::timeout(LIMIT, exchange()).await {
            return answer;
        }
    }
    Err(Fault::Silent.because(format!("{}: no answer to SNMP, or a wrong community", feed.name)))
}
