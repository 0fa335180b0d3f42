//! The service's ids and times. An id is a UUID of version 8 (RFC 9562). Those of actions and
//! operations begin with the job's node and end with its sequence number, so no table is needed.

use serde_json::{Value, json};
use tiebeam_inventory::hostlist;
use tiebeam_proto::canonical;

pub const NIL: &str = "00000000-0000-0000-0000-000000000000";

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// The names in a host list such as `n[1-4]`.
pub fn names(list: &Value) -> Vec<String> {
    hostlist::expand(text(list)).unwrap_or_default()
}

/// Omits the members that are null, as the service does.
pub fn without_nulls(mut object: Value) -> Value {
    if let Some(members) = object.as_object_mut() {
        members.retain(|_, value| !value.is_null());
    }
    object
}

/// A record's time as Go prints it: `2026-12-29 08:15:00.000000 +0000 UTC`.
pub fn time(rfc3339: &Value) -> Option<String> {
    Some(rfc3339.as_str()?.replace('T', " ").replace('Z', " +0000 UTC"))
}

fn hash(value: &Value) -> String {
    canonical::hex(&canonical::digest(value))
}

/// Takes 30 hex digits.
fn uuid(hex: &str) -> String {
    format!("{}-{}-8{}-8{}-{}", &hex[..8], &hex[8..12], &hex[12..15], &hex[15..18], &hex[18..30])
}

fn job_uuid(job: &str, middle: &str) -> String {
    let (node, sequence) = job.split_once('.').unwrap_or_default();
    let [node, sequence] = [node, sequence].map(|number| number.parse::<u64>().unwrap_or(0));
    uuid(&format!("{node:08x}{middle:0<10.10}{sequence:012x}"))
}

pub fn action_id(job: &str) -> String {
    job_uuid(job, "")
}

pub fn operation_id(job: &str, device: &str, target: &str) -> String {
    job_uuid(job, &hash(&json!([device, target])))
}

/// The id of an image or a snapshot.
pub fn name_id(name: Option<&str>) -> String {
    name.map_or(NIL.to_owned(), |name| uuid(&hash(&json!(name))))
}

/// The job of an action or an operation.
pub fn job_id(id: &str) -> Option<String> {
    let number = |hex: &str| u64::from_str_radix(hex, 16).ok().filter(|number| *number > 0);
    let [node, _, _, _, sequence] = Vec::from_iter(id.split('-'))[..] else { return None };
    Some(format!("{}.{}", number(node)?, number(sequence)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_leads_back_to_its_job() {
        assert_eq!(action_id("11.57"), "0000000b-0000-8000-8000-000000000039");
        let [bios, bmc] = ["BIOS", "BMC"].map(|target| operation_id("11.57", "n1", target));
        assert_ne!(bios, bmc);
        assert_eq!(job_id(&bios).as_deref(), Some("11.57"));
        assert_eq!([NIL, "11.57", "é----"].map(job_id), [None, None, None]);
    }
}
