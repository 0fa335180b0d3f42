//! The output device: terminal or pipe, colours, width, JSON. All output passes through it.
//!
//! These rules apply to every command. Text from the network is escaped so that it cannot control
//! the terminal. Colours appear only on a terminal, and not with `NO_COLOR`. Tables are aligned on
//! a terminal and tab-separated in a pipe. Only `for_stdout` and `for_stderr` read the environment.

use super::list_formats::{self, CliOutputFormat};
use super::{local_time, table_layout};
use comfy_table::{Cell, Color, ColumnConstraint, Table, Width, presets};
use serde_json::Value;
use std::borrow::Cow;
use std::fmt::Write as _;
use std::io::IsTerminal;
use tiebeam_proto::jobfile;
use tiebeam_proto::time::Time;

/// The fallback width, used if the terminal reports none.
const WIDTH: u16 = 80;

/// The output settings of one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputSettings {
    /// Whether to print data for programs (`-j`, `-o`), instead of text for people.
    pub json: bool,
    /// The format of the machine-readable output, if it is not JSON.
    pub format: Option<CliOutputFormat>,
    /// Whether the stream is a terminal.
    pub terminal: bool,
    /// Whether to use colours.
    pub colour: bool,
    /// The width in columns.
    pub width: u16,
    /// Whether times are shown in the local time zone instead of UTC.
    pub local: bool,
}

/// The colour class of a word or a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextColour {
    /// No colour.
    Plain,
    /// Success, shown in green.
    Good,
    /// Failure, shown in red.
    Bad,
    /// Needs attention, shown in yellow.
    Warning,
}

impl OutputSettings {
    /// The settings for standard output.
    pub fn for_stdout(json: bool) -> OutputSettings {
        OutputSettings::detect(std::io::stdout().is_terminal(), json)
    }

    /// The settings for standard error.
    pub fn for_stderr(json: bool) -> OutputSettings {
        OutputSettings::detect(std::io::stderr().is_terminal(), json)
    }

    fn detect(terminal: bool, json: bool) -> OutputSettings {
        let no_colour = std::env::var_os("NO_COLOR").is_some_and(|text| !text.is_empty());
        let dumb = std::env::var_os("TERM").is_some_and(|text| text == "dumb");
        let size = rustix::termios::tcgetwinsize(std::io::stderr()).ok();
        let width = size.map(|size| size.ws_col).filter(|columns| *columns > 0).unwrap_or(WIDTH);
        OutputSettings {
            json,
            format: None,
            terminal,
            colour: terminal && !no_colour && !dumb,
            width,
            local: terminal,
        }
    }

    /// Applies `--output`. `table` selects the terminal's layout, even in a pipe. The other formats
    /// print the same data as `-j`.
    #[must_use]
    pub fn with_format(self, format: Option<CliOutputFormat>) -> OutputSettings {
        match format {
            None | Some(CliOutputFormat::Json) => self,
            Some(CliOutputFormat::Table) => OutputSettings { terminal: true, ..self },
            Some(_) => OutputSettings { json: true, format, ..self },
        }
    }

    /// The settings for a pipe.
    pub fn for_plain_pipe() -> OutputSettings {
        OutputSettings {
            json: false,
            format: None,
            terminal: false,
            colour: false,
            width: WIDTH,
            local: false,
        }
    }

    /// A terminal with colours, 80 columns.
    pub fn for_colour_terminal() -> OutputSettings {
        OutputSettings {
            json: false,
            format: None,
            terminal: true,
            colour: true,
            width: WIDTH,
            local: false,
        }
    }

    /// The settings for a pipe with `-j`.
    pub fn for_json_pipe() -> OutputSettings {
        OutputSettings { json: true, ..OutputSettings::for_plain_pipe() }
    }

