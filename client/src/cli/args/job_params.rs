//! Parses a job's parameters: inline YAML, `-a '<yaml mapping>'` or `-A '<json object>'`.
//!
//! `confd_client` accepts `user_create username: alice userid: 1001`, which is not valid YAML
//! because it has two pairs on one line. These rules apply:
//!
//! * If the first word begins with `{`, or holds several lines, all words together are one YAML
//!   mapping.
//! * Else a word `name:` begins a pair, and the words up to the next such word are its value,
//!   joined by spaces. Within brackets or quotes that the value itself opened, no word begins a
//!   pair: `owner: [a, b]` and `labels: {rack: 7, row: b}` need no quotes of the shell. A pair
//!   may also be one word: `'username: alice'`.
//! * A value that begins with `{`, `[`, `"` or `'` is YAML. Any other value of one line is a YAML
//!   plain scalar: number, boolean, null or text. A text with `: `, ` #` or several lines (a
//!   certificate) is taken as it is; give it as one word.
//! * A name without a value is refused later. An empty word is the empty text.
//!
//! Parsing reads no files and does not contact the cluster. File placeholders are expanded and
//! types are coerced afterwards.

use crate::cli::output::cli_error::CliError;
use crate::job_description::Parameter;
use serde_json::Value;
use std::collections::BTreeMap;
use std::rc::Rc;
use tiebeam_proto::yaml::{self, Content, Node};

/// A parameter's value.
#[derive(Clone, Debug, PartialEq)]
pub struct CliJobParamValue {
    /// The value as parsed from YAML or JSON.
    pub value: Value,
    /// The spelling of a plain scalar. For `8.10`, `value` is the number 8.1 and this is `8.10`.
    pub text: Option<String>,
    /// The parsed YAML node, which keeps the spelling, and its source text.
    source: Option<(Node, Source)>,
    /// Why the value is refused, unless its declared type says what was meant.
    pub doubt: Option<String>,
    /// The error to report if the value cannot be represented in JSON, such as an integer with 25
    /// digits. It is ignored if the job declares the parameter as a string.
    pub error: Option<String>,
    /// Whether nothing follows the name, as when a script's variable is empty.
    pub is_blank: bool,
}

#[derive(Clone, Debug, PartialEq)]
struct Source {
    text: Rc<str>,
    /// Whether the text is a whole document with all parameters, and not a typed value.
    is_document: bool,
}

impl CliJobParamValue {
    /// Wraps a JSON value that has no source text.
    pub fn from_json(value: Value) -> CliJobParamValue {
        CliJobParamValue {
            value,
            text: None,
            source: None,
            doubt: None,
            error: None,
            is_blank: false,
        }
    }

    fn from_node(node: Node, source: Source) -> CliJobParamValue {
        let text = node.typed().map(str::to_owned);
        let (value, wrong) = match node.to_value() {
            Ok(value) => (value, None),
            Err(error) => (Value::Null, Some(error.to_string())),
        };
        let is_blank = is_blank(&node, &source.text);
        let check = if source.is_document { Node::check_numbers } else { Node::check_typed };
        let checked = check(&node, &source.text);
        let (source, doubt) = (Some((node, source)), checked.err());
        CliJobParamValue { value, text, source, doubt, error: wrong, is_blank }
    }

    /// The keys of a map that nothing follows.
    pub fn blank_keys(&self) -> Vec<&str> {
        let Some((Node { content: Content::Map(members), .. }, source)) = &self.source else {
            return Vec::new();
        };
        let blank = members.iter().filter(|(_, node)| is_blank(node, &source.text));
        blank.map(|(name, _)| name.text.as_str()).collect()
    }

    /// Converts the scalars at and below these JSON pointers to strings, spelled as the user
    /// entered them.
    pub fn keep_scalars_as_strings(&mut self, pointers: &[String]) {
        if let Some((mut node, source)) = self.source.take_if(|_| !pointers.is_empty()) {
            node.stringify_scalars_at(pointers);
            *self = CliJobParamValue::from_node(node, source);
        }
    }

