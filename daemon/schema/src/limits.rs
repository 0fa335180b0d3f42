//! Limits on how a schema's references nest and multiply.
//!
//! The library follows references by recursion, and remembers no result for a number or a string.
//! A long chain of references therefore overflows the stack, and a few definitions that each name
//! the next one twice never finish.

use crate::subschemas::{self, DEFINITIONS, DESCENDING, IN_PLACE, REFERENCES};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The most subschemas that may apply to one value, one inside the other. A recursive schema needs
/// that many stack frames for each level of the value.
pub const NESTING_MAX: usize = 64;
/// The most subschemas that a schema may have once its references are written out.
pub const EXPANSION_MAX: usize = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exceeded {
    Nesting,
    Expansion,
}

/// Checks a schema without compiling it, because that may overflow the stack too.
///
/// # Errors
/// The limit that the schema exceeds.
pub fn check(schema: &Value) -> Result<(), Exceeded> {
    let mut walk = Walk { starts: vec![(schema, schema)], ..Walk::default() };
    walk.index(schema, schema);
    while let Some((start, resource)) = walk.starts.pop() {
        walk.visit(start, resource)?;
    }
    Ok(())
}

/// A subschema, and the resource against which its references resolve.
type Place<'a> = (&'a Value, &'a Value);

#[derive(Default)]
struct Walk<'a> {
    /// The subschemas that have an anchor or an `$id`, by that name.
    named: BTreeMap<&'a str, Place<'a>>,
    /// The subschemas that apply to a part of the value, and are not walked yet.
    starts: Vec<Place<'a>>,
    /// The subschemas whose parts have been added to `starts`.
    started: BTreeSet<*const Value>,
    /// The subschemas that are being applied to one value, outermost first.
    open: Vec<&'a Value>,
    steps: usize,
}

fn resource_of<'a>(schema: &'a Value, outer: &'a Value) -> &'a Value {
    if schema["$id"].as_str().is_some_and(|id| !id.starts_with('#')) { schema } else { outer }
}

/// The last segment of a URI. It is enough to find a resource, whatever the reference's base.
fn last_segment(uri: &str) -> &str {
    uri.rsplit(['/', '#']).find(|segment| !segment.is_empty()).unwrap_or_default()
}

impl<'a> Walk<'a> {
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

    fn visit(&mut self, schema: &'a Value, outer: &'a Value) -> Result<(), Exceeded> {
        self.steps += 1;
        if self.steps > EXPANSION_MAX {
            return Err(Exceeded::Expansion);
        }
        // The library ends a loop of references where it meets the same subschema again.
        if self.open.iter().any(|open| std::ptr::eq(*open, schema)) {
            return Ok(());
        }
        if self.open.len() == NESTING_MAX {
            return Err(Exceeded::Nesting);
        }
        let resource = resource_of(schema, outer);
        if self.started.insert(schema) {
            let parts = subschemas::under(schema, &DESCENDING);
            self.starts.extend(parts.into_iter().map(|part| (part, resource)));
        }
        let references = REFERENCES.iter().filter_map(|keyword| schema[*keyword].as_str());
        let mut next = Vec::from_iter(references.filter_map(|it| self.resolve(it, resource)));
        next.extend(subschemas::under(schema, &IN_PLACE).into_iter().map(|it| (it, resource)));
        self.open.push(schema);
        next.into_iter().try_for_each(|(schema, resource)| self.visit(schema, resource))?;
        self.open.pop();
        Ok(())
    }
}