    /// Escapes control characters in untrusted text on a terminal, except newlines and tabs. A pipe
    /// gets the text unchanged.
    pub fn escape_text<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if self.terminal { escape_controls(text, true) } else { Cow::Borrowed(text) }
    }

    /// Escapes untrusted text to a single line. Newlines, tabs and control characters are escaped
    /// in a pipe too.
    pub fn escape_to_single_line<'a>(&self, text: &'a str) -> Cow<'a, str> {
        escape_controls(text, false)
    }

    /// Renders a value as JSON with `-j`, and otherwise as a bare string or YAML.
    pub fn render_value(&self, value: &Value) -> String {
        if let Some(format) = self.format {
            let screen = OutputSettings { json: false, format: None, ..*self };
            let listing = list_formats::render_records(value, format, &screen);
            return listing.unwrap_or_else(|| screen.render_value(value));
        }
        let mut text = if self.json {
            let text = serde_json::to_string_pretty(value).unwrap_or_default();
            // JSON escapes only characters below 0x20, so C1 controls and direction marks still
            // need escaping.
            if self.terminal { escape_controls(&text, true).into_owned() } else { text }
        } else {
            match value {
                Value::String(text) => self.escape_text(text).into_owned(),
                other => self.escape_text(&jobfile::yaml(other)).into_owned(),
            }
        };
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        text
    }

    /// Renders a value on one line: a string bare, and anything else as compact JSON.
    pub fn render_inline(&self, value: &Value) -> String {
        match value {
            Value::String(text) => self.escape_to_single_line(text).into_owned(),
            other => self.escape_to_single_line(&other.to_string()).into_owned(),
        }
    }

    /// Renders an aligned table with a header on a terminal, and tab-separated rows without a
    /// header in a pipe.
    pub fn render_table(&self, header: &[&str], rows: &[Vec<(String, TextColour)>]) -> String {
        if !self.terminal {
            let mut text = String::new();
            for row in rows {
                let cells: Vec<_> =
                    row.iter().map(|(cell, _)| self.escape_to_single_line(cell)).collect();
                let _ = writeln!(text, "{}", cells.join("\t"));
            }
            return text;
        }
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        table.force_no_tty();
        if self.colour {
            table.enforce_styling();
        }
        table.set_header(header.iter().map(|name| Cell::new(name.to_uppercase())));
        for row in rows {
            table.add_row(row.iter().map(|(cell, tone)| {
                let cell = Cell::new(self.escape_to_single_line(cell));
                match tone {
                    TextColour::Plain => cell,
                    TextColour::Good => cell.fg(Color::Green),
                    TextColour::Bad => cell.fg(Color::Red),
                    TextColour::Warning => cell.fg(Color::Yellow),
                }
            }));
        }
        let all = table.header().into_iter().chain(table.row_iter());
        let texts = Vec::from_iter(all.map(|row| row.cell_iter().map(Cell::content).collect()));
        let Some(widths) =
            table_layout::column_widths(&table.column_max_content_widths(), &texts, self.width)
        else {
            return self.render_blocks(header, rows);
        };
        for (column, width) in table.column_iter_mut().zip(widths) {
            column.set_constraint(ColumnConstraint::Absolute(Width::Fixed(width as u16)));
        }
        let lines: Vec<String> = table.lines().map(|line| line.trim_end().to_owned()).collect();
        format!("{}\n", lines.join("\n"))
    }

    /// Renders a table that does not fit, with one block for each row.
    fn render_blocks(&self, header: &[&str], rows: &[Vec<(String, TextColour)>]) -> String {
        let indent = header.iter().map(|name| name.chars().count()).max().unwrap_or(0);
        let room = usize::from(self.width).saturating_sub(indent + 3);
        let block = |row: &Vec<(String, TextColour)>| {
            let mut text = String::new();
            for (name, (cell, tone)) in header.iter().zip(row).filter(|it| !it.1.0.is_empty()) {
                let mut label = self.escape_to_single_line(name).to_uppercase();
                for line in table_layout::wrap(&self.escape_to_single_line(cell), room) {
                    let label = std::mem::take(&mut label);
                    let _ = writeln!(text, " {label:indent$}  {}", self.colourize(&line, *tone));
                }
            }
            text
        };
        Vec::from_iter(rows.iter().map(block)).join("\n")
    }

    /// Formats every time in `text`, as [`format_time`](Self::format_time) does.
    pub fn format_times(&self, text: &str) -> String {
        let word = |word: &str| {
            let time = word.trim_end_matches([' ', '.', ',', ':', ';', ')']);
            match Time::parse(time) {
                Some(_) => format!("{}{}", self.format_time(time), &word[time.len()..]),
                None => word.to_owned(),
            }
        };
        text.split_inclusive([' ', '=']).map(word).collect()
    }

    /// Colours `text`. The caller must have escaped its control characters already.
    pub fn colourize(&self, text: &str, tone: TextColour) -> String {
        match tone {
            TextColour::Plain => text.to_owned(),
            TextColour::Good => self.ansi_style(text, "32"),
            TextColour::Bad => self.ansi_style(text, "31"),
            TextColour::Warning => self.ansi_style(text, "33"),
        }
    }

    /// Styles an error label in bold red.
    pub fn bold_red(&self, text: &str) -> String {
        self.ansi_style(text, "1;31")
    }

    /// Styles a label as dim.
    pub fn dim(&self, text: &str) -> String {
        self.ansi_style(text, "2")
    }

    /// Styles a heading as bold.
    pub fn bold(&self, text: &str) -> String {
        self.ansi_style(text, "1")
    }

    fn ansi_style(&self, text: &str, code: &str) -> String {
        if self.colour && !text.is_empty() {
            format!("\u{1b}[{code}m{text}\u{1b}[0m")
        } else {
            text.to_owned()
        }
    }

    /// The name of the time zone in which times are shown, for column headings.
    pub fn time_zone_name(&self) -> String {
        if self.local { local_time::zone_name() } else { "UTC".to_owned() }
    }

    /// Formats an RFC 3339 time. A terminal gets local time to the second, and a pipe gets the
    /// value unchanged.
    pub fn format_time(&self, text: &str) -> String {
        if let Some(local) =
            Some(text).filter(|_| self.local).and_then(local_time::format_local_time)
        {
            return local;
        }
        let text = self.escape_to_single_line(text);
        match (self.terminal, text.get(..19), text.ends_with('Z')) {
            (true, Some(start), true) => start.replace('T', " "),
            _ => text.into_owned(),
        }
    }
}

