//! Sets and reverts a system's boot override by Redfish.

use super::redfish::get_linked_resource;
use super::redfish_client::{RedfishClient, location_path};
use crate::action_deadline;
use http::Method;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tiebeam_devices::check::{Failure, FailureKind};
use tiebeam_devices::firmware::bmc_task::{BmcTask, BmcTaskPhase};
use tiebeam_devices::probe_action_request::{BMC_RESPONSE_S, BootOverride, BootOverrideReport};
use tiebeam_devices::selector::json_array_strings;

const ENABLED: &str = "BootSourceOverrideEnabled";
const TARGET: &str = "BootSourceOverrideTarget";
const MODE: &str = "BootSourceOverrideMode";
/// The key of iLO's message id for a change that it takes only before or after the self-test.
const IN_SELF_TEST: &str = "UnableToModifyDuringSystemPOST";
const TASK_TIMEOUT: Duration = Duration::from_secs(20);
const TASK_POLL_INTERVAL: Duration = Duration::from_millis(500);

enum WriteError {
    InSelfTest(String),
    Refused(String),
    /// The BMC may store the values later.
    Unclear(String),
}

impl From<Failure> for WriteError {
    fn from(failure: Failure) -> WriteError {
        WriteError::Unclear(failure.why)
    }
}

impl WriteError {
    fn into_text(self) -> String {
        let (Self::InSelfTest(why) | Self::Refused(why) | Self::Unclear(why)) = self;
        why
    }
}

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
        BootOverride::Revert { previous, mode, always } => {
            // The one boot has replaced a permanent override, which does not come back by itself.
            let was_permanent = previous.as_ref().is_some_and(|boot| boot[ENABLED] == "Continuous");
            if !always && !was_permanent && !awaits_network_boot(client, system.1).await? {
                return Ok(BootOverrideReport::default());
            }
            Ok(revert(client, system, previous.clone(), mode.as_deref()).await)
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
    let mode = uefi.map(|is_uefi| if is_uefi { "UEFI" } else { "Legacy" });
    let was_set = boot[ENABLED] == "Continuous" || boot[ENABLED] == "Once" && !is_network(boot);
    let previous = was_set.then(|| json!({ENABLED: boot[ENABLED], TARGET: boot[TARGET]}));
    let previous_mode = boot[MODE].as_str().map(str::to_owned);
    let mut report =
        BootOverrideReport { previous, previous_mode, ..BootOverrideReport::default() };
    match write(client, (path, system), json!({ENABLED: "Once", TARGET: "Pxe"}), mode).await {
        Ok(now) => report.is_permanent = now[ENABLED] == "Continuous",
        Err(error) => {
            report.needs_power_off = matches!(error, WriteError::InSelfTest(_));
            let has_no_override =
                matches!(error, WriteError::Refused(_)) && boot[ENABLED].is_null();
            report.is_unconfirmed = !report.needs_power_off && !has_no_override;
            report.failure = Some(error.into_text());
        }
    }
    Ok(report)
}

async fn revert(
    client: &mut RedfishClient<'_>,
    (path, system): (&str, &Value),
    previous: Option<Value>,
    mode: Option<&str>,
) -> BootOverrideReport {
    let wanted = previous.filter(Value::is_object).unwrap_or(json!({ENABLED: "Disabled"}));
    let failure =
        write(client, (path, system), wanted, mode).await.err().map(WriteError::into_text);
    let was_unused = is_network(&system["Boot"]) && system["Boot"][ENABLED] == "Once";
    BootOverrideReport { failure, was_unused, ..BootOverrideReport::default() }
}

