//! Replaces `{< file}` and `{< -}` in a value with the content of a file or of standard input.
//!
//! A value that consists only of the placeholder becomes the content, byte for byte. Content that
//! is not UTF-8 becomes `{base64: …}`, the form that `bytes` parameters accept. Inside a longer
//! string, the content replaces the placeholder. Standard input is read only once, even if it is
//! named several times.

use super::job_params::{CliJobParamValue, CliJobParamsByName};
use crate::cli::output::cli_error::CliError;
use base64::Engine;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use tiebeam_proto::limits::CALL_BYTES_MAX;

/// The source of file contents, which tests replace.
pub trait ArgumentFileReader {
    /// The bytes of a file; `-` is standard input.
    ///
    /// # Errors
    /// The file cannot be read, or exceeds the size limit of a request.
    fn read(&mut self, name: &str) -> Result<Vec<u8>, CliError>;
}

/// Reads real files and standard input. Contents are cached, because a pipe can be read only once.
#[derive(Debug, Default)]
pub struct CachingArgumentFileReader {
    cache: BTreeMap<String, Vec<u8>>,
}

impl ArgumentFileReader for CachingArgumentFileReader {
    fn read(&mut self, name: &str) -> Result<Vec<u8>, CliError> {
        if let Some(content) = self.cache.get(name) {
            return Ok(content.clone());
        }
        let content = read_file_limited(name, CALL_BYTES_MAX, "a request")?;
        self.cache.insert(name.to_owned(), content.clone());
        Ok(content)
    }
}

/// Reads a text file as a value. A single line loses its line ends, which an editor or `echo` has
/// added.
#[derive(Debug, Default)]
pub struct WithoutLineEnd(CachingArgumentFileReader);

impl ArgumentFileReader for WithoutLineEnd {
    fn read(&mut self, name: &str) -> Result<Vec<u8>, CliError> {
        let text = tiebeam_proto::text::decode(&self.0.read(name)?).map_err(|error| {
            let hint = "a value is text: encode a binary file with base64, or put it into a bucket";
            CliError::usage_with_hint(format!("{name}: {error}"), hint)
        })?;
        let (line, rest) = text.split_once(['\r', '\n']).unwrap_or((&text, ""));
        Ok(if rest.trim().is_empty() { line } else { &text }.into())
    }
}

/// Reads a file, or standard input for `-`, up to `bytes_max` bytes. The `limited` argument names
/// the limit's subject in the error message, such as "a request".
///
/// # Errors
/// The file cannot be read, or is too large.
pub fn read_file_limited(name: &str, bytes_max: usize, limited: &str) -> Result<Vec<u8>, CliError> {
    let read_all = || {
        let from: Box<dyn Read> = match name {
            "-" => Box::new(std::io::stdin().lock()),
            _ => Box::new(std::fs::File::open(name)?),
        };
        let mut content = Vec::new();
        from.take(bytes_max as u64 + 1).read_to_end(&mut content)?;
        if content.len() > bytes_max {
            let text = format!("it is larger than {limited} may be ({bytes_max} bytes)");
            return Err(std::io::Error::new(std::io::ErrorKind::FileTooLarge, text));
        }
        Ok(content)
    };
    read_all().map_err(|source| CliError::File {
        what: "read",
        path: Path::new(name).into(),
        source,
    })
}

/// Replaces the `{< file}` placeholders in all parameter values.
///
/// # Errors
/// A file cannot be read, or it is not UTF-8 and its placeholder is inside a longer string.
pub fn expand_file_placeholders(
    into: &mut CliJobParamsByName,
    contents: &mut dyn ArgumentFileReader,
) -> Result<(), CliError> {
    for given in into.values_mut() {
        if expand_value_placeholders(&mut given.value, contents)? {
            let doubt = given.doubt.take();
            *given = CliJobParamValue::from_json(std::mem::take(&mut given.value));
            given.doubt = doubt;
        }
    }
    Ok(())
}

