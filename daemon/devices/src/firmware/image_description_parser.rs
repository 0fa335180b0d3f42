//! Parses image metadata, both in Tiebeam's own format and in that of HPE's Firmware Action
//! Service.

use super::image::FirmwareImageMetadata;
use serde_json::{Value, json};
use tiebeam_core::config::tree::merge_patch;
use tiebeam_proto::json::one_or_many;
use tiebeam_proto::yaml::{self, Content, Node};

const LIST_FIELDS: [&str; 10] = [
    "fits/classes",
    "fits/ids",
    "fits/makers",
    "fits/models",
    "fits/pci",
    "fits/systems",
    "fits/targets",
    "fits/types",
    "needs/power",
    "tags",
];

/// An image in a package, before its file is read.
#[derive(Clone, Debug, PartialEq)]
pub struct FirmwareManifestEntry {
    /// The image's name, if the description gives one.
    pub name: Option<String>,
    /// The file's path, relative to the description's directory.
    pub file: String,
    /// The image's fields, validated by [`FirmwareImageMetadata::parse`].
    pub fields: Value,
    /// What the description says, or fails to say, that makes the image fit more than it seems.
    pub warnings: Vec<String>,
}

/// Whether a file is JSON of another kind, as opposed to a description with a fault.
pub fn is_other_json(bytes: &[u8]) -> bool {
    let keys = ["component", "file", "fileName", "firmwareVersion", "fits"];
    serde_json::from_str(&tiebeam_proto::pem::text(bytes)).is_ok_and(|all: Value| {
        let all = all.get("images").unwrap_or(&all);
        let entries = one_or_many(all);
        !entries.iter().any(|entry| keys.iter().any(|key| entry.get(key).is_some()))
    })
}

/// Parses a JSON file that contains one firmware image description or a list of them.
///
/// # Errors
/// Returns the error of the first invalid description.
pub fn parse_image_descriptions(bytes: &[u8]) -> Result<Vec<FirmwareManifestEntry>, String> {
    let text = tiebeam_proto::pem::text(bytes);
    let mut all = yaml::read_json(&text).map_err(|why| format!("no JSON: {why}"))?;
    if let Content::Map(members) = &mut all.content
        && let Some(at) = members.iter().position(|(name, _)| name.text == "images")
    {
        all = members.swap_remove(at).1;
    }
    let nodes = match all.content {
        Content::List(list) if !list.is_empty() => list,
        _ => vec![all],
    };
    let read_one = |mut node: Node| {
        node.stringify_scalars_at(&["/fits", "/model", "/models", "/tag", "/tags"]);
        parse_image_description(node.to_value().map_err(|why| why.to_string())?)
    };
    nodes.into_iter().map(read_one).collect()
}

fn parse_image_description(given: Value) -> Result<FirmwareManifestEntry, String> {
    let (own, warnings) = match given {
        Value::Object(keys) if !given["firmwareVersion"].is_null() => {
            super::fas_description::convert(keys)
        }
        own => (own, Vec::new()),
    };
    let mut fields = merge_patch(None, &own);
    let map = fields.as_object_mut().filter(|map| map.contains_key("version"));
    let map = map.ok_or("`version` is missing")?;
    let mut text = |key: &str| Some(map.remove(key)?.as_str()?.to_owned());
    let name = text("name");
    let file = text("file").ok_or("`file` must name the image's file")?;
    if let Some(Err(why)) = name.as_deref().map(tiebeam_inventory::name_validation::validate_name) {
        return Err(format!("`name` of the description: {why}"));
    }
    normalise_list_fields(&mut fields);
    FirmwareImageMetadata::parse(&fields).map_err(|error| error.message)?;
    Ok(FirmwareManifestEntry { name, file, fields, warnings })
}

/// Converts list fields into lists of strings. For example, `ids: 159` becomes `["159"]`, and
/// `power: [on]`, which YAML reads as true, becomes `["on"]`.
pub fn normalise_list_fields(fields: &mut Value) {
    for field in LIST_FIELDS {
        let Some(list) = fields.pointer_mut(&format!("/{field}")) else { continue };
        let text = |item: Value| match item {
            Value::Bool(is_on) => json!(if is_on { "on" } else { "off" }),
            Value::Number(number) => json!(number.to_string()),
            Value::String(word) if field == "needs/power" => json!(word.to_lowercase()),
            other => other,
        };
        *list = match list.take() {
            Value::Null => Value::Null,
            Value::Array(items) => items.into_iter().map(text).collect(),
            single => json!([text(single)]),
        };
    }
}
