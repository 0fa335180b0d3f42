//! A method's arguments, passed by position or by name. Errors name the argument in both cases.

use serde_json::Value;
use tiebeam_proto::{ErrorCode, Params, RpcError};

/// The arguments of one RPC call, in the method's positional order.
pub struct RpcArguments {
    method: &'static str,
    names: &'static [&'static str],
    values: Vec<Value>,
}

impl RpcArguments {
    /// Binds `params` to `names`, the method's argument names in positional order.
    ///
    /// # Errors
    /// Too many arguments, or a name that the method does not have.
    pub fn from_params(
        method: &'static str,
        names: &'static [&'static str],
        params: Params,
    ) -> Result<RpcArguments, RpcError> {
        let hint = || match names {
            [] => format!("{method} takes no arguments"),
            names => format!("{method}({})", names.join(", ")),
        };
        let values = match params {
            Params::Positional(values) if values.len() > names.len() => {
                let text = format!("{method} takes at most {} arguments", names.len());
                return Err(RpcError::new(ErrorCode::InvalidArguments, text).hint(hint()));
            }
            Params::Positional(values) => values,
            Params::Named(mut object) => {
                let values = names.iter().map(|name| object.remove(*name).unwrap_or(Value::Null));
                let values = values.collect();
                if let Some((unknown, _)) = object.iter().next() {
                    let shown: String =
                        unknown.chars().filter(|c| !c.is_control()).take(64).collect();
                    let text = format!("{method} has no argument {shown:?}");
                    return Err(RpcError::new(ErrorCode::InvalidArguments, text)
                        .field(shown)
                        .hint(hint()));
                }
                values
            }
        };
        Ok(RpcArguments { method, names, values })
    }

    /// The argument at this position, or null if it was omitted.
    pub fn value_at(&self, at: usize) -> &Value {
        self.values.get(at).unwrap_or(&Value::Null)
    }

    fn type_error(&self, at: usize, expected: &str) -> RpcError {
        let name = self.names.get(at).copied().unwrap_or("argument");
        let text = format!("the argument `{name}` of {} must be {expected}", self.method);
        RpcError::new(ErrorCode::InvalidArguments, text).field(name)
    }

    /// A required string argument.
    ///
    /// # Errors
    /// The argument is not a string.
    pub fn required_string(&self, at: usize) -> Result<&str, RpcError> {
        self.value_at(at).as_str().ok_or_else(|| self.type_error(at, "a text"))
    }

    /// A number of seconds, capped at `max`. Returns `default` if the argument is null.
    ///
    /// # Errors
    /// The argument is negative, or neither a number nor null.
    pub fn seconds_or_default(&self, at: usize, default: u64, max: u64) -> Result<f64, RpcError> {
        match self.value_at(at) {
            Value::Null => Ok(default as f64),
            Value::Number(number) => match number.as_f64() {
                Some(seconds) if seconds >= 0.0 => Ok(seconds.min(max as f64)),
                _ => Err(self.type_error(at, "a number of seconds, 0 or more")),
            },
            _ => Err(self.type_error(at, "a number of seconds")),
        }
    }

    /// An optional non-negative integer argument.
    ///
    /// # Errors
    /// The argument is neither null nor a non-negative integer.
    pub fn optional_integer(&self, at: usize) -> Result<Option<u64>, RpcError> {
        match self.value_at(at) {
            Value::Null => Ok(None),
            value => value.as_u64().map(Some).ok_or_else(|| self.type_error(at, "a whole number")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn names_and_positions_are_the_same_arguments() {
        let names = &["id", "timeout_s"];
        let by_position = Params::Positional(vec![json!("11.1")]);
        let by_name = Params::Named(json!({"id": "11.1"}).as_object().cloned().unwrap_or_default());
        for params in [by_position, by_name] {
            let arguments = RpcArguments::from_params("job_wait", names, params).unwrap();
            assert_eq!(arguments.required_string(0).unwrap(), "11.1");
            assert_eq!(arguments.seconds_or_default(1, 30, 300).unwrap(), 30.0);
        }
        let unknown = Params::Named(json!({"job": 1}).as_object().cloned().unwrap_or_default());
        let error = RpcArguments::from_params("job_wait", names, unknown).err().unwrap();
        assert_eq!(error.field.as_deref(), Some("job"));
    }
}
