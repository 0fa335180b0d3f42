//! Warns of a parameter's name without a value.
//!
//! Such a parameter is null, which most jobs take as "not given". For `nodes` or `path` that means
//! everything. It is not refused, because a script may leave a variable empty on purpose.

use super::job_params::CliJobParamsByName;
use crate::job_description::JobDescription;

/// One warning for each blank parameter that the job would accept.
pub fn warnings(parameters: &CliJobParamsByName, job: &JobDescription) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, given) in parameters {
        let Some(declared) = job.parameters.get(name) else { continue };
        // `params` has the parameters of another job, such as the one that a schedule runs.
        if name == "params" {
            let blank = given.blank_keys().into_iter();
            warnings.extend(blank.map(|key| {
                format!("`{key}` in `params` has no value, so that job takes its default")
            }));
        }
        let takes_null = declared.types.is_empty();
        let has_substitute = job.substitutes.contains_key(name);
        if !given.is_blank || declared.mandatory && !takes_null && !has_substitute {
            continue;
        }
        let effect = if takes_null { "gets null" } else { "runs as if it were not given" };
        warnings.push(format!(
            "`{name}` has no value, so the job {effect} ({name}: {}). If you mean that, write \
             `{name}: null`",
            declared.description
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::super::job_params::parse_inline_params;
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_missing_value_gets_a_warning() {
        let text = json!({"type": "str", "desc": "all if not given"});
        let mandatory = json!({"argv": text, "value": {}});
        let details = json!(["", mandatory, {"nodes": text, "params": text}]);
        let job = JobDescription::from_details("command_run", &details);
        for (line, expected) in [
            (&["nodes:"][..], Some("`nodes` has no value, so the job runs as if")),
            (&["nodes:", "argv:", "x"], Some("(nodes: all if not given)")),
            (&["{argv: x, nodes: }"], Some("`nodes` has no value")),
            (&["argv: x\nnodes:\n"], Some("`nodes` has no value")),
            (&["value:"], Some("so the job gets null")),
            (&["params:", "{nodes: , batch: null}"], Some("`nodes` in `params`")),
            (&["nodes:", "null"], None),
            (&["nodes:", "~"], None),
            (&["{nodes: null}"], None),
            (&["nodes:", ""], None),
            (&["value:", "{a: }"], None),
            (&["argv:"], None),
            (&["unknown:"], None),
        ] {
            let words = Vec::from_iter(line.iter().map(|word| (*word).to_owned()));
            let found = warnings(&parse_inline_params(&words).unwrap(), &job);
            assert_eq!(found.len(), usize::from(expected.is_some()), "{line:?}: {found:?}");
            assert!(found.concat().contains(expected.unwrap_or_default()), "{found:?}");
        }
    }
}
