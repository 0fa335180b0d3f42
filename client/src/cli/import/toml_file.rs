//! Converts TOML to JSON values. Dates and times become strings, as they were written.

use super::Settings;
use serde_json::{Map, Number, Value};
use tiebeam_proto::limits::CONFIG_LIMITS;
use tiebeam_proto::path::escape;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

struct Converter<'a> {
    text: &'a str,
    path: Vec<String>,
    refused: Vec<String>,
}

impl Converter<'_> {
    fn table(&mut self, table: &DeTable<'_>) -> Map<String, Value> {
        let members = table.iter().map(|(key, value)| (key.get_ref(), value));
        members.map(|(key, value)| (key.to_string(), self.value(key, value))).collect()
    }

    fn value(&mut self, name: &str, value: &Spanned<DeValue<'_>>) -> Value {
        self.path.push(escape(name).into_owned());
        let converted = match value.get_ref() {
            _ if self.path.len() > CONFIG_LIMITS.2 => Err("is nested too deeply"),
            DeValue::String(text) => Ok(Value::from(&**text)),
            DeValue::Boolean(truth) => Ok(Value::from(*truth)),
            DeValue::Datetime(_) => Ok(Value::from(self.text.get(value.span()))),
            DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
                .map(Value::from)
                .map_err(|_| "is an integer beyond 64 bits, so it needs quotes"),
            DeValue::Float(number) => {
                let finite = number.as_str().parse().ok().and_then(Number::from_f64);
                finite.map(Value::Number).ok_or("is inf or nan, so it needs quotes")
            }
            DeValue::Array(items) => Ok(items
                .iter()
                .enumerate()
                .map(|(at, it)| self.value(&at.to_string(), it))
                .collect()),
            DeValue::Table(table) => Ok(Value::Object(self.table(table))),
        };
        if let Err(cause) = converted {
            self.refused.push(format!("{} {cause}", self.path.join("/")));
        }
        self.path.pop();
        converted.unwrap_or_default()
    }
}

pub(super) fn read(text: &str) -> Result<Settings, String> {
    let table = DeTable::parse(text).map_err(|error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = 1 + before.filter(|byte| *byte == b'\n').count();
        let hint = tiebeam_proto::yaml::guess_stray_text(text, line);
        format!("line {line}: {}", hint.unwrap_or(error.message()))
    })?;
    let mut converter = Converter { text, path: Vec::new(), refused: Vec::new() };
    let values = converter.table(table.get_ref());
    Ok(Settings { values, refused: converter.refused, ..Settings::default() })
}
