//! Chooses the format of a file to import, and the part of it to merge.

use crate::cli::import::{self, Format};
use crate::cli::output::cli_error::CliError;
use serde_json::{Map, Value};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use tiebeam_proto::text::decode;
use tiebeam_proto::yaml::{self, YamlError};

#[derive(clap::Args, Clone, Debug, Default)]
pub(super) struct Source {
    /// The file; `-` is standard input
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Merge the whole file at this path, e.g. app/web, instead of only its `app` section
    #[arg(long, value_name = "PATH")]
    path: Option<String>,
    /// The file's format (default: YAML or JSON, and else what its name or content suggests)
    #[arg(long, value_name = "FORMAT")]
    format: Option<Format>,
    /// Take this document of a YAML file that has several; the first is 1
    #[arg(long, value_name = "NUMBER", conflicts_with = "format")]
    document: Option<NonZeroUsize>,
}

pub(super) struct Content {
    pub path: String,
    pub value: Value,
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
}

/// Where `config env` would give a program other variables than its `.env` file did.
fn variable_warnings(values: &Map<String, Value>) -> Vec<String> {
    let has_reference = |value: &Value| {
        value.as_str().and_then(|it| it.split_once("${")).is_some_and(|it| it.1.contains('}'))
    };
    let referring = values.iter().filter(|(_, value)| has_reference(value)).map(|(key, _)| &**key);
    let renamed =
        values.keys().map(String::as_str).filter(|key| super::env::in_capitals(key) != *key);
    [
        (Vec::from_iter(referring), "`${…}` is not expanded, so write the whole value of"),
        (Vec::from_iter(renamed), "`tiebeam config env` needs --keep-case for"),
    ]
    .into_iter()
    .filter(|(keys, _)| !keys.is_empty())
    .map(|(keys, text)| format!("{text} {}", keys.join(", ")))
    .collect()
}

/// YAML reads the line `A='b: c'` as a map with the key `A='b`.
fn splits_a_quoted_variable(value: &Value) -> bool {
    let mut keys = value.as_object().into_iter().flat_map(Map::keys);
    keys.any(|key| key.contains("='") || key.contains("=\""))
}

fn is_yaml_map(bytes: &[u8]) -> bool {
    let node = decode(bytes).ok().and_then(|text| yaml::read(&text).ok()?);
    node.is_some_and(|it| matches!(it.content, yaml::Content::Map(_)))
}

/// Whether the file has sections in brackets, and is none of the formats that can be read.
fn is_ini(extension: &std::ffi::OsStr, bytes: &[u8]) -> bool {
    let text = decode(bytes).unwrap_or_default();
    let is_heading = |line: &str| line.starts_with('[') && line.trim_end().ends_with(']');
    ["ini", "cfg", "conf", "cnf"].iter().any(|it| extension == *it)
        && text.lines().any(is_heading)
        && Format::of_text(bytes).is_none()
}

impl Source {
    /// A file that works as YAML is read as YAML, because scripts rely on that.
    pub fn parse(&self, bytes: &[u8]) -> Result<Content, CliError> {
        if let Some(format) = self.format {
            return self.parse_as(format, bytes);
        }
        let suggested = Format::of_name(&self.file).or_else(|| Format::of_export(bytes));
        let extension = self.file.extension().unwrap_or_default();
        let is_named_yaml = ["yaml", "yml", "json"].iter().any(|it| extension == *it);
        let name = self.file.display();
        let json_error =
            decode(bytes).ok().filter(|it| extension == "json" && !it.trim().is_empty());
        let json_error = json_error.and_then(|text| yaml::read_json(&text).err());
        match self.parse_yaml(bytes) {
            Ok(content)
                if !is_named_yaml
                    && splits_a_quoted_variable(&content.value)
                    && import::read(Format::Env, bytes).is_ok() =>
            {
                self.parse_as(Format::Env, bytes)
            }
            Ok(mut content) => {
                content.warnings.extend(suggested.map(|format| {
                    format!(
                        "{name} is read as plain YAML or JSON; did you mean --format {}?",
                        format.name()
                    )
                }));
                let doubt = |error| format!("{name} is not JSON, and is read as YAML: {error}");
                content.warnings.extend(json_error.map(doubt));
                Ok(content)
            }
            Err(error) if suggested.is_none() && json_error.is_some() && !is_yaml_map(bytes) => {
                let both =
                    |it| CliError::usage(format!("{name} is not JSON: {it}. As YAML: {error}"));
                Err(json_error.map(both).unwrap_or(error))
            }
            Err(_) if suggested.is_none() && is_ini(extension, bytes) => {
                Err(CliError::usage_with_hint(
                    format!("{name} is an INI file, which cannot be imported"),
                    "quote its strings and give --format toml, or remove its [sections] and give \
                 --format properties",
                ))
            }
            Err(error) if self.document.is_some() || is_named_yaml && suggested.is_none() => {
                Err(error)
            }
            Err(error) => {
                self.parse_as(suggested.or_else(|| Format::of_text(bytes)).ok_or(error)?, bytes)
            }
        }
    }

    fn parse_as(&self, format: Format, bytes: &[u8]) -> Result<Content, CliError> {
        let name = self.file.display();
        let mut settings = import::read(format, bytes).map_err(|cause| {
            CliError::usage(format!("{name}, read as {}: {cause}", format.name()))
        })?;
        if format == Format::Env {
            settings.warnings.extend(variable_warnings(&settings.values));
        }
        let mut content = self.select(settings.values, settings.warnings)?;
        content.notes.insert(0, format!("{name} is read as {}", format.name()));
        Ok(content)
    }

