//! Validates a request, and turns its filters into a job's parameters. A filter that is not
//! understood is refused, because leaving it out would select more machines.

use super::calls::Calls;
use super::format::{NIL, text, without_nulls};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_inventory::name_validation::is_valid_identifier;
use tiebeam_inventory::xname;
use tiebeam_proto::{RpcError, yaml};

pub type Keys = &'static [(&'static str, Kind)];

/// The type of a key. A `Text` has its default.
#[derive(Clone, Copy)]
pub enum Kind {
    Flag,
    Names,
    Seconds,
    Section(Keys),
    Text(Option<&'static str>),
}

use Kind::{Flag, Names, Seconds, Section, Text};

const COMPONENTS: (&str, Kind) = (
    "stateComponentFilter",
    Section(&[("xnames", Names), ("partitions", Names), ("groups", Names), ("deviceTypes", Names)]),
);
const HARDWARE: (&str, Kind) =
    ("inventoryHardwareFilter", Section(&[("manufacturer", Text(None)), ("model", Text(None))]));
const TARGETS: (&str, Kind) = ("targetFilter", Section(&[("targets", Names)]));
const IMAGE: Keys = &[("imageID", Text(Some(NIL))), ("overrideImage", Flag)];
const COMMAND: Keys = &[
    ("version", Text(Some("latest"))),
    ("tag", Text(Some("default"))),
    ("overrideDryrun", Flag),
    ("restoreNotPossibleOverride", Flag),
    ("overwriteSameImage", Flag),
    ("timeLimit", Seconds),
    ("description", Text(Some(""))),
];

pub const ACTION: Keys = &[
    COMPONENTS,
    HARDWARE,
    TARGETS,
    ("imageFilter", Section(IMAGE)),
    ("command", Section(COMMAND)),
];
pub const SNAPSHOT: Keys =
    &[COMPONENTS, HARDWARE, TARGETS, ("name", Text(None)), ("expirationTime", Text(None))];

/// Reads a body, and fills in the defaults.
pub fn parse(keys: Keys, body: &[u8]) -> Result<Value, RpcError> {
    let invalid =
        |why: &dyn std::fmt::Display| RpcError::invalid("body", format!("no JSON: {why}"));
    let node = yaml::read_json(&tiebeam_proto::pem::text(body)).map_err(|why| invalid(&why))?;
    match node.to_value().map_err(|why| invalid(&why))? {
        given @ Value::Object(_) => {
            let request = complete(keys, &given)?;
            if request["command"]["overrideDryrun"] == true {
                refuse_empty_filters(&given)?;
            }
            Ok(request)
        }
        _ => Err(RpcError::invalid("body", "give a JSON object")),
    }
}

/// Checks the keys of an object, and fills in their defaults.
pub fn complete(keys: Keys, given: &Value) -> Result<Value, RpcError> {
    let known = Vec::from_iter(keys.iter().map(|(key, _)| *key));
    for (key, _) in given.as_object().into_iter().flatten() {
        check_key(key, &known)?;
    }
    let mut whole = json!({});
    for (key, kind) in keys {
        let value = &given[key];
        let is_name = |name: &Value| !text(name).trim().is_empty();
        let wrong = |what: &str| Err(RpcError::invalid(key, format!("give {what}")));
        whole[key] = match (kind, value) {
            (Section(keys), Value::Null | Value::Object(_)) => complete(keys, value)?,
            (Section(_), _) => return wrong("an object"),
            (Flag, Value::Null | Value::Bool(_)) => json!(*value == true),
            (Flag, _) => return wrong("true or false"),
            (Names | Seconds, Value::Null) => Value::Null,
            (Names, Value::Array(names)) if names.iter().all(is_name) => value.clone(),
            (Names, _) => return wrong("a list of names"),
            (Seconds, _) if value.is_u64() => json!(value.as_u64().filter(|seconds| *seconds > 0)),
            (Seconds, _) => return wrong("a whole number of seconds"),
            (Text(default), Value::Null | Value::String(_)) => {
                json!(value.as_str().filter(|text| !text.is_empty()).or(*default))
            }
            (Text(_), _) => return wrong("a string"),
        };
    }
    Ok(without_nulls(whole))
}

fn check_key(key: &str, known: &[&str]) -> Result<(), RpcError> {
    match known {
        _ if known.contains(&key) => Ok(()),
        [] => Err(RpcError::invalid(key, "this route does not take it; leave it out")),
        _ => Err(RpcError::invalid(key, format!("this key is unknown; give {}", known.join(", ")))),
    }
}

pub fn parse_query(query: &str, known: &[&str]) -> Result<BTreeMap<String, String>, RpcError> {
    let pairs = form_urlencoded::parse(query.as_bytes()).into_owned();
    pairs.map(|(key, value)| check_key(&key, known).map(|()| (key, value))).collect()
}

/// Refuses empty `xnames`, an empty `imageID`, and a filter that has only empty values. The service
/// reads those as "all", but they usually come from a script whose search has found nothing.
fn refuse_empty_filters(given: &Value) -> Result<(), RpcError> {
    let is_empty = |value: &Value| [Value::Null, json!(""), json!([])].contains(value);
    let filters = [COMPONENTS.0, HARDWARE.0, TARGETS.0, "imageFilter"];
    for filter in filters.iter().filter_map(|key| given[key].as_object()) {
        for (key, _) in filter.iter().filter(|(_, value)| is_empty(value)) {
            if key == "xnames" || key == "imageID" || filter.values().all(is_empty) {
                return Err(RpcError::invalid(key, "it is empty; leave it out to select all"));
            }
        }
    }
    Ok(())
}

/// The parameters that select what the request's filters select. Some may be null.
pub async fn selection(calls: &Calls, request: &Value) -> super::Result<Value> {
    let list =
        |filter: &str, key: &str| request[filter][key].as_array().filter(|all| !all.is_empty());
    let targets = list(TARGETS.0, "targets");
    if targets.into_iter().flatten().any(|target| text(target).contains('*')) {
        return Err(RpcError::invalid("targets", "give whole names, without `*`").into());
    }
    let devices = match list(COMPONENTS.0, "xnames") {
        Some(xnames) => devices_of(calls, xnames).await?,
        None => vec!["all".to_owned()],
    };
    let filter = without_nulls(json!({
        "groups": list(COMPONENTS.0, "groups"),
        "partitions": list(COMPONENTS.0, "partitions"),
        "types": list(COMPONENTS.0, "deviceTypes"),
        "maker": request[HARDWARE.0]["manufacturer"],
        "model": request[HARDWARE.0]["model"],
    }));
    Ok(json!({"devices": devices, "targets": targets, "filter": filter, "fas_request": request}))
}

/// A BMC with several nodes is registered as those nodes, so its xname stands for them.
async fn devices_of(calls: &Calls, xnames: &[Value]) -> super::Result<Vec<String>> {
    let known = calls.devices().await?;
    let mut nodes = BTreeMap::<String, Vec<String>>::new();
    for name in known.keys() {
        if let Some(bmc) = xname::bmc_of_node(name).filter(|bmc| !known.contains_key(*bmc)) {
            nodes.entry(bmc.to_lowercase()).or_default().push(name.clone());
        }
    }
    let mut devices = Vec::new();
    for name in xnames.iter().map(text) {
        if name == "all" || !is_valid_identifier(name, 63) {
            return Err(
                RpcError::invalid("xnames", format!("{name:.63} is no device's name")).into()
            );
        }
        devices.extend(nodes.get(&name.to_lowercase()).cloned().unwrap_or(vec![name.to_owned()]));
    }
    Ok(devices)
}
