//! Reads a BMC's event log by Redfish.

use super::redfish::{PAGES_MAX, collection_member_paths, get_linked_resource, next_page};
use super::redfish_client::RedfishClient;
use super::update_service_discovery::RedfishUpdateServiceResources;
use serde_json::Value;
use std::collections::BTreeSet;
use tiebeam_devices::check::{Failure, FailureKind};
use tiebeam_devices::event_log::{Entry, EventLog, Query, newest_first};
use tiebeam_devices::firmware::bmc_inventory::resource_id;

/// The ids that makers give to their log of hardware events, the most telling first.
const HARDWARE_LOGS: [&str; 7] =
    ["IML", "PlatformLog", "StandardLog", "SEL", "EventLog", "Log1", "ActiveLog"];

fn failure(why: String) -> Failure {
    FailureKind::Failed.into_failure(why)
}

pub async fn read(
    client: &mut RedfishClient<'_>,
    system: &Value,
    query: &Query,
) -> Result<EventLog, Failure> {
    let (logs, paths) = list_logs(client, system).await?;
    let find = |id: &str| logs.iter().position(|log| log.eq_ignore_ascii_case(id));
    let chosen = match &query.log {
        _ if logs.is_empty() => return Err(failure("the BMC lists no event log".to_owned())),
        None => HARDWARE_LOGS.into_iter().find_map(find).unwrap_or(0),
        Some(id) => {
            find(id).ok_or_else(|| failure(format!("`log`: give one of {}", logs.join(", "))))?
        }
    };
    let service = client.get(&paths[chosen]).await?;
    let mut entries =
        newest_first(read_newest_pages(client, &service["Entries"], query.limit).await?);
    entries.truncate(query.limit);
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

fn members(page: &Value) -> &[Value] {
    page["Members"].as_array().map_or(&[], Vec::as_slice)
}

/// Reads enough pages to have the newest `limit` entries. BMCs list them in either order, and a
/// whole log may take minutes.
async fn read_newest_pages(
    client: &mut RedfishClient<'_>,
    link: &Value,
    limit: usize,
) -> Result<Vec<Value>, Failure> {
    let mut page = get_linked_resource(client, link).await?;
    let Some(path) = link["@odata.id"].as_str().filter(|_| page.is_object()) else {
        return Err(failure("the log has no list of entries; see `log`".to_owned()));
    };
    let mut entries = members(&page).to_vec();
    let is_descending =
        entries.len() > 1 && newest_first(entries.clone()).first() == entries.first();
    let skip = page["Members@odata.count"].as_u64().unwrap_or(0).saturating_sub(limit as u64);
    // A BMC without `$skip` refuses or ignores it, and its pages are then read from the start.
    if !is_descending
        && skip > entries.len() as u64
        && let Ok(end) = client.get(&format!("{path}?$skip={skip}")).await
        && !members(&end).is_empty()
    {
        entries.extend_from_slice(members(&end));
        page = end;
    }
    let mut seen = BTreeSet::new();
    while let Some(next) = next_page(&page).filter(|next| seen.insert(next.clone())) {
        if is_descending && entries.len() >= limit || members(&page).is_empty() {
            break;
        }
        if seen.len() > PAGES_MAX {
            return Err(failure(format!("the newest entries are beyond page {PAGES_MAX}")));
        }
        page = client.get(&next).await?;
        entries.extend_from_slice(members(&page));
    }
    // A log that grows between two pages lists an entry twice.
    let mut seen = BTreeSet::new();
    entries.retain(|entry| seen.insert(entry.to_string()));
    Ok(entries)
}
