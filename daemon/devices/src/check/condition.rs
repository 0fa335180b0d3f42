//! Conditions on a device check's result, as used by `where` and `want`: a value, a list, `<1`,
//! `>8` or `~text`.

use serde::Deserialize;
use serde_json::Value;
use std::fmt;

/// A parsed condition on the value of a check.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(try_from = "Value")]
pub enum Condition {
    /// The value equals this string or number.
    Is(String),
    /// The value is a number below this bound.
    Below(f64),
    /// The value is a number above this bound.
    Above(f64),
    /// The value contains this string.
    Contains(String),
    /// At least one of these conditions matches.
    Any(Vec<Condition>),
}

impl TryFrom<Value> for Condition {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Condition, &'static str> {
        const FORM: &str = "a condition is a value, a list, \"<1\", \">8\" or \"~text\"";
        let number = |text: &str| text.trim().parse().map_err(|_| FORM);
        Ok(match value {
            Value::Array(list) => {
                Condition::Any(list.into_iter().map(Self::try_from).collect::<Result<_, _>>()?)
            }
            // YAML reads the words on and off as booleans.
            Value::Bool(flag) => {
                let words = if flag { ["on", "true"] } else { ["off", "false"] };
                Condition::Any(words.map(|word| Condition::Is(word.to_owned())).into())
            }
            Value::Number(number) => Condition::Is(number.to_string()),
            Value::String(text) => match text.split_at_checked(1) {
                Some(("<", bound)) => Condition::Below(number(bound)?),
                Some((">", bound)) => Condition::Above(number(bound)?),
                Some(("~", part)) => Condition::Contains(part.to_owned()),
                _ => Condition::Is(text),
            },
            Value::Null | Value::Object(_) => return Err(FORM),
        })
    }
}

impl Condition {
    /// Whether a check result with this value meets the condition.
    pub fn matches(&self, value: &Value) -> bool {
        match (self, value) {
            (Condition::Any(all), _) => all.iter().any(|one| one.matches(value)),
            (Condition::Is(wanted), Value::String(text)) => wanted == text,
            (Condition::Is(wanted), Value::Bool(flag)) => wanted.parse() == Ok(*flag),
            (Condition::Is(wanted), Value::Number(number)) => {
                wanted.parse().ok() == number.as_f64()
            }
            (Condition::Below(bound), _) => value.as_f64().is_some_and(|number| number < *bound),
            (Condition::Above(bound), _) => value.as_f64().is_some_and(|number| number > *bound),
            (Condition::Contains(part), Value::String(text)) => text.contains(part),
            _ => false,
        }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Condition::Is(text) => out.write_str(text),
            Condition::Below(bound) => write!(out, "<{bound}"),
            Condition::Above(bound) => write!(out, ">{bound}"),
            Condition::Contains(part) => write!(out, "~{part}"),
            Condition::Any(all) => {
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
            let condition = Condition::try_from(row[0].clone()).unwrap();
            assert!(condition.matches(&row[1]) && !condition.matches(&row[2]), "{row}");
        }
        assert!(Condition::try_from(json!("<=1")).is_err());
    }
}