    /// Returns the value without coercion. `name` is used in the error message.
    ///
    /// # Errors
    /// The value that the user entered cannot be represented in JSON, such as an integer with 25
    /// digits, or YAML would change it.
    pub fn into_value(self, name: &str) -> Result<Value, CliError> {
        match self.error.or(self.doubt) {
            Some(reason) => Err(CliError::usage(format!("`{name}`: {reason}"))),
            None => Ok(self.value),
        }
    }
}

/// The YAML parser gives a missing value the spelling `~`, which the source then lacks.
fn is_blank(node: &Node, source: &str) -> bool {
    let line = source.lines().nth(node.place.line.saturating_sub(1)).unwrap_or_default();
    let has_tilde = line.chars().nth(node.place.column.saturating_sub(1)) == Some('~');
    matches!(&node.content, Content::Scalar { value: Ok(Value::Null), text }
        if text.is_empty() || text == "~" && !has_tilde)
}

/// Parameters by name.
pub type CliJobParamsByName = BTreeMap<String, CliJobParamValue>;

/// Parses inline parameters from command-line words.
///
/// # Errors
/// The words do not follow the rules in the module documentation.
pub fn parse_inline_params(words: &[String]) -> Result<CliJobParamsByName, CliError> {
    match words.first() {
        None => Ok(CliJobParamsByName::new()),
        Some(first) if first.trim_start().starts_with('{') => parse_yaml(&words.join(" ")),
        Some(first) if first.trim_end().contains('\n') => parse_yaml(&words.join("\n")),
        // Use the `name=value` syntax only if the first word has that form. In `nodes: rack=r1`,
        // the word `rack=r1` is therefore the value of `nodes`, not a second parameter.
        Some(first) if split_assignment(first).is_some() => parse_assignments(words),
        Some(_) => parse_name_value_pairs(words),
    }
}

fn parse_name_value_pairs(words: &[String]) -> Result<CliJobParamsByName, CliError> {
    let mut pairs: Vec<(String, Vec<String>)> = Vec::new();
    for word in words {
        let open = pairs.last().is_some_and(|(_, value)| has_unclosed_delimiter(&value.join(" ")));
        let after_name = pairs.last().is_some_and(|(_, value)| value.is_empty());
        let pair = if open { None } else { parse_name_value_word(word, after_name) };
        match (pair, pairs.last_mut()) {
            (Some((name, value)), _) => {
                pairs.push((name, value.into_iter().map(str::to_owned).collect()));
            }
            (None, Some((_, value))) => value.push(word.clone()),
            (None, None) => {
                return Err(CliError::usage_with_hint(
                    format!("{word:?} is no parameter"),
                    "write `--name value` or `name: value`; `tiebeam help JOB` has examples",
                ));
            }
        }
    }
    let mut parameters = CliJobParamsByName::new();
    for (name, value) in pairs {
        let given = parse_value(&name, &value)?;
        insert_unique_param(&mut parameters, name, given)?;
    }
    Ok(parameters)
}

/// Parses a command-line word of the form `name:` or `name: value`. If `after_name` is set, the
/// previous word was a parameter name. A word of the form `name: value` is then that parameter's
/// value, and `None` is returned.
fn parse_name_value_word(word: &str, after_name: bool) -> Option<(String, Option<&str>)> {
    if let Some(name) = word.strip_suffix(':').filter(|name| is_param_name(name)) {
        return Some((name.to_owned(), None));
    }
    let (name, value) = word.split_once(": ")?;
    (!after_name && is_param_name(name)).then(|| (name.to_owned(), Some(value.trim_start())))
}

/// Whether a word has the form `name:`, which begins a parameter.
pub fn is_param_key(word: &str) -> bool {
    word.strip_suffix(':').is_some_and(is_param_name)
}

/// Whether a word begins no parameter in any of the notations.
pub fn is_bare_word(word: &str) -> bool {
    parse_name_value_word(word, false).is_none()
        && split_assignment(word).is_none()
        && !word.trim_start().starts_with(['{', '-'])
        && !word.contains('\n')
}

