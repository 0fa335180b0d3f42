//! Prints an output that is a list of records as a table, as CSV, or as names only.

use super::output_settings::{OutputSettings, TextColour, colour_for_status};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use tiebeam_proto::natural;

/// Columns that come first, in this order. The others stay in JSON's alphabetical order.
const LEADING: [&str; 10] =
    ["name", "device", "permit", "id", "devices", "target", "result", "runs", "from", "to"];
/// The leading columns for the records of subcommands such as `history`. `-o name` prints the first
/// column.
const RECORD_LEADING: [&str; 6] = ["path", "device", "job", "name", "time", "revision"];
/// Columns that released versions lack. They come last, so that the others keep their places.
const TRAILING: [&str; 3] = ["may_still_run", "resumed", "unresumed_node"];
const PERMIT_TRAILING: [&str; 1] = ["free"];
/// The same for the rows of child jobs. The result of one device has always had the last two.
const CHILD_TRAILING: [&str; 3] = ["may_still_run", "attempts", "output"];
/// The maximum length of a table cell if the user has not chosen a format with `--output`. A result
/// with a longer cell is printed as YAML instead.
const CELL_CHARS_MAX: usize = 200;

/// The value of `--output`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[expect(missing_docs, reason = "a comment here would be a line in every help text")]
pub enum CliOutputFormat {
    Table,
    Yaml,
    Json,
    Csv,
    Name,
}

struct TabularOutput {
    columns: Vec<String>,
    cells: Vec<Vec<String>>,
    /// The JSON rows from which `cells` was built.
    rows: Vec<Value>,
    /// The output's fields other than `rows`.
    rest: Map<String, Value>,
    /// Whether each row is the child job of one device. Scripts read those rows by lines.
    has_devices: bool,
}

fn cell_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(list) => Vec::from_iter(list.iter().map(cell_text)).join(", "),
        Value::Object(map) => {
            Vec::from_iter(map.iter().map(|(key, one)| format!("{key}={}", cell_text(one))))
                .join(" ")
        }
        other => other.to_string(),
    }
}

/// Formats a CSV cell (RFC 4180). A string that a spreadsheet would run as a formula is prefixed
/// with `'`.
pub fn csv_cell(value: &Value) -> String {
    let mut text = cell_text(value);
    let is_formula =
        text.starts_with(['\t', '\r']) || text.trim_start().starts_with(['=', '+', '-', '@']);
    if is_formula && !value.is_number() {
        text.insert(0, '\'');
    }
    if text.contains([',', '"', '\n', '\r']) {
        return format!("\"{}\"", text.replace('"', "\"\""));
    }
    text
}

/// Returns a cell's text and colour. A firmware listing has the column `compared`, in which `newer`
/// means that the available image is newer than the installed firmware. A terminal shows "update
/// available" instead, because `newer` could be read the other way round.
fn table_cell(column: &str, text: &str, screen: &OutputSettings) -> (String, TextColour) {
    if screen.terminal && column == "compared" && text == "newer" {
        return ("update available".to_owned(), TextColour::Warning);
    }
    (screen.format_times(text), colour_for_status(text))
}

impl TabularOutput {
    /// Builds a listing from a list, a map of maps, or a map with `rows`.
    fn from_output(output: &Value, leading: &[&str]) -> Option<TabularOutput> {
        let named = |row: &Value| if row.is_object() { row.clone() } else { json!({"name": row}) };
        let mut rest = output.as_object().cloned().unwrap_or_default();
        let rows: Vec<Value> = match rest.remove("rows").as_ref().unwrap_or(output) {
            Value::Array(list) => list.iter().map(named).collect(),
            _ if output.as_object()?.values().all(Value::is_object) => {
                let mut all = Vec::from_iter(output.as_object()?.clone());
                all.sort_by_cached_key(|(key, _)| natural::key(key));
                rest.clear();
                let keyed = |(key, mut row): (String, Value)| {
                    if row["name"] != key && cell_text(&row["id"]) != key {
                        let column = if row["name"].is_null() { "name" } else { "key" };
                        row[column] = json!(key);
                    }
                    row
                };
                all.into_iter().map(keyed).collect()
            }
            _ => return None,
        };
        let keys =
            BTreeSet::from_iter(rows.iter().filter_map(Value::as_object).flat_map(Map::keys));
        let mut columns = Vec::from_iter(keys.into_iter().cloned());
        let has_children =
            rows.iter().any(|row| row["job"].is_string() && row["result"].is_string());
        let trailing: &[&str] = if has_children {
            &CHILD_TRAILING
        } else if columns.iter().any(|it| it == "permit") {
            &PERMIT_TRAILING
        } else {
            &TRAILING
        };
        columns.sort_by_key(|key| {
            let place = |names: &[&str]| names.iter().position(|name| name == key);
            (place(trailing), place(leading).unwrap_or(leading.len()))
        });
        let cells = rows
            .iter()
            .map(|row| columns.iter().map(|key| cell_text(&row[key])).collect())
            .collect();
        let has_devices = has_children
            && columns.iter().any(|it| it == "by" || CHILD_TRAILING.contains(&it.as_str()));
        Some(TabularOutput { columns, cells, rows, rest, has_devices })
    }

