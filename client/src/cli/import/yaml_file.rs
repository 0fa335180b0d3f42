//! Reads a YAML or JSON file that holds one map.

use super::Settings;
use serde_json::Value;
use std::num::NonZeroUsize;
use tiebeam_proto::yaml::{self, Node};

const EMPTY: &str = "it is empty, so there is nothing to import";

fn settings(text: &str, document: &Node) -> Result<Settings, String> {
    let Value::Object(values) = document.to_value().map_err(|error| error.to_string())? else {
        return Err("it holds no mapping (`name: value`). If it is not YAML, give --format env, \
                    properties, toml, consul or etcd"
            .to_owned());
    };
    document.check_numbers(text)?;
    Ok(Settings { values, ..Settings::default() })
}

pub(super) fn read_json(text: &str) -> Result<Settings, String> {
    if text.trim().is_empty() {
        return Err(EMPTY.to_owned());
    }
    let document = yaml::read_json(text);
    settings(
        text,
        &document.map_err(|error| format!("{error}. If it is YAML, give --format yaml"))?,
    )
}

/// Without `chosen`, the file must have only one document with content.
pub(super) fn read(text: &str, chosen: Option<NonZeroUsize>) -> Result<Settings, String> {
    let whole = yaml::read(text);
    if let (Ok(Some(document)), None) = (&whole, chosen) {
        return settings(text, document);
    }
    let (count, filled) = (yaml::count_documents(text), yaml::documents_with_content(text));
    let numbers = Vec::from_iter(filled.iter().map(usize::to_string)).join(", ");
    let choice = format!("choose one with --document: {numbers}");
    let number = match (chosen.map(NonZeroUsize::get), &filled[..], whole) {
        (_, _, Err(error)) if count < 2 => return Err(error.to_string()),
        (_, [], _) => return Err(EMPTY.to_owned()),
        (Some(number), ..) if number > count => {
            return Err(format!("it has no document {number}; {choice}"));
        }
        (Some(number), ..) if !filled.contains(&number) => {
            return Err(format!("document {number} is empty; {choice}"));
        }
        (Some(number), ..) | (None, &[number], _) => number,
        (None, ..) => return Err(format!("it has several documents; {choice}")),
    };
    let document = yaml::read_document(text, number).map_err(|error| error.to_string())?;
    settings(text, &document.ok_or(EMPTY)?)
}

#[cfg(test)]
mod tests {
    use crate::cli::import::{Format, read};

    #[test]
    fn json_and_toml_name_the_cause_as_yaml_does() {
        for (format, text, cause) in [
            (Format::Json, "{\n \"a\": 1,\n}", "no comma"),
            (Format::Json, "{\n// port\n\"a\": 1}", "no comment"),
            (Format::Json, "```json\n{}\n```", "fence"),
            (Format::Toml, "a\u{a0}= 1", "no-break space"),
            (Format::Toml, "```toml\na = 1\n```", "fence"),
        ] {
            assert!(read(format, text.as_bytes()).is_err_and(|why| why.contains(cause)), "{text}");
        }
    }
}
