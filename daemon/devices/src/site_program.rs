//! Site-defined programs that run as checks or actions, and the parsing of their output.

use crate::check::{self, CheckResult, FailureKind};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Number, Value};
use tiebeam_proto::RpcError;

/// The maximum number of keys that one program may add to a device's row in the status table.
const DETAILS_MAX: usize = 32;

/// A site-defined check or device action, as stored under `programs` in the configuration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SiteDefinedDeviceProgram {
    /// The program and its arguments, with placeholders.
    pub argv: Vec<String>,
    pub on: SiteProgramRunLocation,
    /// The format of the program's output.
    pub reads: SiteProgramOutputFormat,
    /// The timeout in seconds.
    pub timeout_s: Option<u32>,
    /// The name of the credential that the program reads from standard input.
    pub credential: Option<String>,
    /// Whether the program changes something, which makes it an action rather than a check.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub acts: bool,
    /// Whether the machine has a new SSH host key after the program has run.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rekeys: bool,
    /// From feature level 21 on.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub params: Vec<tiebeam_proto::plugin::PluginParam>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SiteProgramRunLocation {
    /// On the node that polls the device.
    #[default]
    Member,
    /// On the device, over ssh.
    Device,
}

/// The form of a program's output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SiteProgramOutputFormat {
    /// The Nagios plugin format: exit status 0 to 3, and one line of text with performance data
    /// after a `|`.
    #[default]
    Nagios,
    /// A JSON value. The members of an object become additional keys in the device's status row.
    Json,
    /// One number.
    Number,
    /// One line of plain text.
    Text,
    /// A log that `device_run` follows. From feature level 25 on.
    Lines,
}

/// A program's result, and additional values by name.
pub type SiteProgramCheckResult = (CheckResult, Map<String, Value>);

impl SiteDefinedDeviceProgram {
    pub fn reads_lines(&self) -> bool {
        self.reads == SiteProgramOutputFormat::Lines
    }

    /// Whether `device_run` starts it. Any other program is a check.
    pub fn is_runnable(&self) -> bool {
        self.acts || self.reads_lines()
    }

    /// The timeout in seconds. Checks default to 10, which Nagios plug-ins expect.
    pub fn effective_timeout_s(&self) -> u64 {
        self.timeout_s.unwrap_or(if self.is_runnable() { 600 } else { 10 }).into()
    }

    /// Validates the constraints that the field types do not express.
    ///
    /// # Errors
    /// Returns an error that names the invalid field.
    pub fn validate(&self) -> Result<(), RpcError> {
        let first = self.argv.first().map_or("", String::as_str);
        let (field, why) = if first.is_empty() || first.contains('{') {
            ("argv", "begin with the program, without a placeholder")
        } else if self.on == SiteProgramRunLocation::Member && !first.starts_with('/') {
            ("argv", "give the program's absolute path, as exec.allow has it")
        } else if !(1..=if self.is_runnable() { 86_400 } else { 50 })
            .contains(&self.effective_timeout_s())
        {
            ("timeout_s", "give 1 to 50 seconds; with `acts: true` or `reads: lines` up to 86400")
        } else if self.reads_lines() && (self.acts || self.credential.is_some()) {
            ("reads", "a program with `reads: lines` has neither `acts` nor `credential`")
        } else if self.rekeys && !self.acts {
            ("rekeys", "only a program with `acts: true` changes keys")
        } else if self.on == SiteProgramRunLocation::Device && self.credential.is_some() {
            ("credential", "only a program with `on: member` gets a credential")
        } else {
            return self.validate_params().map_err(|why| RpcError::invalid("params", why));
        };
        Err(RpcError::invalid(field, why))
    }
}