    fn render(&self, format: CliOutputFormat, screen: &OutputSettings) -> Option<String> {
        match format {
            CliOutputFormat::Yaml | CliOutputFormat::Json => None,
            CliOutputFormat::Table => Some(self.render_table(screen)),
            CliOutputFormat::Csv => Some(screen.escape_text(&self.render_csv(screen)).into_owned()),
            CliOutputFormat::Name => Some(self.render_first_column(screen)),
        }
    }

    /// Renders the first column, one value per line. Skips rows in which it is empty, such as the
    /// history's login records, which have no job id.
    fn render_first_column(&self, screen: &OutputSettings) -> String {
        let names = self.cells.iter().filter_map(|row| row.first()).filter(|name| !name.is_empty());
        names.map(|name| screen.escape_to_single_line(name).into_owned() + "\n").collect()
    }

    fn render_table(&self, screen: &OutputSettings) -> String {
        let is_used =
            |at: &usize| !screen.terminal || self.cells.iter().any(|row| !row[*at].is_empty());
        let used = Vec::from_iter((0..self.columns.len()).filter(is_used));
        let toned = |row: &Vec<String>| {
            used.iter().map(|at| table_cell(&self.columns[*at], &row[*at], screen)).collect()
        };
        let header = Vec::from_iter(used.iter().map(|at| self.columns[*at].as_str()));
        let table = screen.render_table(&header, &Vec::from_iter(self.cells.iter().map(toned)));
        // Print the output's other fields below the table. Skip `columns`, because the header
        // already shows them.
        let rest = self.rest.iter().filter(|(key, _)| *key != "columns");
        let rest = rest.filter(|(_, value)| screen.terminal && !cell_text(value).is_empty());
        table
            + &String::from_iter(rest.map(|(key, value)| {
                let text = self.apply_command().filter(|_| key == "next");
                let text = text.unwrap_or_else(|| cell_text(value));
                screen.escape_to_single_line(&format!("{key}: {text}")).into_owned() + "\n"
            }))
    }

    /// A terminal names the same command for a firmware plan as for any other plan. The job's own
    /// `next` has a spelling that every release knows. Only that command is replaced.
    fn apply_command(&self) -> Option<String> {
        let plan = self.rest.get("plan")?.as_str()?;
        let released = format!("tiebeam exec firmware_update plan: {plan}");
        (*self.rest.get("next")? == released).then(|| format!("tiebeam apply {plan}"))
    }

    fn render_csv(&self, screen: &OutputSettings) -> String {
        let header = Vec::from_iter(self.columns.iter().map(|key| csv_cell(&json!(key))));
        let cell = |value: &Value| {
            let text = cell_text(value);
            if self.has_devices && text.contains(['\n', '\r']) {
                return csv_cell(&json!(screen.escape_to_single_line(&text)));
            }
            csv_cell(value)
        };
        let line = |row: &Value| Vec::from_iter(self.columns.iter().map(|key| cell(&row[key])));
        let lines = [header].into_iter().chain(self.rows.iter().map(line));
        lines.filter(|cells| !cells.is_empty()).map(|cells| cells.join(",") + "\n").collect()
    }