/// The colour class for an outcome or a node state.
pub fn colour_for_status(word: &str) -> TextColour {
    match word.to_ascii_lowercase().as_str() {
        "ok" | "success" | "online" | "ready" => TextColour::Good,
        "failed" | "declined" | "timeout" | "conflict" | "offline" => TextColour::Bad,
        "indeterminate" | "cancelled" | "suspended" | "joining" | "lagging" => TextColour::Warning,
        _ => TextColour::Plain,
    }
}

/// Escapes characters that could control a terminal or change the text direction, as in `\u{1b}`.
fn escape_controls(text: &str, multiline: bool) -> Cow<'_, str> {
    let harmless = |c: char| (multiline && matches!(c, '\n' | '\t')) || !is_control_or_bidi(c);
    if text.chars().all(harmless) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        match c {
            c if harmless(c) => escaped.push(c),
            '\n' => escaped.push_str("\\n"),
            '\t' => escaped.push_str("\\t"),
            c => {
                let _ = write!(escaped, "\\u{{{:x}}}", u32::from(c));
            }
        }
    }
    Cow::Owned(escaped)
}

fn is_control_or_bidi(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Prints on standard error. Write errors are ignored, so that a closed stream does not change the
/// exit status.
pub fn print_stderr(text: &str) {
    let _ = std::io::Write::write_all(&mut std::io::stderr(), text.as_bytes());
}

/// Renders a warning as one line, including the newline.
pub fn render_warning_line(warning: &str, screen: &OutputSettings) -> String {
    format!(
        "{} {}\n",
        screen.colourize("warning:", TextColour::Warning),
        screen.escape_text(warning)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn nothing_from_the_network_controls_a_terminal() {
        let hostile = "a\u{1b}]0;title\u{7}\u{9b}31m\u{202e}b\nc\td";
        let shown = OutputSettings::for_colour_terminal().escape_text(hostile);
        assert!(
            !shown.chars().any(|c| is_control_or_bidi(c) && !matches!(c, '\n' | '\t')),
            "{shown}"
        );
        assert!(shown.contains("\\u{1b}]0;title"));
        assert_eq!(OutputSettings::for_plain_pipe().escape_text(hostile), hostile);
        assert!(
            !OutputSettings::for_plain_pipe()
                .escape_to_single_line(hostile)
                .contains(['\n', '\t', '\u{1b}'])
        );
        let json = OutputSettings { json: true, ..OutputSettings::for_colour_terminal() }
            .render_value(&json!({"a": hostile}));
        assert!(!json.contains(['\u{9b}', '\u{202e}', '\u{1b}']));
    }

    #[test]
    fn a_long_column_leaves_room_for_the_last_one() {
        let cell = |text: &str| (text.to_owned(), TextColour::Plain);
        let row = vec![cell("4"), cell(&"a reason ".repeat(9)), cell("what was changed in it")];
        let shown = OutputSettings::for_colour_terminal()
            .render_table(&["revision", "reason", "summary"], &[row]);
        assert!(shown.lines().all(|line| line.chars().count() <= usize::from(WIDTH)), "{shown}");
        assert!(shown.contains("changed"), "{shown}");
    }

    #[test]
    fn a_string_is_bare_and_everything_else_is_yaml() {
        let plain = OutputSettings::for_plain_pipe();
        assert_eq!(plain.render_value(&json!("running")), "running\n");
        assert_eq!(plain.render_value(&json!(["a", "b"])), "- a\n- b\n");
        assert_eq!(plain.render_value(&json!(18)), "18\n");
        assert_eq!(
            OutputSettings::for_json_pipe().render_value(&json!("running")),
            "\"running\"\n"
        );
    }
}
