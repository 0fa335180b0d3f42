//! Builds nodes from the events of the YAML parser.
//!
//! This module handles the rules that the parser leaves to its caller: a single document, map keys,
//! anchors and merges (`<<`), tags, and the limit on alias expansion.

use super::{Content, Name, Node, Place, YamlError, plain, syntax_hints};
use crate::limits::{NESTING_MAX, VALUES_MAX};
use granit_parser::{Event, Parser, ScalarStyle, Span, StrInput, StructureStyle, Tag};
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// This many nested anchors may surround a document of the largest size.
const ANCHOR_COPIES: usize = 4;

pub(super) fn count_documents(text: &str) -> usize {
    let mut parser = Parser::new_from_str(text);
    let events = std::iter::from_fn(|| parser.next_event()?.ok());
    events.filter(|(event, _)| matches!(event, Event::DocumentStart(..))).count()
}

pub(super) fn documents_with_content(text: &str) -> Vec<usize> {
    let mut parser = Parser::new_from_str(text);
    let mut events = std::iter::from_fn(|| Some(parser.next_event()?.ok()?.0));
    let firsts = std::iter::from_fn(|| {
        events.find(|event| matches!(event, Event::DocumentStart(..)))?;
        Some(events.next())
    });
    let is_empty =
        |event: &Event<'_>| matches!(event.scalar(), Some(("" | "~", ScalarStyle::Plain)));
    let filled = (1..).zip(firsts).filter(|(_, first)| !first.as_ref().is_some_and(is_empty));
    filled.map(|(number, _)| number).collect()
}

/// Reads the document with this number, or else the only one; `None` if there is nothing in it.
pub(super) fn parse_yaml_document(
    text: &str,
    number: Option<usize>,
) -> Result<Option<Node>, YamlError> {
    let events = Parser::new_from_str(text);
    // For an input above 1 MiB, raise the limit on the number of values in proportion to the
    // input's size. A remote client cannot use this to exhaust memory, because a call's size is
    // limited. A larger input is the user's own local file, such as a list of all devices.
    let left = VALUES_MAX.max(text.len() / 8);
    let mut reader = YamlNodeTreeBuilder {
        text,
        events,
        anchors: BTreeMap::new(),
        budget: left,
        anchor_budget: ANCHOR_COPIES * left,
    };
    let mut begun = 0;
    loop {
        match reader.next_event()? {
            (Event::DocumentStart(..), _) => begun += 1,
            (Event::StreamEnd, _) => return Ok(None),
            _ if begun != number.unwrap_or(1) => {}
            (event, span) => {
                let node = reader.read_node(event, span, 0)?;
                if number.is_none() {
                    reader.expect_end()?;
                }
                return Ok(Some(node).filter(|node| !is_empty_document(node, text)));
            }
        }
    }
}

/// Whether the input has only whitespace and comments, as opposed to an explicit null.
fn is_empty_document(node: &Node, text: &str) -> bool {
    let is_blank = |line: &str| line.trim().is_empty() || line.trim_start().starts_with('#');
    matches!(node.content, Content::Scalar { value: Ok(Value::Null), .. })
        && text.lines().all(is_blank)
}

/// The error for a duplicate key.
pub(super) fn duplicate_key_error(name: &str) -> String {
    format!("the key `{name}` stands here a second time: one of them would be lost")
}

type SpannedEvent<'a> = (Event<'a>, Span);

struct YamlNodeTreeBuilder<'a> {
    text: &'a str,
    events: Parser<'a, StrInput<'a>>,
    anchors: BTreeMap<usize, Node>,
    /// The number of values still allowed. Each use of an alias counts its values again.
    budget: usize,
    /// The same for anchors, each of which keeps a copy of all that is below it.
    anchor_budget: usize,
}

fn span_start(span: &Span) -> Place {
    let start = span.tag_start().unwrap_or(span.start);
    Place { line: start.line(), column: start.col() + 1 }
}

