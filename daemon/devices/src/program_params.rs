//! The values that a caller gives to a device's program, for `{param:NAME}` in its arguments.

use crate::site_program::SiteDefinedDeviceProgram;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use tiebeam_core::config::validation::is_posix_account_name;
use tiebeam_proto::plugin::{PluginParam, PluginParamType};
use tiebeam_proto::{RpcError, placeholders};

const PREFIX: &str = "param:";
const PARAMS_MAX: usize = 16;
const VALUE_BYTES_MAX: usize = 1024;

/// A fraction is refused, because the version 8.10 would arrive as 8.1.
fn as_text(param: &PluginParam, value: &Value) -> Result<String, &'static str> {
    let text = value.as_str().map(str::to_owned).or(value.as_i64().map(|it| it.to_string()));
    match param.kind {
        PluginParamType::Int => {
            text.and_then(|it| it.parse::<i64>().ok()).map(|it| it.to_string()).ok_or("an integer")
        }
        PluginParamType::Name => text
            .filter(|it| is_posix_account_name(it))
            .ok_or("a name of up to 32 lower-case letters, digits, `_` and `-`"),
        _ => text
            .filter(|it| it.len() <= VALUE_BYTES_MAX && !it.contains(char::is_control))
            .ok_or("a string of one line and up to 1,024 bytes; quote a number such as 2.10"),
    }
}

fn check_value(param: &PluginParam, value: &Value) -> Result<String, String> {
    let text =
        |value| as_text(param, value).map_err(|form| format!("`{}` must be {form}", param.name));
    let choices = param.choices.iter().map(text).collect::<Result<Vec<_>, _>>()?;
    Some(text(value)?)
        .filter(|text| choices.is_empty() || choices.contains(text))
        .ok_or_else(|| format!("`{}` must be one of {}", param.name, choices.join(", ")))
}

impl SiteDefinedDeviceProgram {
    pub(crate) fn validate_params(&self) -> Result<(), String> {
        use PluginParamType::{Int, Line, Name};
        // Without `params`, such a placeholder is literal text, as in older versions.
        if self.params.is_empty() {
            return Ok(());
        }
        if !self.is_runnable() || self.params.len() > PARAMS_MAX {
            return Err(format!(
                "only a program with `acts: true` or `reads: lines` has them, and \
                 at most {PARAMS_MAX}"
            ));
        }
        let count = |name: &str| self.params.iter().filter(|it| it.name == name).count();
        for param @ PluginParam { name, .. } in &self.params {
            let why = if !is_posix_account_name(name) || count(name) > 1 {
                "needs a name of its own, in lower case"
            } else if !matches!(param.kind, Line | Name | Int) {
                "must have the type line, name or int"
            } else if param.secret {
                "cannot be secret, because every user can read arguments; use `credential`"
            } else if param.kind != Int
                && param.default.iter().chain(&param.choices).any(Value::is_number)
            {
                "is a string, so quote the numbers in its `default` and `choices`"
            } else if param.optional && param.default.is_none() {
                "needs a `default` to be optional"
            } else {
                let samples = param.default.iter().chain(param.choices.first());
                samples.map(|it| check_value(param, it)).collect::<Result<Vec<_>, _>>()?;
                continue;
            };
            return Err(format!("`{name}` {why}"));
        }
        let undeclared = |key: &str| {
            let name = key.strip_prefix(PREFIX).filter(|name| count(name) == 0)?;
            Some(Err(format!("`argv` has {{{key}}}, so declare `{name}`")))
        };
        self.argv.iter().try_for_each(|word| placeholders::expand(word, undeclared).map(drop))
    }

    /// The text for each placeholder, from the given values and the defaults.
    ///
    /// # Errors
    /// A value is unknown, missing or wrong.
    pub fn bind(
        &self,
        with: Option<&Map<String, Value>>,
    ) -> Result<BTreeMap<String, String>, RpcError> {
        let names = || self.params.iter().map(|param| param.name.as_str());
        if let Some(key) =
            with.into_iter().flat_map(Map::keys).find(|key| names().all(|it| it != *key))
        {
            return Err(RpcError::no_such("with", "parameter", key, names()));
        }
        let invalid = |why: String| RpcError::invalid("with", why);
        let mut words = BTreeMap::new();
        for param @ PluginParam { name, default, .. } in &self.params {
            let value = with.and_then(|with| with.get(name)).or(default.as_ref());
            let value =
                value.ok_or_else(|| invalid(format!("the program needs a value for `{name}`")))?;
            words.insert(format!("{PREFIX}{name}"), check_value(param, value).map_err(invalid)?);
        }
        for word in &self.argv {
            let argument =
                placeholders::expand::<RpcError>(word, |key| words.get(key).cloned().map(Ok))?;
            if placeholders::causes_option_injection(word, &argument) {
                return Err(invalid(format!("the argument {word} must not begin with `-`")));
            }
        }
        Ok(words)
    }
}