fn expand_value_placeholders(
    value: &mut Value,
    contents: &mut dyn ArgumentFileReader,
) -> Result<bool, CliError> {
    match value {
        Value::String(text) => {
            let Some(filled) = expand_string_placeholders(text, contents)? else {
                return Ok(false);
            };
            *value = filled;
            Ok(true)
        }
        Value::Array(items) => items
            .iter_mut()
            .try_fold(false, |any, item| Ok(expand_value_placeholders(item, contents)? || any)),
        Value::Object(map) => {
            // YAML parses an unquoted `{< file}` as a mapping with the key `< file` and a null
            // value.
            if let Some(name) = unquoted_placeholder_file_name(map) {
                *value = bytes_to_string_or_base64(contents.read(&name)?);
                return Ok(true);
            }
            map.values_mut()
                .try_fold(false, |any, item| Ok(expand_value_placeholders(item, contents)? || any))
        }
        _ => Ok(false),
    }
}

fn unquoted_placeholder_file_name(map: &serde_json::Map<String, Value>) -> Option<String> {
    let (key, value) = map.iter().next().filter(|_| map.len() == 1)?;
    let name = key.strip_prefix('<').filter(|_| value.is_null())?;
    Some(name.trim().to_owned()).filter(|name| !name.is_empty())
}

fn expand_string_placeholders(
    text: &str,
    contents: &mut dyn ArgumentFileReader,
) -> Result<Option<Value>, CliError> {
    let mut filled = String::new();
    let mut rest = text;
    let mut any = false;
    while let Some((before, name, after)) = next_placeholder(rest) {
        let content = contents.read(name)?;
        if !any && before.is_empty() && after.is_empty() {
            return Ok(Some(bytes_to_string_or_base64(content)));
        }
        let content = String::from_utf8(content).map_err(|_| {
            CliError::usage(format!(
                "{name:?} is not UTF-8, so it cannot be inserted into a string"
            ))
        })?;
        filled.push_str(before);
        filled.push_str(&content);
        rest = after;
        any = true;
    }
    filled.push_str(rest);
    Ok(any.then_some(Value::String(filled)))
}

/// Finds the next `{< file}`. Returns the text before it, the file name and the text after it.
fn next_placeholder(text: &str) -> Option<(&str, &str, &str)> {
    let (before, from) = text.split_once("{<")?;
    let (name, after) = from.split_once('}')?;
    let name = name.trim();
    (!name.is_empty()).then_some((before, name, after))
}

fn bytes_to_string_or_base64(content: Vec<u8>) -> Value {
    String::from_utf8(content).map_or_else(
        |error| {
            let engine = base64::engine::general_purpose::STANDARD;
            json!({"base64": engine.encode(error.as_bytes())})
        },
        Value::String,
    )
}

#[cfg(test)]
mod tests {
    use super::super::job_params::parse_yaml;
    use super::*;

    struct FakeFiles;

    impl ArgumentFileReader for FakeFiles {
        fn read(&mut self, name: &str) -> Result<Vec<u8>, CliError> {
            match name {
                "-" => Ok(b"from stdin\n".to_vec()),
                "/a b" => Ok(b"content".to_vec()),
                "/raw" => Ok(vec![0xff, 0]),
                _ => Err(CliError::usage("no such file")),
            }
        }
    }

    fn expanded(yaml: &str) -> Result<Value, CliError> {
        let mut parameters = parse_yaml(yaml)?;
        expand_file_placeholders(&mut parameters, &mut FakeFiles)?;
        Ok(parameters.into_iter().map(|(name, given)| (name, given.value)).collect())
    }

    #[test]
    fn placeholders_are_expanded_at_any_depth() {
        for (yaml, means) in [
            (r#"k: "{< /a b}""#, json!({"k": "content"})),
            (r#"k: "{< -}""#, json!({"k": "from stdin\n"})),
            (r#"k: "x {< /a b}, {</a b} y""#, json!({"k": "x content, content y"})),
            ("{k: {< /a b}}", json!({"k": "content"})),
            (r#"k: ["{< /a b}", {d: "{< -}"}]"#, json!({"k": ["content", {"d": "from stdin\n"}]})),
            (r#"k: "{< /raw}""#, json!({"k": {"base64": "/wA="}})),
            (r#"k: "{<}""#, json!({"k": "{<}"})),
            ("k: 5", json!({"k": 5})),
        ] {
            assert_eq!(expanded(yaml).unwrap(), means, "{yaml}");
        }
        assert!(expanded(r#"k: "x {< /raw}""#).is_err());
        assert!(expanded(r#"k: "{< /missing}""#).is_err());
    }
}