/// Whether the last value has an unclosed bracket or quote. If so, the next word always belongs to
/// that value.
pub fn ends_in_unclosed_value(words: &[String]) -> bool {
    let mut value: Option<String> = None;
    for word in words {
        let open = value.as_deref().is_some_and(has_unclosed_delimiter);
        let pair =
            if open { None } else { parse_name_value_word(word, value.as_deref() == Some("")) };
        value = Some(match (pair, value) {
            (Some((_, begun)), _) => begun.unwrap_or_default().to_owned(),
            (None, Some(before)) if !before.is_empty() => format!("{before} {word}"),
            (None, _) => word.clone(),
        });
    }
    value.as_deref().is_some_and(has_unclosed_delimiter)
}

fn is_param_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.'))
}

/// Whether the value starts with a bracket or quote that is not closed yet.
fn has_unclosed_delimiter(value: &str) -> bool {
    let Some(first) = value.chars().next() else { return false };
    if !matches!(first, '[' | '{' | '"' | '\'') || value.starts_with("{<") {
        return false;
    }
    let mut depth = 0_i32;
    let mut quote = None;
    let mut escaped = false;
    for c in value.chars() {
        match (quote, c) {
            (Some('"'), '\\') if !escaped => {
                escaped = true;
                continue;
            }
            (Some(open), c) if c == open && !escaped => quote = None,
            (Some(_), _) => {}
            (None, '"' | '\'') => quote = Some(c),
            (None, '[' | '{') => depth += 1,
            (None, ']' | '}') => depth -= 1,
            (None, _) => {}
        }
        escaped = false;
    }
    depth > 0 || quote.is_some()
}

/// Reads the words of one value.
///
/// # Errors
/// The value starts like YAML but is not valid YAML.
pub fn parse_value(name: &str, words: &[String]) -> Result<CliJobParamValue, CliError> {
    if words.is_empty() {
        return Ok(CliJobParamValue { is_blank: true, ..CliJobParamValue::from_json(Value::Null) });
    }
    let text = words.join(" ");
    let node = yaml::read_value(&text).map_err(|error| {
        CliError::usage_with_hint(
            format!("the value of `{name}` is no YAML: {error}"),
            "quote a string that begins with a bracket or quote: '\"[a\"'",
        )
    })?;
    let unquoted = match &node.content {
        Content::Scalar { value, text: typed } if *typed == text => Some(value.clone()),
        _ => None,
    };
    let source = Source { text: text.as_str().into(), is_document: false };
    let given = CliJobParamValue::from_node(node, source);
    // Keep the original spelling of an unquoted scalar such as `8.10`, because the job may declare
    // the parameter as a string.
    Ok(match unquoted {
        Some(value) => CliJobParamValue { text: Some(text), error: value.err(), ..given },
        None => given,
    })
}

/// Reads the word of a flag, or a bare word. It is no YAML if only a string can be meant.
///
/// # Errors
/// As [`parse_value`].
pub fn parse_word(
    name: &str,
    word: &str,
    declared: &Parameter,
) -> Result<CliJobParamValue, CliError> {
    match declared.is_string() {
        true => Ok(CliJobParamValue::from_json(word.into())),
        false => parse_value(name, &[word.to_owned()]),
    }
}

/// Reads one YAML mapping.
///
/// # Errors
/// The input is not valid YAML, is not a mapping, or names a parameter twice.
pub fn parse_yaml(text: &str) -> Result<CliJobParamsByName, CliError> {
    let bad = |error: String| {
        CliError::usage_with_hint(
            format!("the parameters are no YAML mapping: {error}"),
            "write `name: value`, or {name: value, name: value}",
        )
    };
    match yaml::read(text).map_err(|error| bad(error.to_string()))? {
        None => Ok(CliJobParamsByName::new()),
        Some(node) => {
            yaml_mapping_to_params(node, text).ok_or_else(|| bad("it is something else".to_owned()))
        }
    }
}

fn yaml_mapping_to_params(node: Node, source: &str) -> Option<CliJobParamsByName> {
    let Content::Map(members) = node.content else { return None };
    let source = Source { text: source.into(), is_document: true };
    let given = members
        .into_iter()
        .map(|(name, node)| (name.text, CliJobParamValue::from_node(node, source.clone())));
    Some(given.collect())
}

