//! Renders the result of a job that ran a program on several nodes or devices. On a terminal, each
//! program's output appears as plain text below the name of its node or device.

use super::output_settings::{OutputSettings, colour_for_status};
use serde_json::{Map, Value};
use tiebeam_proto::natural;

/// The result fields that the plain-text rendering shows or can safely omit. If a result has any
/// other field, the job's output is printed as YAML instead.
const KNOWN_KEYS: [&str; 8] =
    ["output", "result", "status", "output_bytes", "truncated", "evidence", "error", "by"];

/// The results by node id or device name, if a job's output consists of programs' outputs.
pub fn program_results(output: &Value) -> Option<&Map<String, Value>> {
    let has_known_keys = |result: &Value| {
        result.as_object().is_some_and(|map| map.keys().all(|key| KNOWN_KEYS.contains(&&**key)))
    };
    let has_text = |result: &Value| result["output"].is_string();
    let has_no_other_output = |result: &Value| has_text(result) || result["output"].is_null();
    output.as_object().filter(|results| {
        results.values().all(|result| has_known_keys(result) && has_no_other_output(result))
            && results.values().any(|result| has_text(result) && result["result"].is_string())
    })
}

/// Renders a heading for each result, and the program's lines indented below it. `nodes` is the
/// output of `node_list`, or null.
pub fn render_program_results(
    results: &Map<String, Value>,
    nodes: &Value,
    screen: &OutputSettings,
) -> String {
    let mut sorted = Vec::from_iter(results);
    sorted.sort_by_cached_key(|(key, _)| natural::key(key));
    let mut text = String::new();
    for (key, result) in sorted {
        let name = screen.escape_to_single_line(nodes[key]["name"].as_str().unwrap_or(key));
        text.push_str(&format!(
            "{}: {}\n",
            screen.bold(&name),
            describe_program_exit(result, screen)
        ));
        for line in result["output"].as_str().unwrap_or_default().lines() {
            text.push_str(&format!("  {}\n", screen.escape_text(&visible_text(line))));
        }
    }
    text
}

fn describe_program_exit(result: &Value, screen: &OutputSettings) -> String {
    let word = screen.escape_to_single_line(result["result"].as_str().unwrap_or_default());
    let mut parts = vec![screen.colourize(&word, colour_for_status(&word))];
    parts.extend(match result["status"].as_i64() {
        Some(status @ 1..) => Some(format!("exit status {status}")),
        Some(signal @ ..=-1) => Some(format!("signal {}", signal.unsigned_abs())),
        _ => None,
    });
    let remarks = ["evidence", "error"].into_iter().filter_map(|key| result[key].as_str());
    parts.extend(remarks.map(|remark| screen.escape_to_single_line(remark).into_owned()));
    parts.join(", ")
}

/// The text of a line after its last carriage return, without the control sequences of ECMA-48
/// that set colours or move the cursor.
fn visible_text(line: &str) -> String {
    let mut pieces = line.split("\x1b[");
    let first = pieces.next().unwrap_or_default().to_owned();
    let plain = pieces.fold(first, |text, piece| {
        text + piece.split_once(|c| matches!(c, '@'..='~')).map_or(piece, |(_, rest)| rest)
    });
    plain.rsplit('\r').find(|state| !state.is_empty()).unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn each_output_stands_as_text_below_its_node() {
        let output = json!({
            "11": {"result": "ok", "status": 0, "output": "10 %\r\x1b[32mdone\x1b[0m\r\n"},
            "12": {"result": "failed", "status": 3, "output": "one\ntwo\r\x1b[0m"},
            "13": {"result": "not_run"},
        });
        let nodes = json!({"11": {"name": "anna"}});
        let screen = OutputSettings::for_plain_pipe();
        assert_eq!(
            render_program_results(program_results(&output).unwrap(), &nodes, &screen),
            "anna: ok\n  done\n12: failed, exit status 3\n  one\n  two\n13: not_run\n"
        );
    }

    #[test]
    fn other_outputs_keep_their_form() {
        for output in [
            json!({}),
            json!({"n1": {"result": "ok", "by": "cycle"}}),
            json!({"11": {"result": "ok", "output": "text", "value": 1}}),
            json!({"web": {"output": "a value of the configuration"}}),
        ] {
            assert_eq!(program_results(&output), None, "{output}");
        }
    }
}
