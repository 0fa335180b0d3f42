//! Chooses the format of a file to import, and the part of it to merge.

use crate::StartOptions;
use crate::cli::import::{self, Format, Part, Settings};
use crate::cli::output::cli_error::CliError;
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use std::path::PathBuf;
use tiebeam_proto::text::decode;

#[derive(clap::Args, Clone, Debug, Default)]
pub(super) struct Source {
    /// The file; `-` is standard input
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Merge the whole file at this path, e.g. app/web, instead of only its `app` section
    #[arg(long, value_name = "PATH")]
    path: Option<String>,
    /// The file's format (default: what its name or content suggests)
    #[arg(long, value_name = "FORMAT")]
    format: Option<Format>,
    #[command(flatten)]
    part: Part,
}

pub(super) struct Content {
    pub path: String,
    pub value: Value,
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
    /// As in [`Settings`].
    pub takes_in: Vec<(String, String)>,
}

/// The format of a file whose name says nothing. YAML reads `A=b: c` as a map with the key `A=b`.
fn format_of_content(bytes: &[u8]) -> Option<Format> {
    match import::read(Format::Yaml, bytes) {
        Ok(yaml) if yaml.values.keys().any(|key| key.contains('=')) => {
            let is_env = import::read(Format::Env, bytes).is_ok()
                || Format::of_text(bytes) == Some(Format::Env);
            Some(if is_env { Format::Env } else { Format::Yaml })
        }
        Ok(_) => Some(Format::Yaml),
        Err(_) => Format::of_text(bytes),
    }
}

impl Source {
    fn is_ini(&self, bytes: &[u8]) -> bool {
        let is_heading = |line: &str| line.starts_with('[') && line.trim_end().ends_with(']');
        let extension = self.file.extension().unwrap_or_default();
        ["ini", "cfg", "conf", "cnf"].iter().any(|it| extension == *it)
            && decode(bytes).unwrap_or_default().lines().any(is_heading)
    }

    /// Learns which keys of an export of Consul would be lock keys.
    pub fn read_lock_prefixes(
        &mut self,
        session: &mut CliSession,
        bytes: &[u8],
    ) -> Result<(), CliError> {
        if self.format.or_else(|| Format::of_export(bytes)) != Some(Format::Consul) {
            return Ok(());
        }
        // A caller who may not read the settings gets the job's refusal for such a key.
        let listed = session.client()?.run("settings_list", json!({}), &StartOptions::volatile());
        let settings = listed.ok().and_then(|it| it.result_output).unwrap_or_default();
        let above =
            self.path.as_ref().map_or(String::new(), |it| format!("{}/", it.trim_matches('/')));
        let prefixes = settings["locks"]["prefixes"]["value"].as_array().into_iter().flatten();
        let below = prefixes.filter_map(|it| {
            Some(format!("app/{}", it.as_str()?).strip_prefix(&above)?.to_owned())
        });
        self.part.lock_prefixes = below.collect();
        Ok(())
    }

    pub fn parse(&self, bytes: &[u8]) -> Result<Content, CliError> {
        let name = self.file.display();
        let format = self.format.or_else(|| Format::of_export(bytes));
        let format = format.or_else(|| Format::of_name(&self.file));
        let format = match format.or_else(|| format_of_content(bytes)) {
            None if self.is_ini(bytes) => {
                return Err(CliError::usage_with_hint(
                    format!("{name} is an INI file, which cannot be imported"),
                    "quote its strings and give --format toml, or remove its [sections] and give \
                     --format properties",
                ));
            }
            format => format.unwrap_or(Format::Yaml),
        };
        let settings = import::read_part(format, bytes, &self.part).map_err(|cause| {
            CliError::usage(format!("{name}, read as {}: {cause}", format.name()))
        })?;
        let is_usual = matches!(format, Format::Yaml | Format::Json);
        let note = (!is_usual).then(|| format!("{name} is read as {}", format.name()));
        self.select(settings, Vec::from_iter(note))
    }

    fn select(&self, settings: Settings, mut notes: Vec<String>) -> Result<Content, CliError> {
        let Settings { mut values, warnings, takes_in, .. } = settings;
        if let Some(path) = self.path.clone() {
            return Ok(Content { path, value: Value::Object(values), notes, warnings, takes_in });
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
        Ok(Content { path: "app".to_owned(), value, notes, warnings, takes_in })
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
    fn the_format_is_chosen_once() {
        let etcd = r#"{"header": {"cluster_id": 1}, "kvs": [{"key": "YQ==", "value": "Yg=="}]}"#;
        for (file, text, expected) in [
            ("a.properties", "zip: 01234", Ok(json!({"zip": "01234"}))),
            ("a.env", "GREETING=Hello: world", Ok(json!({"GREETING": "Hello: world"}))),
            ("-", "GREETING=Hello: world", Ok(json!({"GREETING": "Hello: world"}))),
            ("-", "A=1\nB=$HOME", Err("read as env")),
            ("-", "A=$HOME: b", Err("read as env")),
            ("a.json", etcd, Ok(json!({"a": "b"}))),
            ("a.json", "{\"a\": 1.10}", Ok(json!({"a": 1.1}))),
            ("a.json", "{\n\"a\": NaN}", Err("read as json: line 2")),
            ("a.yaml", "\u{feff}# note\r\na: yes\r\nb: 1.0\r\n", Ok(json!({"a": true, "b": 1.0}))),
            ("a.yaml", "a: 1.10\nb: 010", Err("line 1 (a), line 2 (b)")),
            ("a.yaml", "a: 1\n---\n# note\n", Ok(json!({"a": 1}))),
            ("a.yaml", "a: 1\n---\n---\nb: 1\n---\n# note\n", Err("--document: 1, 3")),
            ("a.ini", "[db]\nhost = db1\n", Err("a.ini is an INI file")),
            ("a.ini", "[db]\nhost = \"db1\"\n", Ok(json!({"db": {"host": "db1"}}))),
        ] {
            let source =
                Source { file: file.into(), path: Some("app".into()), ..Source::default() };
            match (source.parse(text.as_bytes()), expected) {
                (Err(error), Err(said)) => assert!(error.to_string().contains(said), "{error}"),
                (found, expected) => {
                    let found = found.map(|it| it.value).map_err(|error| error.to_string());
                    assert_eq!(found, expected.map_err(str::to_owned), "{text}");
                }
            }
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