    /// Whether the output suits a table. A diff, a command's output and a configuration tree do
    /// not.
    fn is_tabular(&self) -> bool {
        let is_short = |cell: &String| cell.len() <= CELL_CHARS_MAX && !cell.contains('\n');
        let is_filled = |at: &usize| self.cells.iter().all(|row| !row[*at].is_empty());
        (0..self.columns.len()).filter(is_filled).count() > 1
            && !self.columns.iter().any(|key| key == "op" || key == "output")
            && self.cells.iter().flatten().all(is_short)
    }
}

/// Renders a job's output in `format`. Returns `None` if the caller should print the output
/// unchanged.
pub fn render_tabular_job_output(
    output: &Value,
    format: Option<CliOutputFormat>,
    screen: &OutputSettings,
) -> Option<String> {
    let effective_format =
        format.or(screen.terminal.then_some(CliOutputFormat::Table)).filter(|_| !screen.json)?;
    let listing = TabularOutput::from_output(output, &LEADING)?;
    if format.is_none() && !listing.is_tabular() {
        return None;
    }
    listing.render(effective_format, screen)
}

/// Renders the records of a subcommand such as `history` in `format`. Returns `None` if the caller
/// should print the records unchanged.
pub fn render_records(
    records: &Value,
    format: CliOutputFormat,
    screen: &OutputSettings,
) -> Option<String> {
    // If `records` is a map, its keys become the table's `name` column. Use `LEADING` in that case,
    // because it puts `name` first.
    let leading: &[&str] = if records.is_array() { &RECORD_LEADING } else { &LEADING };
    TabularOutput::from_output(records, leading)?.render(format, screen)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_column_comes_last() {
        let output = json!({"web1": {"result": "failed", "may_still_run": true, "output": "x"}});
        let screen = OutputSettings::for_plain_pipe();
        assert_eq!(
            render_tabular_job_output(&output, Some(CliOutputFormat::Csv), &screen).as_deref(),
            Some("name,result,output,may_still_run\nweb1,failed,x,true\n")
        );
    }

    #[test]
    fn each_of_many_devices_has_one_line_and_other_lists_keep_their_text() {
        let screen = OutputSettings::for_plain_pipe();
        let render = |output: Value, format| {
            render_tabular_job_output(&output, Some(format), &screen).unwrap()
        };
        let row = json!({"result": "ok", "by": "n11", "job": "11.7", "output": "a\r\n12 b\n"});
        let many = json!({"web1": row, "web2": row});
        for format in [CliOutputFormat::Csv, CliOutputFormat::Table] {
            let text = render(many.clone(), format);
            let rows = text.lines().filter(|line| !line.to_lowercase().starts_with("name"));
            assert_eq!(Vec::from_iter(rows.map(|line| &line[..4])), ["web1", "web2"], "{text}");
            assert!(text.contains("\\n12 b") && !text.contains('\r'), "{text}");
        }
        let one = json!({"web1": {"result": "ok", "by": "n11", "output": "a\nb"}});
        let other = json!([{"job": "11.7", "result": "ok", "reason": "a\nb"}]);
        for output in [one, other] {
            assert!(render(output, CliOutputFormat::Csv).contains("\"a\nb\""));
        }
    }

    #[test]
    fn only_the_command_for_a_firmware_plan_gets_another_spelling() {
        let screen = OutputSettings { terminal: true, ..OutputSettings::for_plain_pipe() };
        for (next, shown) in [
            ("tiebeam exec firmware_update plan: 11.7", "tiebeam apply 11.7"),
            ("tiebeam exec shop_deploy plan: 11.7", "tiebeam exec shop_deploy plan: 11.7"),
            ("nothing is ready", "nothing is ready"),
        ] {
            let output =
                json!({"rows": ["web1"], "plan": "11.7", "counts": {"ready": 1}, "next": next});
            let text = render_tabular_job_output(&output, Some(CliOutputFormat::Table), &screen);
            assert!(text.unwrap().contains(&format!("next: {shown}\n")), "{next}");
        }
    }

    #[test]
    fn csv_escapes_formulas_but_not_numbers() {
        for (value, written) in [
            (json!("=1+2"), "'=1+2"),
            (json!(" @SUM(A1,A2)"), "\"' @SUM(A1,A2)\""),
            (json!("\t+1"), "'\t+1"),
            (json!(["-x"]), "'-x"),
            (json!(-5), "-5"),
            (json!("a=b"), "a=b"),
        ] {
            assert_eq!(csv_cell(&value), written);
        }
    }
}
