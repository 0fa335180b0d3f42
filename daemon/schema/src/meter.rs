//! Counts the work of a check, and stops a check that is over its budget.
//!
//! The library has no limit and no way to cancel. But it reads values only through a trait, so each
//! read can be counted here, and can unwind out of the library.

use crate::limits::{Exceeded, STACK_BYTES_MAX, STEPS_MAX};
use jsonschema::JsonType;
use jsonschema::json::{self, Array, Json, Node, NodeIdentity, Object, SerdeJson};
use serde_json::{Map, Number, Value};
use std::borrow::Cow;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// The library keeps all errors in memory. These weights limit them to about 100 MB.
const ERROR_STEPS: usize = 200;
const ERROR_BYTES_PER_STEP: usize = 2;
const TEXT_BYTES_PER_STEP: usize = 16;

#[derive(Clone, Copy)]
struct Meter {
    steps_left: usize,
    part_steps: usize,
    error_steps: usize,
    stack_start: usize,
}

thread_local! {
    static METER: Cell<Option<Meter>> = const { Cell::new(None) };
}

fn stack_address() -> usize {
    let marker = 0_u8;
    std::ptr::from_ref(std::hint::black_box(&marker)).addr()
}

/// Runs `check` within the limits. Each visit of a key or an item costs `part_steps`.
pub fn run<T>(part_steps: usize, check: impl FnOnce() -> T) -> Result<T, Exceeded> {
    let meter = Meter {
        steps_left: STEPS_MAX,
        part_steps,
        error_steps: ERROR_STEPS,
        stack_start: stack_address(),
    };
    let outer = METER.replace(Some(meter));
    let result = catch_unwind(AssertUnwindSafe(check));
    METER.set(outer);
    result.map_err(|payload| *payload.downcast().unwrap_or_else(|panic| resume_unwind(panic)))
}

/// Each error has a copy of its place in the value, and may have one of its keyword.
pub fn weigh_errors(schema: &Value, value: &Value) {
    let Some(meter) = METER.get() else { return };
    let error_steps = ERROR_STEPS
        + longest_path(value) / ERROR_BYTES_PER_STEP
        + 2 * largest_copied_keyword(schema);
    METER.set(Some(Meter { error_steps, ..meter }));
}

fn longest_path(value: &Value) -> usize {
    let items = value.as_array().into_iter().flatten().map(longest_path);
    let members = value.as_object().into_iter().flatten();
    items.chain(members.map(|(key, part)| key.len() + longest_path(part))).max().unwrap_or(0)
}

fn largest_copied_keyword(schema: &Value) -> usize {
    let items = schema.as_array().into_iter().flatten().map(largest_copied_keyword);
    let members = schema.as_object().into_iter().flatten().map(|(key, part)| match &**key {
        "const" | "enum" | "not" | "pattern" | "required" => part.to_string().len(),
        _ => largest_copied_keyword(part),
    });
    items.chain(members).max().unwrap_or(0)
}

fn charge(steps: usize) {
    let Some(meter) = METER.get() else { return };
    if meter.stack_start.abs_diff(stack_address()) > STACK_BYTES_MAX {
        resume_unwind(Box::new(Exceeded::Stack));
    }
    match meter.steps_left.checked_sub(steps) {
        Some(steps_left) => METER.set(Some(Meter { steps_left, ..meter })),
        None => resume_unwind(Box::new(Exceeded::Steps)),
    }
}

fn visit(part: &Value) -> Counted<'_> {
    charge(METER.get().map_or(0, |meter| meter.part_steps));
    Counted(part)
}

fn visit_member<'a>((key, part): (&'a String, &'a Value)) -> (&'a str, Counted<'a>) {
    charge(key.len() / TEXT_BYTES_PER_STEP);
    (key, visit(part))
}

/// The same values as [`SerdeJson`]. Outside of [`run`], nothing is counted.
pub struct Metered;

impl Json for Metered {
    type Node<'a> = Counted<'a>;
    type PreparedKey = String;
    type StringBuffer = Value;

    const KEYS_PER_LOOKUP: usize = SerdeJson::KEYS_PER_LOOKUP;

    fn prepare_key(key: &str) -> String {
        key.to_owned()
    }

    fn with_string_node<T>(buffer: &mut Value, text: &str, f: impl FnOnce(Counted<'_>) -> T) -> T {
        SerdeJson::with_string_node(buffer, text, |value| f(Counted(value)))
    }
}

#[derive(Clone, Copy)]
pub struct Counted<'a>(pub &'a Value);

impl<'a> Counted<'a> {
    fn read(self) -> &'a Value {
        charge(1);
        self.0
    }
}

impl<'a> Node<'a, Metered> for Counted<'a> {
    type Object = &'a Map<String, Value>;
    type Array = &'a [Value];
    type Number = &'a Number;

    fn as_object(&self) -> Option<Self::Object> {
        self.read().as_object()
    }

    fn as_array(&self) -> Option<Self::Array> {
        self.read().as_array().map(Vec::as_slice)
    }

    fn as_string(&self) -> Option<Cow<'a, str>> {
        let text = self.read().as_str()?;
        charge(text.len() / TEXT_BYTES_PER_STEP);
        Some(text.into())
    }

    fn as_number(&self) -> Option<Self::Number> {
        self.read().as_number()
    }

    fn as_boolean(&self) -> Option<bool> {
        self.read().as_bool()
    }

    fn is_null(&self) -> bool {
        self.read().is_null()
    }

    fn json_type(&self) -> JsonType {
        Node::<SerdeJson>::json_type(&self.read())
    }

    fn equals_value(&self, expected: &Value) -> bool {
        json::cmp::equal(self.read(), expected)
    }

    /// The library calls this for each error that it builds.
    fn to_value(&self) -> Cow<'a, Value> {
        charge(METER.get().map_or(0, |meter| meter.error_steps));
        Cow::Borrowed(self.0)
    }

    fn identity(&self) -> Option<NodeIdentity> {
        Node::<SerdeJson>::identity(&self.read())
    }
}

type Mapped<I, T> = std::iter::Map<I, fn(<I as Iterator>::Item) -> T>;

impl<'a> Object<'a, Metered> for &'a Map<String, Value> {
    type Node = Counted<'a>;
    type MemberName = &'a str;
    type MembersIter = Mapped<serde_json::map::Iter<'a>, (&'a str, Counted<'a>)>;

    fn len(&self) -> usize {
        Map::len(self)
    }

    fn get(&self, key: &String) -> Option<Counted<'a>> {
        charge(1);
        Map::get(self, key).map(visit)
    }

    fn members(&self) -> Self::MembersIter {
        self.iter().map(visit_member)
    }
}

impl<'a> Array<'a, Metered> for &'a [Value] {
    type Node = Counted<'a>;
    type ElementsIter = Mapped<std::slice::Iter<'a, Value>, Counted<'a>>;

    fn len(&self) -> usize {
        <[Value]>::len(self)
    }

    fn elements(&self) -> Self::ElementsIter {
        self.iter().map(visit)
    }

    fn is_unique(&self) -> bool {
        charge(<[Value]>::len(self));
        json::unique::is_unique(self)
    }
}
