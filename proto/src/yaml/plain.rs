//! Resolves an unquoted YAML scalar to null, a boolean, a number or a string.
//!
//! The rules are those of Python's parser, except that `12:30`, MAC addresses and dates are
//! strings, and `0o17` is 15.

use serde_json::{Number, Value};

/// Resolves a plain scalar.
///
/// # Errors
/// Fails with a reason and a hint if the scalar is a number that cannot be represented.
pub fn plain(text: &str) -> Result<Value, String> {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Ok(Value::Null),
        "true" | "True" | "TRUE" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => {
            return Ok(Value::Bool(true));
        }
        "false" | "False" | "FALSE" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => {
            return Ok(Value::Bool(false));
        }
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" | "-.inf" | "-.Inf" | "-.INF"
        | ".nan" | ".NaN" | ".NAN" => {
            return Err(format!("`{text}` cannot be kept: in quotes it is a text"));
        }
        _ => {}
    }
    if let Some((sign, digits, base)) = split_integer(text) {
        return match i64::from_str_radix(&format!("{sign}{digits}"), base) {
            Ok(number) => Ok(number.into()),
            Err(_) => Err(OVERFLOW.to_owned()),
        };
    }
    match is_float(text) {
        true => parse_float(text),
        false => Ok(text.into()),
    }
}

/// The error for an integer that is too long. Its digits may be a secret.
pub(super) const OVERFLOW: &str =
    "the whole number does not fit into 64 bits: in quotes it is kept as a text";

/// Parses a float, rejecting one that is not finite.
pub(super) fn parse_float(text: &str) -> Result<Value, String> {
    let number = text.replace('_', "").parse().ok().and_then(Number::from_f64);
    number.map(Value::Number).ok_or_else(|| "the number is too large: quote it".to_owned())
}

/// Splits an integer into sign, digits and base. Returns `None` if the scalar is not an integer.
fn split_integer(text: &str) -> Option<(&str, String, u32)> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let sign = if text.starts_with('-') { "-" } else { "" };
    let (digits, base) = match unsigned.get(..2) {
        Some("0x") => (unsigned.get(2..)?, 16),
        Some("0b") => (unsigned.get(2..)?, 2),
        Some("0o") => (unsigned.get(2..)?, 8),
        Some(_) if unsigned.starts_with('0') => (unsigned.get(1..)?, 8),
        _ if unsigned.starts_with('_') => return None,
        _ => (unsigned, 10),
    };
    let all = digits.chars().all(|c| c == '_' || c.is_digit(base));
    let digits = digits.replace('_', "");
    match (all, digits.is_empty()) {
        (true, false) => Some((sign, digits, base)),
        // `0_` is the number 0, whereas `0x` is a string.
        (true, true) if base == 8 && !unsigned.starts_with("0o") => Some((sign, "0".into(), 8)),
        _ => None,
    }
}

/// Whether the scalar is a float such as `1.5`, `.5`, `1.` or `1.5e+3`. A float needs a dot, and a
/// sign in any exponent.
fn is_float(text: &str) -> bool {
    let (begin, exponent) = match text.split_once(['e', 'E']) {
        Some((begin, exponent)) => (begin, Some(exponent)),
        None => (text, None),
    };
    let digits = |text: &str| text.chars().all(|c| c == '_' || c.is_ascii_digit());
    let begins = |text: &str| text.starts_with(|c: char| c.is_ascii_digit());
    let is_exponent = |text: &str| {
        let digits = text.strip_prefix(['-', '+']).unwrap_or_default();
        !digits.is_empty() && digits.chars().all(|c| c.is_ascii_digit())
    };
    let Some((whole, part)) = begin.split_once('.') else { return false };
    let unsigned = whole.strip_prefix(['-', '+']).unwrap_or(whole);
    let number = match whole {
        "" => begins(part) && digits(part),
        _ => begins(unsigned) && digits(unsigned) && digits(part),
    };
    number && exponent.is_none_or(is_exponent)
}
