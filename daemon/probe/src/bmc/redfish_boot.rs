//! Sets and reverts a system's boot override by Redfish.

use super::redfish::get_linked_resource;
use super::redfish_client::RedfishClient;
use crate::action_deadline;
use http::Method;
use serde_json::{Value, json};
use tiebeam_devices::check::{Failure, FailureKind};
use tiebeam_devices::probe_action_request::{BMC_RESPONSE_S, BootOverride, BootOverrideReport};
use tiebeam_devices::selector::json_array_strings;

const ENABLED: &str = "BootSourceOverrideEnabled";
const TARGET: &str = "BootSourceOverrideTarget";
const MODE: &str = "BootSourceOverrideMode";

fn is_network(boot: &Value) -> bool {
    boot[TARGET] == "Pxe" && boot[ENABLED] != "Disabled"
}

fn settings_link(system: &Value) -> &Value {
    &system["@Redfish.Settings"]["SettingsObject"]
}

async fn awaits_network_boot(
    client: &mut RedfishClient<'_>,
    system: &Value,
) -> Result<bool, Failure> {
    let pending = get_linked_resource(client, settings_link(system)).await?;
    Ok(is_network(&system["Boot"]) || is_network(&pending["Boot"]))
}

/// An error means that nothing was sent.
pub async fn change(
    client: &mut RedfishClient<'_>,
    system: (&str, &Value),
    change: &BootOverride,
) -> Result<BootOverrideReport, Failure> {
    action_deadline::ensure_time_left(BMC_RESPONSE_S)?;
    match change {
        BootOverride::Network { uefi } => set_network(client, system, *uefi).await,
        BootOverride::Verify => {
            let is_set = awaits_network_boot(client, system.1).await?;
            let failure = (!is_set).then(|| "the BMC no longer shows it".to_owned());
            Ok(BootOverrideReport { failure, ..BootOverrideReport::default() })
        }
        BootOverride::Revert { previous, mode } => {
            revert(client, system, previous.clone(), mode.as_deref()).await
        }
    }
}

async fn set_network(
    client: &mut RedfishClient<'_>,
    (path, system): (&str, &Value),
    uefi: Option<bool>,
) -> Result<BootOverrideReport, Failure> {
    let boot = &system["Boot"];
    let allowed =
        Vec::from_iter(json_array_strings(&boot[format!("{TARGET}@Redfish.AllowableValues")]));
    if !allowed.is_empty() && !allowed.contains(&"Pxe") {
        let why = format!("the BMC offers no Pxe, only {}", allowed.join(", "));
        return Err(FailureKind::Refused.into_failure(why));
    }
    let mut wanted = json!({ENABLED: "Once", TARGET: "Pxe"});
    // Some BMCs refuse the whole request if it has a mode, even the present one.
    let mode = uefi.map(|is_uefi| if is_uefi { "UEFI" } else { "Legacy" });
    let mode = mode.filter(|mode| boot[MODE] != *mode);
    if let Some(mode) = mode {
        wanted[MODE] = json!(mode);
    }
    let was_set = boot[ENABLED] == "Continuous" || boot[ENABLED] == "Once" && !is_network(boot);
    let previous = was_set.then(|| json!({ENABLED: boot[ENABLED], TARGET: boot[TARGET]}));
    let previous_mode = mode.and(boot[MODE].as_str()).map(str::to_owned);
    let mut report =
        BootOverrideReport { previous, previous_mode, ..BootOverrideReport::default() };
    match patch(client, (path, system), wanted).await {
        Ok(now) if is_network(&now) && mode.is_none_or(|mode| now[MODE] == mode) => {
            report.is_permanent = now[ENABLED] == "Continuous";
        }
        Ok(now) => {
            let shown = json!([now[TARGET], now[ENABLED], now[MODE]]).to_string();
            report.failure = Some(format!("the BMC accepts the request, but shows {shown:.200}"));
        }
        Err(failure) => report.failure = Some(failure.why),
    }
    Ok(report)
}

async fn revert(
    client: &mut RedfishClient<'_>,
    (path, system): (&str, &Value),
    previous: Option<Value>,
    mode: Option<&str>,
) -> Result<BootOverrideReport, Failure> {
    // The one boot has replaced a permanent override, which does not come back by itself.
    let was_permanent = previous.as_ref().is_some_and(|boot| boot[ENABLED] == "Continuous");
    if !awaits_network_boot(client, system).await? && !was_permanent {
        return Ok(BootOverrideReport::default());
    }
    let mut wanted = previous.unwrap_or(json!({ENABLED: "Disabled"}));
    if let Some(mode) = mode {
        wanted[MODE] = json!(mode);
    }
    let mut patched = patch(client, (path, system), wanted.clone()).await;
    // Some BMCs demand the mode that others refuse.
    if patched.is_err() && mode.is_none() && system["Boot"][MODE].is_string() {
        wanted[MODE] = system["Boot"][MODE].clone();
        patched = patch(client, (path, system), wanted.clone()).await;
    }
    let was_unused = is_network(&system["Boot"]) && system["Boot"][ENABLED] == "Once";
    let failure = match patched {
        Ok(now) if is_network(&now) && !is_network(&wanted) => Some("the BMC keeps Pxe".to_owned()),
        patched => patched.err().map(|failure| failure.why),
    };
    Ok(BootOverrideReport { failure, was_unused, ..BootOverrideReport::default() })
}

/// Writes `Boot` and reads it back, because some BMCs accept values that they do not store.
async fn patch<'a>(
    client: &mut RedfishClient<'_>,
    (mut path, system): (&'a str, &'a Value),
    boot: Value,
) -> Result<Value, Failure> {
    let body = json!({"Boot": boot});
    let mut answer =
        client.write(Method::PATCH, path, &body, system["@odata.etag"].as_str()).await?;
    // iDRAC 10 takes the change only in the resource for pending settings.
    if matches!(answer.status().as_u16(), 400 | 405)
        && let Some(settings) = settings_link(system)["@odata.id"].as_str()
    {
        path = settings;
        let pending = client.get(path).await?;
        answer = client.write(Method::PATCH, path, &body, pending["@odata.etag"].as_str()).await?;
    }
    let now = client.get(path).await?["Boot"].clone();
    // Some BMCs store the values, and answer with an error all the same.
    let is_stored = boot.as_object().into_iter().flatten().all(|(key, value)| now[key] == *value);
    if !answer.status().is_success() && !is_stored {
        let why = format!("the BMC answers {}", client.describe_response(&answer));
        return Err(FailureKind::Refused.into_failure(why));
    }
    Ok(now)
}
