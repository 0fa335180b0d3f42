//! Conditions on a device check's result, as used by `where` and `want`: a value, a list, `<1`,
//! `>8` or `~text`.

use serde::Deserialize;
use serde_json::Value;
use std::fmt;

/// A parsed condition on the value of a check.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(try_from = "Value")]
pub enum DeviceCheckCondition {
    /// The value equals this string or number.
    Is(String),
    /// The value is a number below this bound.
    Below(f64),
    /// The value is a number above this bound.
    Above(f64),
    /// The value contains this string.
    Contains(String),
    /// At least one of these conditions matches.
    Any(Vec<DeviceCheckCondition>),
}

impl TryFrom<Value> for DeviceCheckCondition {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<DeviceCheckCondition, &'static str> {
        const FORM: &str = "a condition is a value, a list, \"<1\", \">8\" or \"~text\"";
        let number = |text: &str| text.trim().parse().map_err(|_| FORM);
        Ok(match value {
            Value::Array(list) => DeviceCheckCondition::Any(
                list.into_iter().map(Self::try_from).collect::<Result<_, _>>()?,
            ),
            // YAML reads the words on and off as booleans.
            Value::Bool(flag) => {
                let words = if flag { ["on", "true"] } else { ["off", "false"] };
                DeviceCheckCondition::Any(
                    words.map(|word| DeviceCheckCondition::Is(word.to_owned())).into(),
                )
            }
            Value::Number(number) => DeviceCheckCondition::Is(number.to_string()),
            Value::String(text) => match text.split_at_checked(1) {
                Some(("<", bound)) => DeviceCheckCondition::Below(number(bound)?),
                Some((">", bound)) => DeviceCheckCondition::Above(number(bound)?),
                Some(("~", part)) => DeviceCheckCondition::Contains(part.to_owned()),
                _ => DeviceCheckCondition::Is(text),
            },
            Value::Null | Value::Object(_) => return Err(FORM),
        })
    }
}

impl DeviceCheckCondition {
    /// Whether a check result with this value meets the condition.
    pub fn matches(&self, value: &Value) -> bool {
        match (self, value) {
            (DeviceCheckCondition::Any(all), _) => all.iter().any(|one| one.matches(value)),
            (DeviceCheckCondition::Is(wanted), Value::String(text)) => wanted == text,
            (DeviceCheckCondition::Is(wanted), Value::Bool(flag)) => wanted.parse() == Ok(*flag),
            (DeviceCheckCondition::Is(wanted), Value::Number(number)) => {
                wanted.parse().ok() == number.as_f64()
            }
            (DeviceCheckCondition::Below(bound), _) => {
                value.as_f64().is_some_and(|number| number < *bound)
            }
            (DeviceCheckCondition::Above(bound), _) => {
                value.as_f64().is_some_and(|number| number > *bound)
            }
            (DeviceCheckCondition::Contains(part), Value::String(text)) => text.contains(part),
            _ => false,
        }
    }
}

impl fmt::Display for DeviceCheckCondition {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DeviceCheckCondition::Is(text) => out.write_str(text),
            DeviceCheckCondition::Below(bound) => write!(out, "<{bound}"),
            DeviceCheckCondition::Above(bound) => write!(out, ">{bound}"),
            DeviceCheckCondition::Contains(part) => write!(out, "~{part}"),
            DeviceCheckCondition::Any(all) => {
                out.write_str(&all.iter().map(Self::to_string).collect::<Vec<_>>().join(" or "))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_condition_holds_for_one_value_and_not_for_another() {
        for row in [
            json!(["<1", 0.5, "silent"]),
            json!([">8", 8.5, 8]),
            json!(["~down", "down*", "idle"]),
            json!([0, 0.0, null]),
            json!([false, "off", "on"]),
            json!([["hung", "off"], "off", "up"]),
        ] {
            let condition = DeviceCheckCondition::try_from(row[0].clone()).unwrap();
            assert!(condition.matches(&row[1]) && !condition.matches(&row[2]), "{row}");
        }
        assert!(DeviceCheckCondition::try_from(json!("<=1")).is_err());
    }
}
