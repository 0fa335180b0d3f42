//! Reads other tools' files of settings, for `tiebeam config import`. It does no I/O.

mod dotenv;
pub mod export;
mod exports;
mod properties;
mod toml_file;
pub mod variables;
mod yaml_file;

use serde_json::{Map, Value};
use std::num::NonZeroUsize;
use std::path::Path;
use tiebeam_proto::limits::APP_VALUE_BYTES_MAX;
use tiebeam_proto::path::escape;
use tiebeam_proto::text;

/// A message names this many faults, and counts the rest.
const NAMED_MAX: usize = 10;
const WRAPPED: &str = "it looks like the rest of a value: join it to the line above, or delete it";

/// Whether a name and its value are the end of a token in base64, whose padding reads as `=`. In
/// random text, the kind of character changes far more often than in `camelCase`.
fn is_wrapped_token(key: &str, value: &str) -> bool {
    let kind = |it: &u8| (it.is_ascii_uppercase(), it.is_ascii_lowercase());
    let pairs = key.as_bytes().windows(2).filter(|it| it.iter().all(u8::is_ascii_alphanumeric));
    let changes = pairs.filter(|it| kind(&it[0]) != kind(&it[1])).count();
    let has_digit = key.contains(|it: char| it.is_ascii_digit());
    let is_random = 20 * changes >= 9 * key.len();
    match value.len() {
        _ if key.len() < 8 || value.contains(|it| it != '=') => false,
        _ if key.contains('+') => true,
        // An empty value is common, so the name must also have a length that one `=` pads.
        0 => has_digit && is_random && key.len() >= 15 && (key.len() % 4 == 3 || key.len() >= 24),
        1 => is_random || has_digit && !key.contains(['_', '.']),
        _ => has_digit || is_random,
    }
}

fn shorten(faults: &mut Vec<String>) {
    if faults.len() > NAMED_MAX {
        let more = faults.split_off(NAMED_MAX).len();
        faults.push(format!("and {more} more"));
    }
}

/// A format of files with settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// A YAML file
    Yaml,
    /// A JSON file
    Json,
    /// The output of `consul kv export`
    Consul,
    /// The output of `etcdctl get --prefix -w json`
    Etcd,
    /// A .env file
    Env,
    /// A .properties file, as Java reads it
    Properties,
    /// A TOML file, whose values keep their types
    Toml,
}

/// The content of a file.
#[derive(Debug, Default, PartialEq)]
pub struct Settings {
    /// The map to merge.
    pub values: Map<String, Value>,
    /// What the import drops.
    pub warnings: Vec<String>,
    /// Each key with a key whose value it has taken in, in the file's order.
    pub takes_in: Vec<(String, String)>,
    /// Each key that cannot be stored, with the cause.
    refused: Vec<String>,
}

impl Format {
    /// The word for `--format`.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// The format that a file's name suggests, also for `.env.production` and `shop.toml.example`.
    pub fn of_name(file: &Path) -> Option<Format> {
        let name = file.file_name()?.to_string_lossy().to_lowercase();
        name.split_once('.')?.1.rsplit('.').find_map(|extension| match extension {
            "yml" => Some(Format::Yaml),
            "consul" | "etcd" => None,
            _ => clap::ValueEnum::from_str(extension, false).ok(),
        })
    }