impl<'a> YamlNodeTreeBuilder<'a> {
    fn next_event(&mut self) -> Result<SpannedEvent<'a>, YamlError> {
        let event =
            self.events.next_event().unwrap_or_else(|| Ok((Event::StreamEnd, Span::default())));
        event.map_err(|error| {
            let at = error.marker();
            let reason = syntax_hints::guess_syntax_error_cause(self.text, at.line())
                .map_or_else(|| error.info(), str::to_owned);
            Place { line: at.line(), column: at.col() + 1 }.error_here(reason)
        })
    }

    /// Nothing may follow the document.
    fn expect_end(&mut self) -> Result<(), YamlError> {
        loop {
            match self.next_event()? {
                (Event::StreamEnd, _) => return Ok(()),
                (Event::DocumentStart(..), span) => {
                    let reason = "a second document begins here (`--- `), and one document is \
                                  read: give each a file of its own";
                    return Err(span_start(&span).error_here(reason));
                }
                _ => {}
            }
        }
    }

    fn count_values_against_limit(&mut self, place: Place, count: usize) -> Result<(), YamlError> {
        let left = self.budget.checked_sub(count);
        self.budget = left.ok_or_else(|| place.error_here("that is too many values"))?;
        Ok(())
    }

    fn read_node(&mut self, event: Event<'a>, span: Span, depth: usize) -> Result<Node, YamlError> {
        let place = span_start(&span);
        self.count_values_against_limit(place, 1)?;
        if depth > NESTING_MAX {
            return Err(place.error_here(format!("nested deeper than {NESTING_MAX} levels")));
        }
        let (anchor, content) = match event {
            Event::Scalar(text, style, anchor, tag) => {
                (anchor, resolve_scalar(&text, style, tag, place)?)
            }
            Event::SequenceStart(_, anchor, tag) => {
                check_collection_tag(tag, "seq", place)?;
                (anchor, self.read_list(depth)?)
            }
            Event::MappingStart(style, anchor, tag) => {
                check_collection_tag(tag, "map", place)?;
                (anchor, self.read_map(style == StructureStyle::Flow, depth)?)
            }
            Event::Alias(anchor) => {
                let known = self.anchors.get(&anchor).cloned();
                let known =
                    known.ok_or_else(|| place.error_here("the alias stands within itself"))?;
                self.count_values_against_limit(place, alias_expansion_cost(&known))?;
                if depth + nesting_depth(&known) > NESTING_MAX {
                    return Err(
                        place.error_here(format!("nested deeper than {NESTING_MAX} levels"))
                    );
                }
                return Ok(Node { place, ..known });
            }
            _ => return Err(place.error_here("a value is missing here")),
        };
        let node = Node { place, content };
        if anchor != 0 {
            let left = self.anchor_budget.checked_sub(alias_expansion_cost(&node));
            self.anchor_budget =
                left.ok_or_else(|| place.error_here("that is too many values in nested anchors"))?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn read_list(&mut self, depth: usize) -> Result<Content, YamlError> {
        let mut items = Vec::new();
        loop {
            match self.next_event()? {
                (Event::SequenceEnd, _) => return Ok(Content::List(items)),
                (event, span) => {
                    // YAML reads a `//` comment in a JSON list as the start of an unquoted string
                    // that continues on the next line. Check items that span lines for this
                    // mistake.
                    if span.start.line() != span.end.line() {
                        reject_json_comment(&event, span_start(&span), true)?;
                    }
                    items.push(self.read_node(event, span, depth + 1)?);
                }
            }
        }
    }

    fn read_map(&mut self, flow: bool, depth: usize) -> Result<Content, YamlError> {
        let mut members = Vec::new();
        let mut merged = Vec::new();
        let mut names = BTreeSet::new();
        loop {
            let (key, span) = self.next_event()?;
            if matches!(key, Event::MappingEnd) {
                break;
            }
            if flow {
                reject_json_comment(&key, span_start(&span), true)?;
            }
            let is_merge = key.scalar() == Some(("<<", ScalarStyle::Plain));
            let is_quoted = matches!(key.scalar(), Some((_, ScalarStyle::DoubleQuoted)));
            let name = parse_key(key, span_start(&span))?;
            let (event, span) = self.next_event()?;
            if flow && is_quoted {
                reject_json_comment(&event, span_start(&span), false)?;
            }
            let node = self.read_node(event, span, depth + 1)?;
            if is_merge {
                merged.extend(merge_key_members(node)?);
            } else if names.insert(name.text.clone()) {
                members.push((name, node));
            } else {
                return Err(name.place.error_here(duplicate_key_error(&name.text)));
            }
        }
        // The map's own keys override keys merged with `<<`. Among merged maps, the earlier one
        // takes precedence.
        members.extend(merged.into_iter().filter(|(name, _)| names.insert(name.text.clone())));
        Ok(Content::Map(members))
    }
}

/// The number of values that an alias counts toward the document's value limit. A long string
/// counts as many values, because each alias copies it.
fn alias_expansion_cost(node: &Node) -> usize {
    const TEXT_BYTES_PER_VALUE: usize = 128;
    let of_member = |(name, node): &(Name, Node)| {
        name.text.len() / TEXT_BYTES_PER_VALUE + alias_expansion_cost(node)
    };
    match &node.content {
        Content::Scalar { text, .. } => 1 + text.len() / TEXT_BYTES_PER_VALUE,
        Content::List(items) => 1 + items.iter().map(alias_expansion_cost).sum::<usize>(),
        Content::Map(members) => 1 + members.iter().map(of_member).sum::<usize>(),
    }
}

/// The number of nesting levels below a node, which is 0 for a scalar. A YAML alias copies the
/// node, so these levels count toward the nesting limit at the place where the alias is used.
fn nesting_depth(node: &Node) -> usize {
    let below = match &node.content {
        Content::Scalar { .. } => None,
        Content::List(items) => items.iter().map(nesting_depth).max(),
        Content::Map(members) => members.iter().map(|(_, node)| nesting_depth(node)).max(),
    };
    below.map_or(0, |depth| depth + 1)
}

/// The members that a `<<` merge key contributes from a map or a list of maps.
fn merge_key_members(node: Node) -> Result<Vec<(Name, Node)>, YamlError> {
    match node.content {
        Content::Map(members) => Ok(members),
        Content::List(items) => {
            let each: Result<Vec<_>, _> = items.into_iter().map(merge_key_members).collect();
            Ok(each?.into_iter().flatten().collect())
        }
        Content::Scalar { .. } => {
            Err(node.place.error_here("`<<` merges a map, or a list of maps"))
        }
    }
}

fn parse_key(key: Event<'_>, place: Place) -> Result<Name, YamlError> {
    let Event::Scalar(text, style, _, tag) = key else {
        return Err(place.error_here("a key must be a text"));
    };
    if let Some(tag) = tag.filter(|tag| tag.core_suffix() != Some("str")) {
        return Err(unknown_tag_error(&tag, place));
    }
    if style == ScalarStyle::Plain && plain(&text) == Ok(Value::Null) {
        let reason = format!("`{text}` means null, which is no name of a key: write it in quotes");
        return Err(place.error_here(reason));
    }
    Ok(Name { place, text: text.into_owned() })
}

/// Rejects a JSON-style comment, which YAML would read as a string. If `start` is set, only the
/// start of the scalar is checked.
fn reject_json_comment(event: &Event<'_>, place: Place, start: bool) -> Result<(), YamlError> {
    let Some((text, ScalarStyle::Plain)) = event.scalar() else { return Ok(()) };
    let begins = text.starts_with("//") || text.starts_with("/*");
    let holds = !start && (text.contains(" //") || text.contains(" /*"));
    if !begins && !holds {
        return Ok(());
    }
    Err(place.error_here(syntax_hints::NO_COMMENT))
}

fn unknown_tag_error(tag: &Tag, place: Place) -> YamlError {
    // Any other word may be a password that begins with `!`.
    let known = ["!vault", "!unsafe", "!include", "!secret", "!reference", "!!binary", "!!set"];
    let name = known.iter().find(|it| tag.original() == **it).map(|it| format!(" `{it}`"));
    place.error_here(format!(
        "the tag{} is for another program, so what it marks has no value here: let that program \
         write the file without it, or put quotes around a text that begins with `!`",
        name.unwrap_or_default()
    ))
}

fn check_collection_tag(
    tag: Option<Cow<'_, Tag>>,
    kind: &str,
    place: Place,
) -> Result<(), YamlError> {
    match tag {
        Some(tag) if tag.core_suffix() != Some(kind) => Err(unknown_tag_error(&tag, place)),
        _ => Ok(()),
    }
}

fn resolve_scalar(
    text: &str,
    style: ScalarStyle,
    tag: Option<Cow<'_, Tag>>,
    place: Place,
) -> Result<Content, YamlError> {
    let value = match tag {
        None if style == ScalarStyle::Plain => plain(text),
        None => Ok(text.into()),
        Some(tag) => Ok(resolve_tagged_scalar(text, &tag, place)?),
    };
    Ok(Content::Scalar { value, text: text.to_owned() })
}

/// Resolves a scalar that has one of YAML's core tags.
fn resolve_tagged_scalar(text: &str, tag: &Tag, place: Place) -> Result<Value, YamlError> {
    if tag.original() == "!" {
        return Ok(text.into());
    }
    let mismatch =
        || place.error_here(format!("the value does not fit its tag `{}`", tag.original()));
    let value = plain(text).map_err(|reason| place.error_here(reason))?;
    match (tag.core_suffix(), value) {
        (Some("str"), _) => Ok(text.into()),
        (Some("null"), Value::Null) => Ok(Value::Null),
        (Some("bool"), value @ Value::Bool(_)) => Ok(value),
        (Some("int"), value @ Value::Number(_)) if value.is_i64() => Ok(value),
        (Some("float"), value @ Value::Number(_)) => Ok(json!(value.as_f64())),
        (Some(_), _) => Err(mismatch()),
        (None, _) => Err(unknown_tag_error(tag, place)),
    }
}
