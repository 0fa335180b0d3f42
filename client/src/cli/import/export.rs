//! Writes values in a form that an import reads back unchanged.

use super::{Format, read};
use serde_json::{Map, Value};
use tiebeam_proto::path::escape;
use tiebeam_proto::{jobfile, yaml};

/// A format that can be written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum ExportFormat {
    /// YAML
    #[default]
    Yaml,
    /// JSON
    Json,
    /// A .env file, which holds only a flat map of strings
    Env,
}

fn needs_double_quotes(text: &str) -> bool {
    text.contains(['\'', '\\', '\n', '\r'])
}

/// Whether a shell or Compose would change this value of a `.env` file.
/// No escape suits all readers.
pub fn is_expanded(value: &Value) -> bool {
    value.as_str().is_some_and(|text| needs_double_quotes(text) && text.contains(['$', '`']))
}

/// Single quotes are preferred, because shells and Compose expand nothing inside them.
fn env_line(key: &str, value: &Value) -> String {
    let Some(text) = value.as_str() else { return format!("{key}\n") };
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "_-./:@,+".contains(it);
    // With a colon at its end, the line would be a YAML map.
    if text.chars().all(is_plain) && !text.ends_with(':') {
        return format!("{key}={text}\n");
    }
    if !needs_double_quotes(text) {
        return format!("{key}='{text}'\n");
    }
    let text = text.replace('\\', "\\\\").replace('"', "\\\"");
    format!("{key}=\"{}\"\n", text.replace('\n', "\\n").replace('\r', "\\r"))
}

fn to_text(format: ExportFormat, values: &Map<String, Value>) -> String {
    match format {
        ExportFormat::Yaml => jobfile::yaml(&values.clone().into()),
        ExportFormat::Json => serde_json::to_string_pretty(values).unwrap_or_default() + "\n",
        ExportFormat::Env => values.iter().map(|(key, value)| env_line(key, value)).collect(),
    }
}

fn read_back(format: ExportFormat, text: &str) -> Option<Value> {
    match format {
        ExportFormat::Env => Some(read(Format::Env, text.as_bytes()).ok()?.values.into()),
        ExportFormat::Yaml | ExportFormat::Json => yaml::read(text).ok()??.to_value().ok(),
    }
}

fn fits(format: ExportFormat, values: &Map<String, Value>) -> bool {
    read_back(format, &to_text(format, values)).as_ref().and_then(Value::as_object) == Some(values)
}

/// Returns the file's text.
///
/// # Errors
/// The keys whose names or values the format cannot hold.
pub fn write(format: ExportFormat, values: &Map<String, Value>) -> Result<String, Vec<String>> {
    if values.is_empty() || fits(format, values) {
        return Ok(to_text(format, values));
    }
    let is_unfit = |(key, value): &(&String, &Value)| {
        !fits(format, &Map::from_iter([((*key).clone(), (*value).clone())]))
    };
    Err(values.iter().filter(is_unfit).map(|(key, _)| escape(key).to_string()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn env_names_each_key_that_it_cannot_hold() {
        let values = json!({"ok": "it's\r\n\"$x\\", "none": null, "n": 1, "map": {}, "a b": "c"});
        let unfit = write(ExportFormat::Env, values.as_object().unwrap()).unwrap_err();
        assert_eq!(unfit, ["a b", "map", "n"]);
    }
}
