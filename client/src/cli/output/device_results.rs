//! The result of an action on many devices, for a terminal: equal results are folded into host
//! lists, and the failures come last, where the eye is.

use super::output_settings::{OutputSettings, colour_for_status};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use tiebeam_inventory::hostlist::compress_names;
use tiebeam_proto::natural;

/// A failed program's last words, and its exit status.
const FAILURE_LINES: usize = 3;
const OUTPUT_LINES: usize = 10;
/// Beside failures, the outputs of the other devices are shown only if they need no more lines.
const GOOD_LINES_MAX: usize = 4;

/// What devices must have in common to be folded.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Block<'a> {
    result: &'a str,
    by: &'a str,
    lines: Vec<&'a str>,
}

impl<'a> Block<'a> {
    fn of(row: &'a Value, shows_good_output: bool) -> Block<'a> {
        let text = |key| row[key].as_str().unwrap_or_default();
        let mut lines = Vec::from_iter(text("output").lines().filter(|it| !it.trim().is_empty()));
        match row["error"].as_str() {
            // The error of a program is its last lines in one.
            Some(error)
                if (lines.len() >= FAILURE_LINES || error.starts_with('…'))
                    && lines.last().is_some_and(|it| error.ends_with(it)) =>
            {
                lines.drain(..lines.len().saturating_sub(FAILURE_LINES));
            }
            Some(error) => lines = vec![error],
            None if !shows_good_output => lines.clear(),
            None => {}
        }
        Block { result: text("result"), by: text("by"), lines }
    }
}

/// Returns `None` for any other output.
pub fn render(output: &Value, screen: &OutputSettings) -> Option<String> {
    let rows = output.as_object()?;
    let is_of_devices = rows.values().all(|row| row["result"].is_string());
    if !is_of_devices || !rows.values().any(|row| row["job"].is_string()) {
        return None;
    }
    let fold = |shows_good_output| {
        let mut groups = BTreeMap::<_, Vec<&str>>::new();
        for (name, row) in rows {
            groups.entry(Block::of(row, shows_good_output)).or_default().push(name);
        }
        // Outputs that differ only in the lines that are cut must not look equal.
        let mut groups = Vec::from_iter(groups);
        for (Block { lines, .. }, _) in &mut groups {
            if lines.len() > OUTPUT_LINES {
                lines.splice(..lines.len() - OUTPUT_LINES, ["…"]);
            }
        }
        groups
    };
    let mut groups = fold(true);
    let good = groups.iter().filter(|(block, _)| block.result == "ok");
    let good_lines: usize = good.map(|(block, _)| 1 + block.lines.len()).sum();
    if good_lines > GOOD_LINES_MAX && rows.values().any(|row| row["error"].is_string()) {
        groups = fold(false);
    }
    groups.sort_by_cached_key(|(it, names)| {
        (it.result != "ok", it.result != "not_run", natural::key(names[0]))
    });
    let mut text = String::new();
    for (Block { result, by, lines }, names) in groups {
        let by = if result == "ok" && !by.is_empty() { format!(" by {by}") } else { String::new() };
        let note = match (names.len(), rows[names[0]]["job"].as_str()) {
            (1, Some(job)) => format!("{by}, job {job}"),
            (1, None) => by,
            (count, _) => format!("{by}, {count} devices"),
        };
        let hosts = compress_names(names);
        let [hosts, word, note] =
            [&hosts, result, &note].map(|it| screen.escape_to_single_line(it));
        let word = screen.colourize(&word, colour_for_status(result));
        let _ = writeln!(text, "{}: {word}{note}", screen.bold(&hosts));
        for line in lines {
            let _ = writeln!(text, "  {}", screen.escape_to_single_line(line));
        }
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn outputs_that_differ_only_in_a_line_that_is_cut_are_not_folded() {
        let row = |job: &str, kernel: &str| {
            let output = format!("{kernel}\n{}", "same\n".repeat(OUTPUT_LINES + 1));
            json!({"result": "ok", "job": job, "output": output})
        };
        let rows =
            json!({"n1": row("1.1", "6.1"), "n2": row("1.2", "6.1"), "n3": row("1.3", "5.10")});
        let shown = format!("  …\n{}", "  same\n".repeat(OUTPUT_LINES));
        assert_eq!(
            render(&rows, &OutputSettings::for_plain_pipe()).unwrap(),
            format!("n[1-2]: ok, 2 devices\n{shown}n3: ok, job 1.3\n{shown}")
        );
    }
}
