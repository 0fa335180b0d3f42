//! The help that a terminal gets. A pipe keeps clap's and ConfD's layouts, which scripts may read.

use crate::JobDescription;
use crate::cli::args::{example_command_line, job_flags, job_words};
use crate::cli::output::output_settings::OutputSettings;
use serde_json::Value;

/// Longer lines are hard to read.
pub(super) const WIDTH_MAX: usize = 100;

type Purposes = &'static [(&'static str, &'static str)];

/// Each heading has its everyday commands with their purposes, and then the names of the others.
const GROUPS: [(&str, Purposes, &str); 5] = [
    (
        "Values",
        &[
            ("config get", "Print a value, or all values below a path"),
            ("config set", "Set a value or a secret"),
            ("config watch", "Print each change as it happens"),
            ("config log", "List who changed what"),
            ("config undo", "Undo a change"),
            ("config import", "Merge a YAML, JSON or .env file"),
        ],
        "config, template, render, agent, bucket, lock",
    ),
    (
        "What is going on",
        &[
            ("status", "Show the nodes and the present problems"),
            ("what-happened", "Explain a path, a job, a node or the whole cluster"),
            ("history", "List and search jobs"),
            ("show", "Explain one job"),
            ("console", "Open the web console"),
        ],
        "databases, devices, file, verify",
    ),
    (
        "Jobs",
        &[
            ("jobs", "List all jobs. Each is a command, such as `tiebeam user create`"),
            ("follow", "Print a running job's output"),
            ("cancel", "Stop a job"),
        ],
        "exec, start, wait, result, plugin",
    ),
    (
        "Careful changes",
        &[
            ("plan", "Show what a job would do, and save that"),
            ("cluster", "Keep the cluster's definition in files"),
        ],
        "approve, apply, confirm, revert",
    ),
    (
        "Set-up",
        &[("login", "Log in, so that later commands need no flags")],
        "logout, whoami, completion, help",
    ),
];

const NOUNS: &str = "A noun lists its jobs: user, group, token, permit, schedule, feed, node, \
                     cert, command, service, db, device, firmware. `tiebeam help COMMAND` explains \
                     a command or a job.";

/// Breaks `text` into lines of `width`. The first begins with `lead`, and the others below its end.
pub(super) fn wrap(lead: &str, text: &str, width: usize) -> String {
    let indent = " ".repeat(lead.chars().count());
    let (mut wrapped, mut line) = (String::new(), lead.to_owned());
    for (at, word) in text.split_whitespace().enumerate() {
        if at > 0 && line.chars().count() + word.chars().count() >= width {
            wrapped += &(std::mem::replace(&mut line, indent.clone()) + "\n");
        }
        line += &format!(" {word}");
    }
    format!("{wrapped}{line}\n")
}

fn width_of(screen: &OutputSettings) -> usize {
    usize::from(screen.width).min(WIDTH_MAX)
}

fn overview(root: &clap::Command, screen: &OutputSettings) -> String {
    let width = width_of(screen);
    let mut text =
        format!("{}\n\n{} tiebeam COMMAND [FLAGS]\n", super::ABOUT, screen.bold("Usage:"));
    for (heading, everyday, others) in GROUPS {
        text += &format!("\n{}\n", screen.bold(heading));
        for (command, purpose) in everyday {
            text += &wrap(&format!("  {command:14}"), purpose, width);
        }
        text += &screen.dim(wrap(&format!("  {:14}", "also:"), others, width).trim_end());
        text.push('\n');
    }
    let flags = root.get_arguments().filter(|flag| flag.is_global_set()).filter_map(|flag| {
        let value = flag.get_value_names().filter(|_| flag.get_action().takes_values());
        let value = value.map(|names| format!("={}", names[0]));
        Some(format!("--{}{}", flag.get_long()?, value.unwrap_or_default()))
    });
    let flags = Vec::from_iter(flags).join(" ");
    format!(
        "{text}\n{}\n{}\n{}{}",
        wrap("", NOUNS, width).replace("\n ", "\n").trim_start(),
        screen.bold("Connection and output, for every command"),
        wrap(" ", &flags, width),
        wrap(
            " ",
            "`tiebeam --help | less` explains these flags, the variables and the exit statuses.",
            width
        )
    )
}

