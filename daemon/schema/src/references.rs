//! Finds the subschemas that references point to.

use crate::subschemas::{self, DEFINITIONS, DESCENDING, IN_PLACE, REFERENCES};
use serde_json::Value;
use std::collections::BTreeMap;

/// A subschema, and the resource against which its references resolve.
pub type Place<'a> = (&'a Value, &'a Value);

#[derive(Default)]
pub struct References<'a> {
    /// The subschemas that have an anchor or an `$id`, by that name.
    named: BTreeMap<&'a str, Place<'a>>,
}

pub fn resource_of<'a>(schema: &'a Value, outer: &'a Value) -> &'a Value {
    if schema["$id"].as_str().is_some_and(|id| !id.starts_with('#')) { schema } else { outer }
}

/// The last segment of a URI. It is enough to find a resource, whatever the reference's base.
fn last_segment(uri: &str) -> &str {
    uri.rsplit(['/', '#']).find(|segment| !segment.is_empty()).unwrap_or_default()
}

impl<'a> References<'a> {
    pub fn new(schema: &'a Value) -> References<'a> {
        let mut references = References::default();
        references.index(schema, schema);
        references
    }

    /// What the references of this one subschema point to.
    pub fn targets(&self, schema: &Value, resource: &'a Value) -> Vec<Place<'a>> {
        let references = REFERENCES.iter().filter_map(|keyword| schema[*keyword].as_str());
        references.filter_map(|it| self.resolve(it, resource)).collect()
    }

    fn index(&mut self, schema: &'a Value, outer: &'a Value) {
        let resource = resource_of(schema, outer);
        for keyword in ["$id", "$anchor", "$dynamicAnchor"] {
            if let Some(name) = schema[keyword].as_str() {
                self.named.insert(last_segment(name), (schema, resource));
            }
        }
        for keywords in [&IN_PLACE[..], &DESCENDING, &DEFINITIONS] {
            subschemas::under(schema, keywords).into_iter().for_each(|it| self.index(it, resource));
        }
    }

    fn resolve(&self, reference: &str, resource: &'a Value) -> Option<Place<'a>> {
        let (uri, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let resource = if uri.is_empty() { resource } else { self.named.get(last_segment(uri))?.0 };
        match crate::decode_fragment(fragment) {
            name if !name.is_empty() && !name.starts_with('/') => self.named.get(&*name).copied(),
            pointer => Some((resource.pointer(&pointer)?, resource)),
        }
    }
}
