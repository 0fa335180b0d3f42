//! YAML as Ansible writes it. Both use libyaml's emitter, so quotes and line breaks are the same.

use super::{is_list, members};
use crate::error::invalid;
use fancy_regex::Regex;
use libyaml_safer::{Emitter, Encoding, Event, MappingStyle, ScalarStyle, SequenceStyle};
use minijinja::value::{Kwargs, ValueKind};
use minijinja::{Error, Value};
use std::sync::LazyLock;

/// The words that YAML 1.1 reads as another type than a string: <https://yaml.org/type/>.
static OTHER_TYPE: LazyLock<Regex> = LazyLock::new(|| {
    let forms = [
        "|~|=|<<|[Nn]ull|NULL",
        "[Yy]es|YES|[Nn]o|NO|[Tt]rue|TRUE|[Ff]alse|FALSE|[Oo]n|ON|[Oo]ff|OFF",
        "[-+]?(0b[01_]+|0[0-7_]*|0x[0-9a-fA-F_]+|[1-9][0-9_]*(:[0-5]?[0-9])*)",
        r"([-+]?[0-9][0-9_]*\.|\.[0-9])[0-9_]*([eE][-+][0-9]+)?",
        r"[-+]?[0-9][0-9_]*(:[0-5]?[0-9])+\.[0-9_]*|[-+]?\.([Ii]nf|INF)|\.(nan|NaN|NAN)",
        r"\d{4}-\d\d-\d\d",
        r"\d{4}-\d\d?-\d\d?([Tt]|[ \t]+)\d\d?:\d\d:\d\d(\.\d*)?([ \t]*(Z|[-+]\d\d?(:\d\d)?))?",
    ];
    Regex::new(&format!("^({})$", forms.join("|"))).expect("the pattern is valid")
});

fn is_scalar(value: &Value) -> bool {
    value.kind() != ValueKind::Map && !is_list(value)
}

fn scalar(value: &Value) -> Event {
    let text = value.to_string();
    let plain = |text: &str| Event::scalar(None, None, text, true, false, ScalarStyle::Plain);
    match value.kind() {
        ValueKind::None => plain("null"),
        ValueKind::Bool => plain(&text.to_lowercase()),
        // YAML 1.1 reads a number with an exponent and no point as a string.
        ValueKind::Number if !text.contains('.') => plain(&text.replace('e', ".0e")),
        ValueKind::Number => plain(&text),
        _ => {
            let may_be_plain = !OTHER_TYPE.is_match(text.as_str()).unwrap_or(true);
            Event::scalar(None, None, &text, may_be_plain, true, ScalarStyle::Plain)
        }
    }
}

/// Without `is_flow`, a list or map is written in brackets if it has only scalars.
fn push_events(value: &Value, is_flow: Option<bool>, events: &mut Vec<Event>) -> Result<(), Error> {
    if is_scalar(value) {
        events.push(scalar(value));
        return Ok(());
    }
    let children: Vec<Value> = match is_list(value) {
        true => value.try_iter()?.collect(),
        false => members(value)?.into_iter().flat_map(<[Value; 2]>::from).collect(),
    };
    let (list_style, map_style) = match is_flow.unwrap_or_else(|| children.iter().all(is_scalar)) {
        true => (SequenceStyle::Flow, MappingStyle::Flow),
        false => (SequenceStyle::Block, MappingStyle::Block),
    };
    let (start, end) = match is_list(value) {
        true => (Event::sequence_start(None, None, true, list_style), Event::sequence_end()),
        false => (Event::mapping_start(None, None, true, map_style), Event::mapping_end()),
    };
    events.push(start);
    children.iter().try_for_each(|child| push_events(child, is_flow, events))?;
    events.push(end);
    Ok(())
}

fn dump(
    value: &Value,
    indent: i32,
    is_flow: Option<bool>,
    named: &Kwargs,
) -> Result<String, Error> {
    let flag = |key| named.get::<Option<bool>>(key);
    let start = Event::document_start(None, &[], flag("explicit_start")? != Some(true));
    let mut events = vec![Event::stream_start(Encoding::Utf8), start];
    push_events(value, flag("default_flow_style")?.or(is_flow), &mut events)?;
    events.extend([Event::document_end(true), Event::stream_end()]);
    let mut bytes = Vec::new();
    let mut emitter = Emitter::new();
    emitter.set_output_string(&mut bytes);
    emitter.set_unicode(true);
    emitter.set_indent(named.get::<Option<i32>>("indent")?.unwrap_or(indent));
    emitter.set_width(named.get::<Option<i32>>("width")?.unwrap_or(80));
    // The keys of a map are always sorted.
    flag("sort_keys")?;
    named.assert_all_used()?;
    let emitted = events.into_iter().try_for_each(|event| emitter.emit(event));
    emitted.map_err(|_| invalid("the value cannot be written as YAML"))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

pub(super) fn to_yaml(value: &Value, named: Kwargs) -> Result<String, Error> {
    dump(value, 2, None, &named)
}

pub(super) fn to_nice_yaml(
    value: &Value,
    indent: Option<i32>,
    named: Kwargs,
) -> Result<String, Error> {
    dump(value, indent.unwrap_or(4), Some(false), &named)
}
