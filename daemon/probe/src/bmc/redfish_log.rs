//! Reads a BMC's event log by Redfish.

use super::redfish::{PAGES_MAX, collection_member_paths, get_linked_resource, next_page};
use super::redfish_client::RedfishClient;
use super::redfish_log_page::{ENTRIES_MAX, READER};
use super::update_service_discovery::RedfishUpdateServiceResources;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;
use tiebeam_devices::check::{Failure, FailureKind};
use tiebeam_devices::event_log::{Entry, EventLog, Query, newest_first};
use tiebeam_devices::firmware::bmc_inventory::resource_id;

/// The ids that makers give to their log of hardware events, the most telling first.
const HARDWARE_LOGS: [&str; 8] =
    ["IML", "PlatformLog", "StandardLog", "SEL", "SystemEventLog", "EventLog", "Log1", "ActiveLog"];
/// A long log may take nearly all of the job's minute.
const LIST_TIMEOUT: Duration = Duration::from_secs(55);

fn failure(why: String) -> Failure {
    FailureKind::Failed.into_failure(why)
}

pub async fn read(
    client: &mut RedfishClient<'_>,
    system: &Value,
    query: &Query,
) -> Result<EventLog, Failure> {
    let (logs, paths) = list_logs(client, system).await?;
    client.extend_timeout(LIST_TIMEOUT);
    let mut found = None;
    for at in candidates(&logs, query)? {
        let service = client.get(&paths[at]).await?;
        match read_newest_pages(client, &service["Entries"], query.limit).await? {
            Some(listed) if listed.is_empty() => found = found.or(Some((at, listed))),
            Some(listed) => {
                found = Some((at, listed));
                break;
            }
            None => {}
        }
    }
    let unlisted = || failure("the log has no list of entries; see `log`".to_owned());
    let (chosen, listed) = found.ok_or_else(unlisted)?;
    // A log that grows between two pages lists an entry twice.
    let mut seen = BTreeSet::new();
    let distinct = Vec::from_iter(listed.iter().filter(|entry| seen.insert(entry.to_string())));
    let mut entries = Vec::from_iter(newest_first(distinct).into_iter().take(query.limit).cloned());
    for link in entries.iter_mut().filter(|entry| entry.as_object().is_some_and(|it| it.len() == 1))
    {
        *link = get_linked_resource(client, link).await?;
    }
    let mut rows = Vec::new();
    for mut entry in entries.into_iter().filter(Value::is_object) {
        let login = client.conversation.login;
        entry["Message"] = entry["Message"].as_str().map(|text| login.mask_secret(text)).into();
        rows.push(Entry::from_redfish(&entry));
    }
    Ok(EventLog { log: logs[chosen].clone(), logs, rows })
}

/// The places of the logs to read, until one has entries.
fn candidates(logs: &[String], query: &Query) -> Result<Vec<usize>, Failure> {
    if logs.is_empty() {
        return Err(failure("the BMC lists no event log".to_owned()));
    }
    if let Some(name) = &query.log {
        let named = logs.iter().position(|log| log.eq_ignore_ascii_case(name));
        let unknown = || failure(format!("`log`: give one of {}", logs.join(", ")));
        return Ok(vec![named.ok_or_else(unknown)?]);
    }
    let with_id =
        |id| (0..logs.len()).filter(move |at| resource_id(&logs[*at]).eq_ignore_ascii_case(id));
    let mut known = Vec::from_iter(HARDWARE_LOGS.into_iter().flat_map(with_id));
    // Beside a system's `Log1`, the manager's is Supermicro's log of the BMC's own maintenance.
    known.retain(|at| logs[*at] != "manager/Log1");
    Ok(if known.is_empty() { vec![0] } else { known })
}

/// The names and paths of the logs. A name is the log's id, with a prefix if the id is taken.
async fn list_logs(
    client: &mut RedfishClient<'_>,
    system: &Value,
) -> Result<(Vec<String>, Vec<String>), Failure> {
    let mut bmc = RedfishUpdateServiceResources::fetch_from_bmc(client, system).await?;
    // One unreadable list must not hide the logs in the others.
    let mut error = bmc.read_manager(client).await.err();
    let chassis =
        get_linked_resource(client, &system["Links"]["Chassis"][0]).await.unwrap_or_default();
    let mut names = Vec::new();
    let mut paths = Vec::new();
    for (prefix, owner) in [("system", system), ("manager", &bmc.manager), ("chassis", &chassis)] {
        let listed = collection_member_paths(client, &owner["LogServices"]).await;
        error = error.or(listed.clone().err());
        for path in listed.unwrap_or_default() {
            let id = resource_id(&path).to_owned();
            if !paths.contains(&path) {
                names.push(if names.contains(&id) { format!("{prefix}/{id}") } else { id });
                paths.push(path);
            }
        }
    }
    error.filter(|_| names.is_empty()).map_or(Ok((names, paths)), Err)
}

fn take_members(page: &mut Value) -> Vec<Value> {
    page.get_mut("Members").and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default()
}

/// Reads enough pages to have the newest `limit` entries. BMCs list them in either order, and a
/// whole log may take minutes. Returns `None` if the log has no list.
async fn read_newest_pages(
    client: &mut RedfishClient<'_>,
    link: &Value,
    limit: usize,
) -> Result<Option<Vec<Value>>, Failure> {
    let Some(path) = link["@odata.id"].as_str() else { return Ok(None) };
    let mut page = client.get_with(path, READER).await?;
    if !page.is_object() {
        return Ok(None);
    }
    let mut entries = take_members(&mut page);
    let is_descending =
        entries.len() > 1 && *newest_first(Vec::from_iter(&entries))[0] == entries[0];
    let skip = page["Members@odata.count"].as_u64().unwrap_or(0).saturating_sub(limit as u64);
    // A BMC without `$skip` refuses or ignores it, and its pages are then read from the start.
    if !is_descending
        && skip > entries.len() as u64
        && let Ok(mut end) = client.get_with(&format!("{path}?$skip={skip}"), READER).await
        && !end["Members"][0].is_null()
    {
        entries.extend(take_members(&mut end));
        page = end;
    }
    let mut seen = BTreeSet::new();
    let mut count = 0;
    while let Some(next) = next_page(&page).filter(|next| seen.insert(next.clone())) {
        if is_descending && entries.len() >= limit || entries.len() == count {
            break;
        }
        count = entries.len();
        if seen.len() > PAGES_MAX || count > ENTRIES_MAX {
            return Err(failure(format!(
                "the newest entries are beyond page {}; read or clear the log in the BMC",
                seen.len() - 1
            )));
        }
        page = client.get_with(&next, READER).await?;
        entries.extend(take_members(&mut page));
    }
    Ok(Some(entries))
}