/// The help of the command that `words` begin with, or the overview if there is no such command.
pub fn of_command(words: &[String], screen: &OutputSettings) -> String {
    let root = super::root_command();
    let (mut command, mut name) = (&root, "tiebeam".to_owned());
    for word in words.iter().take_while(|word| *word != "--") {
        if let Some(below) = command.find_subcommand(word) {
            name += &format!(" {}", below.get_name());
            command = below;
        }
    }
    if name == "tiebeam" {
        return overview(&root, screen);
    }
    // Without its parent, the command lacks the flags that every command takes.
    let about = command.get_long_about().or(command.get_about()).cloned().unwrap_or_default();
    let mut command = command.clone().bin_name(name).about(about).max_term_width(WIDTH_MAX);
    let help = command.render_help();
    if screen.colour { help.ansi().to_string() } else { help.to_string() }
}

pub(super) fn of_job(job: &JobDescription, screen: &OutputSettings) -> String {
    let (root, width) = (super::root_command(), width_of(screen));
    let details = Value::from(job.details.clone());
    let heading = |text: &str| format!("\n{}\n", screen.bold(text));
    let wrapped = |lead: &str, text: &str| screen.escape_text(&wrap(lead, text, width)).to_string();
    let paragraph = |text: &str| wrapped("", text).replace("\n ", "\n").trim_start().to_owned();
    let words = example_command_line::short_spelling(&job.name, &root);
    let bare = String::from_iter(job_words::positional(job).iter().map(|name| {
        let is_required = job.parameters[*name].mandatory;
        if is_required { format!(" {name}") } else { format!(" [{name}]") }.to_uppercase()
    }));
    let mut text = paragraph(&job.summary);
    text += &format!("\n{} tiebeam {words}{bare} [FLAGS]\n\n", screen.bold("Usage:"));
    text += &paragraph(details[super::help::DESCRIPTION_INDEX].as_str().unwrap_or_default());
    let spellings = Vec::from_iter(job.parameters.keys().zip(job_flags::spellings(job, &root)));
    let column = spellings.iter().map(|(_, spelling)| spelling.len()).max().unwrap_or(0);
    if !spellings.is_empty() {
        text += &heading("Parameters:");
    }
    for name in job_words::declared_order(job) {
        let spelling = spellings.iter().find(|(own, _)| *own == name).map_or("", |it| &it.1);
        text += &wrapped(&format!("  {spelling:column$} "), &job.parameters[name].description);
    }
    let groups = details[super::help::GROUPS_INDEX].as_array().into_iter().flatten();
    let groups = Vec::from_iter(groups.filter_map(Value::as_str)).join(", ");
    if !groups.is_empty() {
        text += &format!("\n{} {}\n", screen.bold("Allowed groups:"), screen.escape_text(&groups));
    }
    text += &heading("Examples:");
    for params in details[super::help::EXAMPLES_INDEX].as_array().into_iter().flatten() {
        let line = example_command_line::format_with_flags(job, params, &root);
        text += &format!("  {}\n", screen.escape_text(&line));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_overview_has_every_command() {
        let listed = GROUPS.iter().flat_map(|(_, everyday, others)| {
            everyday.iter().filter_map(|it| it.0.split(' ').next()).chain(others.split(", "))
        });
        let root = super::super::visible_root_command();
        let all = root.get_subcommands().map(clap::Command::get_name);
        assert_eq!(BTreeSet::from_iter(listed), BTreeSet::from_iter(all));
    }

    #[test]
    fn every_help_fits_a_screen_of_50_lines() {
        let screen = OutputSettings::for_colour_terminal();
        let mut open = vec![(Vec::new(), super::super::visible_root_command())];
        while let Some((words, command)) = open.pop() {
            let help = of_command(&words, &screen);
            assert!(help.lines().count() < 50, "{words:?}\n{help}");
            assert_eq!(help.contains("--retry-for"), words.is_empty(), "{words:?}");
            for below in command.get_subcommands() {
                open.push(([&words[..], &[below.get_name().to_owned()]].concat(), below.clone()));
            }
        }
    }
}
