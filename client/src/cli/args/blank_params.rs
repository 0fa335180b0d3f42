//! Refuses a parameter that a script's empty variable has left without a value. Most jobs would
//! take it as "not given", and for `nodes` or `path` that means everything.

use super::job_params::CliJobParamsByName;
use crate::cli::output::cli_error::CliError;
use crate::job_description::JobDescription;

/// Checks all parameters of a call.
///
/// # Errors
/// Names the first blank parameter.
pub fn refuse(parameters: &CliJobParamsByName, job: &JobDescription) -> Result<(), CliError> {
    for (name, given) in parameters.iter().filter(|it| job.parameters.contains_key(it.0)) {
        let is_root = name == "path" && given.value == "" && job.kind != "read";
        // `params` has the parameters of another job, such as the one that a schedule runs.
        let inner = if name == "params" { given.blank_keys() } else { Vec::new() };
        let own = (given.is_blank || is_root).then_some(name.as_str());
        if let Some(blank) = own.or(inner.first().copied()) {
            return Err(CliError::usage_with_hint(
                format!("`{blank}` has no value"),
                format!("if you mean its default, write `{blank}: null`, or leave it out"),
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::job_params::parse_inline_params;
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_missing_value_is_refused() {
        let text = json!({"type": "str"});
        let details = json!(["", {"argv": text}, {"nodes": text, "params": text, "path": text}]);
        let job = JobDescription::from_details("command_run", &details);
        for (line, blank) in [
            (&["nodes:"][..], Some("nodes")),
            (&["nodes:", "argv:", "x"], Some("nodes")),
            (&["{argv: x, nodes: }"], Some("nodes")),
            (&["argv: x\nnodes:\n"], Some("nodes")),
            (&["params:", "{nodes: , batch: null}"], Some("nodes")),
            (&["path:", ""], Some("path")),
            (&["nodes:", "null"], None),
            (&["nodes:", "~"], None),
            (&["{nodes: null}"], None),
            (&["argv:", ""], None),
        ] {
            let words = Vec::from_iter(line.iter().map(|word| (*word).to_owned()));
            let found = refuse(&parse_inline_params(&words).unwrap(), &job).err();
            let expected = blank.map(|name| format!("`{name}` has no value"));
            assert_eq!(found.map(|error| error.to_string()), expected, "{line:?}");
        }
    }
}
