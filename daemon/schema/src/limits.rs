//! Limits on how a schema's references nest and multiply, and on the work of one check.
//!
//! The library follows references by recursion, and remembers no result for a number or a string.
//! A long chain of references therefore overflows the stack, and a few definitions that each name
//! the next one twice never finish.

use crate::references::{Place, References, resource_of};
use crate::subschemas::{self, DESCENDING, IN_PLACE};
use serde_json::Value;
use std::collections::BTreeSet;

/// The most subschemas that may apply to one value, one inside the other. A recursive schema needs
/// that many stack frames for each level of the value.
pub const NESTING_MAX: usize = 64;
/// The most subschemas that a schema may have once its references are written out.
pub const EXPANSION_MAX: usize = 1_000_000;

/// The most reads of a value in one check. They take under a second.
pub const STEPS_MAX: usize = 20_000_000;
/// Nodes of earlier releases repeat each check that passed, on a stack of 2 MiB.
pub const STACK_BYTES_MAX: usize = 1536 << 10;
/// The stack that a thread needs for a check. A stored schema may have a chain of thousands of
/// references, along which the meter sees nothing.
pub const THREAD_STACK_BYTES: usize = 16 << 20;
/// The library passes about this many empty subschemas in the time of one step.
const SUBSCHEMAS_PER_STEP: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exceeded {
    Nesting,
    Expansion,
    Steps,
    Stack,
}

/// The limits for checks against one schema, which may be older than [`NESTING_MAX`].
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    widest: Result<usize, Exceeded>,
}

impl Budget {
    pub fn of(schema: &Value) -> Budget {
        Budget { widest: widest_expansion(schema, usize::MAX) }
    }

    /// Runs `check`, which calls this crate, and unwinds out of it at a limit.
    ///
    /// # Errors
    /// The limit that the check exceeds.
    pub fn run<T>(self, check: impl FnOnce() -> T) -> Result<T, Exceeded> {
        // A subschema that never reads the value is not counted, so each part pays in advance.
        crate::meter::run(1 + self.widest? / SUBSCHEMAS_PER_STEP, check)
    }
}

/// Checks a new schema without compiling it, because that may overflow the stack too.
///
/// # Errors
/// The limit that the schema exceeds.
pub fn check(schema: &Value) -> Result<(), Exceeded> {
    widest_expansion(schema, NESTING_MAX).map(drop)
}

/// The most subschemas that apply to one value.
fn widest_expansion(schema: &Value, nesting_max: usize) -> Result<usize, Exceeded> {
    let (references, starts) = (References::new(schema), vec![(schema, schema)]);
    let mut walk = Walk { references, starts, nesting_max, ..Walk::default() };
    let mut widest = 0;
    while let Some((start, resource)) = walk.starts.pop() {
        let before = walk.steps;
        walk.visit(start, resource)?;
        widest = widest.max(walk.steps - before);
    }
    Ok(widest)
}

#[derive(Default)]
struct Walk<'a> {
    references: References<'a>,
    /// The subschemas that apply to a part of the value, and are not walked yet.
    starts: Vec<Place<'a>>,
    /// The subschemas whose parts have been added to `starts`.
    started: BTreeSet<*const Value>,
    /// The subschemas that are being applied to one value.
    open: BTreeSet<*const Value>,
    nesting_max: usize,
    steps: usize,
}

impl<'a> Walk<'a> {
    fn visit(&mut self, schema: &'a Value, outer: &'a Value) -> Result<(), Exceeded> {
        self.steps += 1;
        if self.steps > EXPANSION_MAX {
            return Err(Exceeded::Expansion);
        }
        // The library ends a loop of references where it meets the same subschema again.
        if !self.open.insert(schema) {
            return Ok(());
        }
        if self.open.len() > self.nesting_max {
            return Err(Exceeded::Nesting);
        }
        let resource = resource_of(schema, outer);
        if self.started.insert(schema) {
            let parts = subschemas::under(schema, &DESCENDING);
            self.starts.extend(parts.into_iter().map(|part| (part, resource)));
        }
        let mut next = self.references.targets(schema, resource);
        next.extend(subschemas::under(schema, &IN_PLACE).into_iter().map(|it| (it, resource)));
        next.into_iter().try_for_each(|(schema, resource)| self.visit(schema, resource))?;
        self.open.remove(&std::ptr::from_ref(schema));
        Ok(())
    }
}