impl SiteProgramOutputFormat {
    /// Parses a program's exit status and output. `status` is `None` if a signal killed the
    /// program.
    pub fn parse_output(
        self,
        status: Option<i32>,
        output: &str,
        errors: &str,
    ) -> SiteProgramCheckResult {
        let first = output.lines().next().unwrap_or_default();
        let message = first.split('|').next().filter(|text| !text.is_empty()).unwrap_or(errors);
        let unreadable =
            |form: &str| FailureKind::Failed.into_failure(format!("no {form}: {first}"));
        let cell = match (self, status) {
            (SiteProgramOutputFormat::Nagios, Some(0)) => check::ok_check_result(),
            (SiteProgramOutputFormat::Nagios, Some(1)) => {
                Err(FailureKind::Bad.into_failure(format!("warning: {message}")))
            }
            (SiteProgramOutputFormat::Nagios, Some(2)) => {
                Err(FailureKind::Bad.into_failure(format!("critical: {message}")))
            }
            (SiteProgramOutputFormat::Text, Some(0)) => Ok(check::sanitize_line(first).into()),
            (SiteProgramOutputFormat::Number, Some(0)) => {
                parse_number(first).ok_or_else(|| unreadable("number"))
            }
            (SiteProgramOutputFormat::Json, Some(0)) => match serde_json::from_str(output) {
                Ok(Value::Object(members)) => {
                    let flat = members.iter().map(|(key, value)| {
                        (check::sanitize_line(key), to_sanitized_scalar(value))
                    });
                    return (check::ok_check_result(), flat.take(DETAILS_MAX).collect());
                }
                Ok(value) => Ok(to_sanitized_scalar(&value)),
                Err(_) => Err(unreadable("JSON")),
            },
            (_, Some(status)) => {
                Err(FailureKind::Failed.into_failure(format!("exit status {status}: {message}")))
            }
            (_, None) => Err(FailureKind::Failed.into_failure("a signal ended the program")),
        };
        (
            cell,
            if self == SiteProgramOutputFormat::Nagios {
                parse_nagios_perfdata(output)
            } else {
                Map::new()
            },
        )
    }
}

/// Parses a number as an `i64`, or else as a float. An integer beyond the range of `i64` becomes a
/// float, because the value may be sent to XML-RPC clients, and XML-RPC has no larger integer type.
pub fn parse_number(text: &str) -> Option<Value> {
    let integer = text.trim().parse::<i64>().ok().map(Number::from);
    integer.or_else(|| Number::from_f64(text.trim().parse().ok()?)).map(Value::Number)
}

fn to_sanitized_scalar(value: &Value) -> Value {
    match value {
        Value::Null | Value::Bool(_) => value.clone(),
        Value::Number(given) => parse_number(&given.to_string()).into(),
        Value::String(text) => check::sanitize_line(text).into(),
        nested => check::sanitize_line(&nested.to_string()).into(),
    }
}

/// Parses Nagios performance data, `'label'=value[unit];warn;crit;min;max`. It follows the `|` in
/// the first line and the first `|` in the remaining lines.
fn parse_nagios_perfdata(output: &str) -> Map<String, Value> {
    let (first, more) = output.split_once('\n').unwrap_or((output, ""));
    let items = [first, more].into_iter().filter_map(|text| text.split_once('|'));
    let items = items.flat_map(|(_, data)| {
        let mut quoted = false;
        data.split(move |c: char| {
            quoted ^= c == '\'';
            c.is_whitespace() && !quoted
        })
    });
    let read = |item: &str| {
        let (label, value) = item.rsplit_once('=')?;
        let value = value.split(';').next()?.trim_end_matches(|c: char| !c.is_ascii_digit());
        Some((check::sanitize_line(label.trim_matches('\'')), parse_number(value)?))
    };
    items.filter_map(read).take(DETAILS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_plug_in_is_read_by_status_line_and_performance_data() {
        let output = "DISK low | '/my disk'=2643MB;5;6 x=U\nmore text\n| time=0.25s\nn=-3%";
        let (cell, details) = SiteProgramOutputFormat::Nagios.parse_output(Some(1), output, "");
        assert_eq!(cell, Err(FailureKind::Bad.into_failure("warning: DISK low")));
        assert_eq!(json!(details), json!({"/my disk": 2643, "time": 0.25, "n": -3}));
    }

    #[test]
    fn unexpected_output_is_never_ok() {
        for (form, status, output) in [
            (SiteProgramOutputFormat::Nagios, Some(3), "UNKNOWN"),
            (SiteProgramOutputFormat::Nagios, None, "OK"),
            (SiteProgramOutputFormat::Number, Some(0), "NaN"),
            (SiteProgramOutputFormat::Number, Some(1), "4"),
            (SiteProgramOutputFormat::Json, Some(0), "{"),
        ] {
            assert_eq!(
                form.parse_output(status, output, "").0.unwrap_err().fault,
                FailureKind::Failed
            );
        }
        assert_eq!(
            SiteProgramOutputFormat::Number.parse_output(Some(0), " 4\n", "").0,
            Ok(json!(4))
        );
        assert_eq!(
            SiteProgramOutputFormat::Json.parse_output(Some(0), r#"{"a": [1]}"#, "").1["a"],
            "[1]"
        );
    }
}