/// Reads one JSON object.
///
/// # Errors
/// The input is not a JSON object.
pub fn parse_json_params(text: &str) -> Result<CliJobParamsByName, CliError> {
    let bad = |error: &str| CliError::usage(format!("-A takes a JSON object: {error}"));
    let node = yaml::read_json(text).map_err(|error| bad(&error.to_string()))?;
    yaml_mapping_to_params(node, text).ok_or_else(|| bad("this is something else"))
}

/// Adds the parameters in `more` to `into`.
///
/// # Errors
/// A parameter is given twice.
pub fn merge_params(
    into: &mut CliJobParamsByName,
    more: CliJobParamsByName,
) -> Result<(), CliError> {
    more.into_iter().try_for_each(|(name, given)| insert_unique_param(into, name, given))
}

fn insert_unique_param(
    into: &mut CliJobParamsByName,
    name: String,
    given: CliJobParamValue,
) -> Result<(), CliError> {
    if into.contains_key(&name) {
        return Err(CliError::usage(format!("the parameter `{name}` is given twice")));
    }
    into.insert(name, given);
    Ok(())
}

fn split_assignment(word: &str) -> Option<(&str, &str)> {
    word.split_once('=').filter(|(name, _)| is_param_name(name))
}

/// Parses `name=value name=value`. Pairs of the form `name: value` may be mixed in.
fn parse_assignments(words: &[String]) -> Result<CliJobParamsByName, CliError> {
    let mut pairs: Vec<String> = Vec::new();
    for word in words {
        let is_value =
            ends_in_unclosed_value(&pairs) || pairs.last().is_some_and(|last| is_param_key(last));
        pairs.push(
            split_assignment(word)
                .filter(|_| !is_value)
                .map_or(word.clone(), |(name, value)| format!("{name}: {value}")),
        );
    }
    parse_name_value_pairs(&pairs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(line: &[&str]) -> Value {
        let words: Vec<String> = line.iter().map(|word| (*word).to_owned()).collect();
        let map = parse_inline_params(&words)
            .unwrap()
            .into_iter()
            .map(|(name, given)| (name, given.value));
        Value::Object(map.collect())
    }

    fn as_strings(given: &CliJobParamValue) -> Value {
        let mut given = given.clone();
        given.keep_scalars_as_strings(&[String::new()]);
        given.into_value("p").unwrap()
    }

    #[test]
    fn every_form_of_confd_client() {
        for (line, means) in [
            (&["db_name:", "Exasol"][..], json!({"db_name": "Exasol"})),
            (
                &["username:", "alice", "userid:", "1001", "login_enabled:", "true"],
                json!({"username": "alice", "userid": 1001, "login_enabled": true}),
            ),
            (
                &["nodes:", "[11,", "12,", "13]", "size:", "5 GiB"],
                json!({"nodes": [11, 12, 13], "size": "5 GiB"}),
            ),
            (
                &["nodes:", "[11, 12]", "owner:", "[a,", "b:c]"],
                json!({"nodes": [11, 12], "owner": ["a", "b:c"]}),
            ),
            (
                &["labels:", "{rack:", "7,", "row:", "b}"],
                json!({"labels": {"rack": 7, "row": "b"}}),
            ),
            (&["text:", "several", "words", "n:", "-5"], json!({"text": "several words", "n": -5})),
            (&["username: alice", "userid: 1001"], json!({"username": "alice", "userid": 1001})),
            (&["{username: alice, userid: 1001}"], json!({"username": "alice", "userid": 1001})),
            (
                &["{username:", "alice,", "userid:", "1001}"],
                json!({"username": "alice", "userid": 1001}),
            ),
            (&["username: alice\nnodes:\n- 11\n"], json!({"username": "alice", "nodes": [11]})),
            (&["reason:", "see: ticket 4711"], json!({"reason": "see: ticket 4711"})),
            (&["a:", "b:", "x"], json!({"a": null, "b": "x"})),
            (&["a:", "", "b:", "\"5\""], json!({"a": "", "b": "5"})),
            (
                &["cert:", "{< /tmp/a b.pem}", "key:", "\"{< -}\""],
                json!({"cert": "{< /tmp/a b.pem}", "key": "{< -}"}),
            ),
            (&["pem:", "-----BEGIN X-----\na: b\n"], json!({"pem": "-----BEGIN X-----\na: b\n"})),
            (&["params:", "-x=1 -y"], json!({"params": "-x=1 -y"})),
            (
                &["url:", "https://h:1/x", "t:", "12:30"],
                json!({"url": "https://h:1/x", "t": "12:30"}),
            ),
            (&["pattern:", "*"], json!({"pattern": "*"})),
            (&["v:", "null", "w:", "~"], json!({"v": null, "w": null})),
            (&["mode:", "0644", "modes:", "[0755]"], json!({"mode": 420, "modes": [493]})),
            (&["a:", "n", "b:", "Y", "c:", "off"], json!({"a": "n", "b": "Y", "c": false})),
            (&["a:", "0099", "b:", "1.5e+3"], json!({"a": "0099", "b": 1500.0})),
            (
                &["a:", "#ff0000", "b:", "!x", "c:", "&y"],
                json!({"a": "#ff0000", "b": "!x", "c": "&y"}),
            ),
            (&["a:", "[y, 1234e56]", "b:", "*.log"], json!({"a": ["y", "1234e56"], "b": "*.log"})),
            (&[], json!({})),
        ] {
            assert_eq!(read(line), means, "{line:?}");
        }
    }

    #[test]
    fn a_scalar_remembers_how_it_was_typed() {
        let words = ["version:", "8.10", "mode:", "0644"].map(str::to_owned);
        let read = parse_inline_params(&words).unwrap();
        assert_eq!(read["version"].text.as_deref(), Some("8.10"));
        assert_eq!(read["mode"].text.as_deref(), Some("0644"));
        let read = parse_yaml("{version: 8.10, nodes: [1], flag: True}").unwrap();
        assert_eq!(read["version"].text.as_deref(), Some("8.10"));
        assert_eq!(read["flag"].text.as_deref(), Some("True"));
        assert_eq!((&read["nodes"].text, &read["nodes"].value), (&None, &json!([1])));
        let typed = ["/bin/deploy", "1.10", "True"].map(str::to_owned);
        for read in [
            parse_inline_params(&["argv:", "[/bin/deploy,", "1.10,", "True]"].map(str::to_owned)),
            parse_yaml("{n: 5, argv: [/bin/deploy, 1.10, 'True']}"),
        ] {
            assert_eq!(as_strings(&read.unwrap()["argv"]), json!(typed));
        }
    }

    #[test]
    fn oversized_integer_stays_usable_as_string() {
        let long = "89490200001234567890";
        let words = ["a:".to_owned(), long.to_owned(), "b:".to_owned(), format!("[{long}]")];
        let read = parse_inline_params(&words).unwrap();
        assert_eq!(read["a"].text.as_deref(), Some(long));
        assert_eq!(as_strings(&read["b"]), json!([long]));
        for name in ["a", "b"] {
            let error = read[name].clone().into_value(name).unwrap_err().to_string();
            assert!(error.contains(&format!("`{name}`")) && error.contains("64 bits"), "{error}");
        }
        let json = parse_json_params(&format!(r#"{{"a": {{"b": {long}}}}}"#)).unwrap().remove("a");
        assert!(json.unwrap().into_value("a").is_err());
    }

    #[test]
    fn malformed_parameters_are_rejected() {
        for line in [&["alice"][..], &["a:", "1", "a:", "2"], &["a:", "[1"], &["{a: 1"]] {
            let words: Vec<String> = line.iter().map(|word| (*word).to_owned()).collect();
            assert!(parse_inline_params(&words).is_err(), "{line:?}");
        }
        assert!(parse_yaml("- a").is_err() && parse_yaml("{a: 1, a: 2}").is_err());
        assert!(parse_json_params("[1]").is_err());
    }
}
