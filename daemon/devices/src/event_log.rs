//! A BMC's event log, in one form for Redfish and IPMI.

use crate::check::{sanitize_line, sanitized_string};
use crate::firmware::bmc_inventory::resource_id;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::borrow::Borrow;
use tiebeam_proto::natural;
use tiebeam_proto::time::Time;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// The id of a Redfish log service. The default is the log of hardware events.
    pub log: Option<String>,
    pub limit: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventLog {
    /// The log that was read.
    pub log: String,
    /// All logs of the BMC.
    pub logs: Vec<String>,
    /// The newest entry comes first.
    pub rows: Vec<Entry>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub id: String,
    /// The time by the BMC's clock.
    pub time: Option<Time>,
    /// IPMI has no severity.
    pub severity: Option<String>,
    pub message: String,
}

/// The fields that [`Entry::from_redfish`] reads.
pub const REDFISH_FIELDS: [&str; 9] = [
    "@odata.id",
    "Id",
    "Created",
    "EventTimestamp",
    "Severity",
    "Message",
    "SensorType",
    "EntryCode",
    "MessageId",
];

impl Entry {
    /// Reads a Redfish `LogEntry`, or a bare link to one.
    pub fn from_redfish(resource: &Value) -> Entry {
        let text = |key: &str| sanitized_string(&resource[key]);
        let from_link = || text("@odata.id").map(|path| resource_id(&path).to_owned());
        // Some BMCs leave the zone out.
        let parse = |time: String| Time::parse(&time).or_else(|| Time::parse(&format!("{time}Z")));
        let parts = ["SensorType", "EntryCode", "MessageId"].into_iter().filter_map(text);
        Entry {
            id: text("Id").or_else(from_link).unwrap_or_default(),
            time: ["Created", "EventTimestamp"].into_iter().filter_map(text).find_map(parse),
            severity: text("Severity").map(|word| word.to_lowercase()),
            message: text("Message").unwrap_or_else(|| Vec::from_iter(parts).join(": ")),
        }
    }

    /// Reads a line of `ipmitool sel list`: the id, date and time, then the event's parts.
    pub fn from_ipmitool(line: &str) -> Option<Entry> {
        let cells = Vec::from_iter(line.split('|').map(str::trim));
        let (id, time, parts) = match &cells[..] {
            [id, date, time, parts @ ..] if date.contains('/') || date.starts_with("Pre-Init") => {
                (id, parse_ipmitool_time(date, time), parts)
            }
            [id, parts @ ..] if !parts.is_empty() => (id, None, parts),
            _ => return None,
        };
        let parts = Vec::from_iter(parts.iter().copied().filter(|part| !part.is_empty()));
        let message = sanitize_line(&parts.join(": "));
        Some(Entry { id: sanitize_line(id), time, severity: None, message })
    }
}

/// ipmitool 1.8.18 prints `12/29/2026` and `08:15:00`, and 1.8.19 `12/29/26` and `08:15:00 UTC`.
fn parse_ipmitool_time(date: &str, time: &str) -> Option<Time> {
    let [month, day, year] = Vec::from_iter(date.split('/'))[..] else { return None };
    let year = match year.parse::<u32>().ok()? {
        short @ ..70 => 2000 + short,
        short @ 70..100 => 1900 + short,
        year => year,
    };
    Time::parse(&format!("{year}-{month}-{day}T{}Z", time.get(..8)?))
}

/// By how many neighbours the times rise more often than they fall.
fn trend(resources: &[impl Borrow<Value>]) -> i64 {
    let entries = resources.iter().map(|one| Entry::from_redfish(one.borrow()));
    let times = Vec::from_iter(entries.filter_map(|entry| entry.time));
    times.windows(2).map(|pair| pair[1].cmp(&pair[0]) as i64).sum()
}

/// Orders Redfish entries, the newest first. They are not sorted by time, because a BMC's clock
/// jumps. The times only choose between the orders of the ids and of the list, and the direction.
pub fn newest_first<T: Borrow<Value> + Clone>(listed: Vec<T>) -> Vec<T> {
    let mut by_id = listed.clone();
    by_id.sort_by_cached_key(|resource| natural::key(&Entry::from_redfish(resource.borrow()).id));
    let mut ordered =
        if trend(&listed).abs() > trend(&by_id).abs().max(1) { listed } else { by_id };
    // A single step back is more likely a clock that was reset.
    if trend(&ordered) >= -1 {
        ordered.reverse();
    }
    ordered
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn ipmitool_lines_of_both_versions_are_read() {
        let time = Time::parse("2026-12-29T08:15:00Z");
        let cases = [
            ("  1a | 12/29/2026 | 08:15:00 | Fan #0x30 | Asserted", time, "Fan #0x30: Asserted"),
            ("  1a | 12/29/26 | 08:15:00 UTC | Fan |  | Asserted", time, "Fan: Asserted"),
            ("  1a |  Pre-Init  |0000000012| Fan | Asserted", None, "Fan: Asserted"),
            ("  1a | OEM record e0 | 0102", None, "OEM record e0: 0102"),
        ];
        for (line, time, message) in cases {
            let entry = Entry::from_ipmitool(line).unwrap();
            assert_eq!((&*entry.id, entry.time, &*entry.message), ("1a", time, message));
        }
        assert_eq!(Entry::from_ipmitool("SEL has no entries"), None);
    }

    #[test]
    fn the_order_survives_wrapped_ids_and_a_wrong_clock() {
        let cases = [
            ([(98, 2023), (99, 2024), (1, 2025), (2, 2026)], [2, 1, 99, 98]),
            ([(1, 2036), (2, 2024), (3, 2025), (4, 2026)], [4, 3, 2, 1]),
            ([(1, 2024), (10, 1970), (2, 2025), (3, 2026)], [10, 3, 2, 1]),
            ([(1, 2026), (2, 2025), (3, 2024), (4, 2023)], [1, 2, 3, 4]),
        ];
        let entry = |(id, year): (u32, u32)| {
            let created = format!("{year}-01-01T00:00:00");
            json!({"Id": id.to_string(), "Created": created})
        };
        for (log, ids) in cases {
            let found =
                newest_first(log.map(entry).into()).into_iter().map(|one| one["Id"].clone());
            assert_eq!(Vec::from_iter(found), ids.map(|id| id.to_string()));
        }
    }
}