    fn parse_yaml(&self, bytes: &[u8]) -> Result<Content, CliError> {
        let name = self.file.display();
        let invalid = |error: YamlError| CliError::usage(format!("{name}: {error}"));
        let text = decode(bytes).map_err(|error| invalid(error.into()))?;
        let choice = |count| format!("choose one with --document, from 1 to {count}");
        let document = match self.document {
            Some(number) => yaml::read_document(&text, number.get()).map_err(invalid)?,
            None => yaml::read(&text).map_err(|error| match yaml::count_documents(&text) {
                0 | 1 => invalid(error),
                count => CliError::usage_with_hint(format!("{name}: {error}"), choice(count)),
            })?,
        };
        let document =
            document.ok_or_else(|| match (self.document, yaml::count_documents(&text)) {
                (Some(number), count @ 1..) => CliError::usage_with_hint(
                    format!("{name} has no document {number}"),
                    choice(count),
                ),
                _ => CliError::usage_with_hint(
                    format!("{name} is empty: there is nothing to import"),
                    "`tiebeam config rollback` reverts changes",
                ),
            })?;
        let Value::Object(values) = document.to_value().map_err(invalid)? else {
            return Err(CliError::usage_with_hint(
                format!("{name} holds no mapping (`name: value`)"),
                "if it is not YAML, give --format env, properties, toml, consul or etcd",
            ));
        };
        self.select(values, document.warnings_for_ambiguous_numbers(&text, &[] as &[&str]))
    }

    fn select(
        &self,
        mut values: Map<String, Value>,
        warnings: Vec<String>,
    ) -> Result<Content, CliError> {
        let mut notes = Vec::new();
        if let Some(path) = self.path.clone() {
            return Ok(Content { path, value: Value::Object(values), notes, warnings });
        }
        let value = values.remove("app").filter(Value::is_object).ok_or_else(|| {
            CliError::usage_with_hint(
                format!("{} has no section `app`", self.file.display()),
                "--path app/NAME merges the whole file there",
            )
        })?;
        if !values.is_empty() {
            notes.push(format!(
                "not imported: {}",
                Vec::from_iter(values.keys().cloned()).join(", ")
            ));
        }
        Ok(Content { path: "app".to_owned(), value, notes, warnings })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn parse(bytes: &[u8], path: Option<&str>) -> Result<(String, Value, Vec<String>), CliError> {
        let source = Source { path: path.map(str::to_owned), ..Source::default() };
        source.parse(bytes).map(|content| (content.path, content.value, content.notes))
    }

    #[test]
    fn only_app_is_taken_from_a_published_file() {
        let text = "# revision: 18\napp: {web: {port: 80}}\nusers: {alice: {id: 1}}\n";
        let (path, value, left) = parse(text.as_bytes(), None).unwrap();
        assert_eq!((path.as_str(), value), ("app", json!({"web": {"port": 80}})));
        assert_eq!(left, ["not imported: users"]);
        let (path, value, left) = parse(b"port: 80", Some("app/web")).unwrap();
        assert_eq!((path.as_str(), value, left.len()), ("app/web", json!({"port": 80}), 0));
        for nothing in ["users: {}", "", "# nothing\n", "- a", "app: ~"] {
            assert!(parse(nothing.as_bytes(), None).is_err(), "{nothing}");
        }
    }

    #[test]
    fn a_file_that_is_not_what_its_name_says_is_named_as_such() {
        for (file, text, said) in [
            ("a.json", "{\n\"a\": NaN}", "not JSON, and is read as YAML: line 2"),
            ("a.json", "{\"a\": None}", "not JSON, and is read as YAML"),
            ("a.json", "// note\n{\n\"a\": 1}", "a.json is not JSON: line 1"),
            ("a.json", "{\"a\": 1}", ""),
            ("a.yaml", "{a: NaN}", ""),
            ("a.ini", "[db]\nhost = db1\n", "a.ini is an INI file"),
            ("a.ini", "[db]\nhost = \"db1\"\n", ""),
        ] {
            let source =
                Source { file: file.into(), path: Some("app".into()), ..Source::default() };
            let told = source.parse(text.as_bytes()).map(|it| it.warnings.concat());
            let told = told.unwrap_or_else(|error| error.to_string());
            assert!(told.contains(said) && told.is_empty() == said.is_empty(), "{text}: {told}");
        }
    }

    /// Importing an unedited published file must change nothing.
    #[test]
    fn published_strings_stay_strings() {
        let texts = [
            "no",
            "y",
            "Off",
            "NULL",
            "~",
            "1_000",
            "0644",
            "1e3",
            "1:30",
            "0x1f",
            ".inf",
            "=",
            "<<",
            "2026-11-20",
            "a: b",
            "a #b",
            "x, [y]: z",
            "-",
            "Infinity",
            "nan",
            "a\u{2028}b",
            " a",
            "a\n b\n",
            "\n",
            "|",
            "true ",
        ];
        let app = json!({"list": texts, "in": {"map": texts.map(|text| json!({text: text}))}});
        let text = tiebeam_proto::jobfile::yaml(&json!({"app": app}));
        assert_eq!(parse(text.as_bytes(), None).unwrap().1, app, "{text}");
    }
}
