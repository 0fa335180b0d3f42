//! Parses a page of an event log. iLO sends a whole log as one page, so each entry is cut down to
//! the fields that are shown before the next one is parsed.

use super::redfish_client::BodyReader;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use tiebeam_devices::event_log::REDFISH_FIELDS;

pub const ENTRIES_MAX: usize = 40_000;
const ENTRY_BYTES_MAX: usize = 1 << 20;

pub const READER: BodyReader = BodyReader { mib_max: 32, parse };

#[derive(Deserialize)]
struct Page {
    #[serde(rename = "Members", deserialize_with = "entries")]
    members: Vec<Value>,
    #[serde(rename = "Members@odata.count")]
    count: Option<u64>,
    #[serde(rename = "Members@odata.nextLink")]
    next: Option<String>,
    #[serde(rename = "@odata.nextLink")]
    other_next: Option<String>,
}

struct Entries;

impl<'de> Visitor<'de> for Entries {
    type Value = Vec<Value>;

    fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("a list of entries")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<Value>, A::Error> {
        let mut entries = Vec::new();
        while let Some(text) = list.next_element::<&RawValue>()? {
            if entries.len() == ENTRIES_MAX || text.get().len() > ENTRY_BYTES_MAX {
                return Err(Error::custom(format!(
                    "over {ENTRIES_MAX} entries, or one over 1 MiB"
                )));
            }
            let Ok(entry) = serde_json::from_str::<Map<_, _>>(text.get()) else { continue };
            let is_shown = |(key, value): &(String, Value)| {
                value.is_string() && REDFISH_FIELDS.contains(&&**key)
            };
            entries.push(entry.into_iter().filter(is_shown).collect());
        }
        Ok(entries)
    }
}

fn entries<'de, D: Deserializer<'de>>(list: D) -> Result<Vec<Value>, D::Error> {
    list.deserialize_seq(Entries)
}

fn parse(text: &str) -> Result<Value, String> {
    let usual = BodyReader::DEFAULT;
    let page: Page = match serde_json::from_str(text) {
        Ok(page) => page,
        // An error's description is no page, and neither is an empty log without `Members`.
        Err(_) if text.len() <= usual.mib_max << 20 => return (usual.parse)(text),
        Err(error) => return Err(format!("the log cannot be read: {error}")),
    };
    let next = page.next.or(page.other_next);
    let mut value = json!({"Members@odata.count": page.count, "Members@odata.nextLink": next});
    value["Members"] = page.members.into();
    Ok(value)
}