/// Writes an override, and returns what the BMC then shows. Without `mode`, the present one stays.
///
/// The first request never has the mode: iLO refuses it, and iDRAC starts a BIOS job. A second one
/// has all three values, for AMI's BMCs that demand them, and Supermicro's that fall back to
/// Legacy.
async fn write(
    client: &mut RedfishClient<'_>,
    (path, system): (&str, &Value),
    mut wanted: Value,
    mode: Option<&str>,
) -> Result<Value, WriteError> {
    let before = &system["Boot"];
    let mode = mode.or(before[MODE].as_str());
    let has_mode =
        |now: &Value| mode.is_none() || now[MODE].as_str().or(before[MODE].as_str()) == mode;
    let mut patched = patch(client, (path, system), &wanted).await;
    let needs_mode = match &patched {
        Ok(now) => !has_mode(now),
        Err(error) => mode.is_some() && matches!(error, WriteError::Refused(_)),
    };
    if needs_mode {
        wanted[MODE] = json!(mode);
        if wanted[TARGET].is_null() && before[TARGET].is_string() {
            wanted[TARGET] = before[TARGET].clone();
        }
        // The first request may have changed the ETag.
        let system = client.get(path).await?;
        action_deadline::ensure_time_left(BMC_RESPONSE_S)?;
        patched = match (patched, patch(client, (path, &system), &wanted).await) {
            (Err(WriteError::Refused(first)), Err(WriteError::Refused(next))) if first != next => {
                Err(WriteError::Refused(format!("{first}; with the mode, {next}")))
            }
            (_, second) => second,
        };
    }
    let now = patched?;
    if is_network(&now) == is_network(&wanted) && has_mode(&now) {
        return Ok(now);
    }
    let shown = json!([now[TARGET], now[ENABLED], now[MODE]]).to_string();
    Err(WriteError::Unclear(format!("the BMC accepts the request, but shows {shown:.200}")))
}

fn has_values(shown: &Value, wanted: &Value) -> bool {
    wanted.as_object().into_iter().flatten().all(|(key, value)| shown[key] == *value)
}

/// Writes `Boot` and reads it back, because some BMCs accept values that they do not store.
async fn patch<'a>(
    client: &mut RedfishClient<'_>,
    (mut path, system): (&'a str, &'a Value),
    boot: &Value,
) -> Result<Value, WriteError> {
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
    if answer.status() == http::StatusCode::ACCEPTED {
        let task =
            location_path(&answer).or(answer.body()["@odata.id"].as_str().map(str::to_owned));
        wait_until_stored(client, path, task, (&system["Boot"], boot)).await?;
    }
    let now = client.get(path).await?["Boot"].clone();
    // Some BMCs store the values, and answer with an error all the same.
    if answer.status().is_success() || has_values(&now, boot) {
        return Ok(now);
    }
    let why = format!("the BMC answers {}", client.describe_response(&answer));
    let messages = answer.body()["error"]["@Message.ExtendedInfo"].as_array();
    let mut ids = messages.into_iter().flatten().filter_map(|it| it["MessageId"].as_str());
    match ids.any(|id| id.ends_with(IN_SELF_TEST)) {
        true => Err(WriteError::InSelfTest(why)),
        false => Err(WriteError::Refused(why)),
    }
}

/// Waits for a request that the BMC carries out later.
async fn wait_until_stored(
    client: &mut RedfishClient<'_>,
    path: &str,
    task: Option<String>,
    (before, wanted): (&Value, &Value),
) -> Result<(), WriteError> {
    // An earlier request may still set the network boot, so for a revert only a change is proof.
    let is_proof = is_network(wanted) || !has_values(before, wanted);
    let began = Instant::now();
    while began.elapsed() < TASK_TIMEOUT {
        if is_proof && has_values(&client.get(path).await?["Boot"], wanted) {
            return Ok(());
        }
        if let Some(task) = task.as_ref().filter(|task| *task != path) {
            let task = BmcTask::from_resource(task, &client.get_task(task).await?);
            if task.is_none_or(|task| task.phase != BmcTaskPhase::Running) {
                return Ok(());
            }
        }
        tokio::time::sleep(TASK_POLL_INTERVAL).await;
    }
    Err(WriteError::Unclear(format!("the BMC has not carried the request out in {TASK_TIMEOUT:?}")))
}