    /// The format of an export.
    pub fn of_export(bytes: &[u8]) -> Option<Format> {
        let text = text::decode(bytes).ok()?;
        // The beginning is enough, so that a damaged export gets the error of its own reader.
        let start = String::from_iter(text.chars().filter(|it| !it.is_whitespace()).take(32));
        let json: Value = serde_json::from_str(&text).unwrap_or_default();
        let has = |names: [&str; 2]| names.iter().all(|name| json[0].get(name).is_some());
        if start.starts_with(r#"{"header":{"cluster_id""#)
            || json["header"].get("cluster_id").is_some()
        {
            Some(Format::Etcd)
        } else {
            (has(["key", "value"]) || has(["Key", "Value"])).then_some(Format::Consul)
        }
    }

    /// The format of a text, if it leaves no doubt. Any text is a valid `.properties` file.
    pub fn of_text(bytes: &[u8]) -> Option<Format> {
        let is_capital = |it: char| it.is_ascii_uppercase() || it.is_ascii_digit() || it == '_';
        let is_variable = |key: &String| key.chars().all(is_capital);
        let has_table = bytes.starts_with(b"[") || bytes.windows(2).any(|pair| pair == b"\n[");
        match read(Format::Env, bytes) {
            Ok(Settings { values, .. }) if values.keys().all(is_variable) => Some(Format::Env),
            _ if !bytes.contains(&b'=') => None,
            _ if has_table => read(Format::Toml, bytes).is_ok().then_some(Format::Toml),
            // A damaged file gets the error of its own reader.
            Err(_) => {
                dotenv::begins_with_variable(&text::decode(bytes).ok()?).then_some(Format::Env)
            }
            Ok(_) => None,
        }
    }
}

impl Settings {
    /// The last assignment wins, as in python-dotenv and Java.
    fn assign(&mut self, line: usize, key: String, value: Value) {
        if self.values.get(&key).is_some_and(|earlier| *earlier != value) {
            self.warnings.push(format!("line {line} replaces an earlier value of {key}"));
        }
        self.values.insert(key, value);
    }
}

/// Returns the text with Unix's line ends.
fn read_text(format: Format, bytes: &[u8]) -> Result<String, String> {
    let text = match text::decode(bytes) {
        Ok(text) => text,
        Err(_) if format == Format::Properties => {
            let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
            bytes.iter().copied().map(char::from).collect()
        }
        Err(error) => return Err(error.to_string()),
    };
    let text = text.replace("\r\n", "\n");
    Ok(if matches!(format, Format::Toml | Format::Json) { text } else { text.replace('\r', "\n") })
}

/// The cluster would name only the first of these keys.
fn find_unfit(above: &str, values: &Map<String, Value>, refused: &mut Vec<String>) {
    let bytes_max = APP_VALUE_BYTES_MAX;
    for (key, value) in values {
        let path = format!("{above}{}", escape(key));
        if key.is_empty() || key.contains(|it: char| it.is_control() || it == '\u{feff}') {
            refused.push(format!(
                "{path:?} has an empty name, as after `//`, or an invisible character"
            ));
        } else if let Value::Object(below) = value {
            find_unfit(&format!("{path}/"), below, refused);
        } else if value.as_str().map_or_else(|| value.to_string().len(), str::len) > bytes_max {
            refused.push(format!("{path} is larger than {} KiB", bytes_max >> 10));
        }
    }
}

/// Reads a whole file.
///
/// # Errors
/// The line and cause of a syntax error, or all keys that cannot be stored.
pub fn read(format: Format, bytes: &[u8]) -> Result<Settings, String> {
    read_part(format, bytes, &Part::default())
}

/// Which part of a file to import.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct Part {
    /// Take this document of a YAML file that has several; the first is 1
    #[arg(long, value_name = "NUMBER")]
    pub document: Option<NonZeroUsize>,
    /// Leave out this key of an export of Consul or etcd; the keys below it stay
    #[arg(long, value_name = "KEY")]
    pub skip: Vec<String>,
    /// The keys below these prefixes of a Consul export are left out, because they are no values.
    #[arg(skip)]
    pub lock_prefixes: Vec<String>,
}

/// Reads a part of a file.
///
/// # Errors
/// As [`read`], and if the format has no such part.
pub fn read_part(format: Format, bytes: &[u8], part: &Part) -> Result<Settings, String> {
    let text = read_text(format, bytes)?;
    let mut settings = match format {
        _ if part.document.is_some() && !matches!(format, Format::Yaml | Format::Json) => {
            return Err("--document is only for YAML".to_owned());
        }
        Format::Consul => exports::consul(&text, part)?,
        Format::Etcd => exports::etcd(&text, &part.skip)?,
        _ if !part.skip.is_empty() => return Err("--skip is only for Consul and etcd".to_owned()),
        Format::Yaml => return yaml_file::read(&text, part.document),
        Format::Json => return yaml_file::read_json(&text),
        Format::Env => dotenv::read(&text)?,
        Format::Properties => properties::read(&text)?,
        Format::Toml => toml_file::read(&text)?,
    };
    if let Err(error) = text::decode(bytes) {
        settings
            .warnings
            .push(format!("line {} is not UTF-8, so all is read as Latin-1", error.line));
    }
    find_unfit("", &settings.values, &mut settings.refused);
    shorten(&mut settings.warnings);
    shorten(&mut settings.refused);
    if !settings.refused.is_empty() {
        let is_export = matches!(format, Format::Consul | Format::Etcd);
        let way = if is_export {
            "leave out these keys with --skip KEY"
        } else {
            "change or remove these keys"
        };
        return Err(format!("{way}: {}", settings.refused.join("; ")));
    }
    if settings.values.is_empty() {
        return Err("it has no keys, so there is nothing to import".to_owned());
    }
    Ok(settings)
}
