//! Prints child jobs as a tree below their parent job.

use super::job_info::JobInfo;
use super::output_settings::{OutputSettings, colour_for_status};
use crate::blocking::Client;
use crate::error::Error;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// The most finished child jobs that `show` lists.
const LISTED_MAX: usize = 100;

/// The nesting depth and the last printed line of each running child job, by job id.
#[derive(Debug, Default)]
pub struct ChildJobProgressTracker(BTreeMap<String, (usize, String)>);

fn render_child_job(child: &JobInfo, depth: usize, screen: &OutputSettings) -> String {
    if screen.json {
        let JobInfo { job, name, whole, key, outcome, percent, text, .. } = child;
        let line = json!({"job": job, "name": name, "whole": whole, "key": key,
            "outcome": outcome, "percent": percent, "text": text});
        return screen.escape_text(&format!("{line}\n")).into_owned();
    }
    let text = |value: &Option<String>| {
        screen.escape_to_single_line(value.as_deref().unwrap_or_default()).into_owned()
    };
    let state = match (text(&child.outcome), child.percent) {
        (outcome, Some(percent)) if outcome.is_empty() => {
            format!("{percent} %: {}", text(&child.text))
        }
        (outcome, None) if outcome.is_empty() => text(&child.key),
        (outcome, _) => {
            let word = screen.colourize(&outcome, colour_for_status(&outcome));
            let why = text(&child.result.result_desc);
            format!("{}: {word} {why}", text(&child.key))
        }
    };
    format!(
        "{}{} {} {}\n",
        "  ".repeat(depth),
        text(&child.job),
        text(&child.name),
        state.trim_end()
    )
}

fn running_descendant_jobs(parent: &JobInfo, depth: usize) -> Vec<(usize, &JobInfo)> {
    parent
        .parts
        .iter()
        .flat_map(|part| {
            [(depth, part)].into_iter().chain(running_descendant_jobs(part, depth + 1))
        })
        .collect()
}

impl ChildJobProgressTracker {
    /// Renders a line for each child job that has finished or made progress since the last
    /// `job_info`.
    pub fn render_updates(
        &mut self,
        info: &Value,
        client: &Client,
        screen: &OutputSettings,
    ) -> Result<String, Error> {
        let mut before = std::mem::take(&mut self.0);
        let mut moved = String::new();
        let mut ended = String::new();
        for (depth, child) in running_descendant_jobs(&JobInfo::read(info), 1) {
            let id = child.job.as_deref().unwrap_or_default();
            let now = render_child_job(child, depth, screen);
            if before.remove(id).is_none_or(|(_, printed)| printed != now) {
                moved += &now;
            }
            self.0.insert(id.to_owned(), (depth, now));
        }
        for (id, (depth, _)) in before.iter().rev() {
            ended += &render_child_job(&JobInfo::read(&client.info(id)?), *depth, screen);
        }
        Ok(ended + &moved)
    }
}

/// Renders the child jobs for `show`: the newest finished ones, then the running ones.
pub fn render_child_jobs(info: &Value, client: &Client, screen: &OutputSettings) -> String {
    // A job that took one entry of the log had no time for a child.
    if info["outcome"].is_string() && info["log"].as_array().is_some_and(|log| log.len() == 1) {
        return String::new();
    }
    let info = &JobInfo::read(info);
    let mut filter = Map::from_iter([("whole".to_owned(), json!(info.job))]);
    filter.insert("limit".to_owned(), json!(1000));
    // Fetch the child jobs from the history, with the filter `whole`, which selects jobs by their
    // parent's id. An error only shortens the list.
    let records = client.history_pages(filter).map_while(Result::ok).flat_map(|page| page.records);
    let records = records.map(|record| JobInfo::read(&record));
    let mut ended =
        Vec::from_iter(records.filter(|part| part.outcome.is_some()).take(LISTED_MAX + 1));
    let more = if ended.len() > LISTED_MAX { "  …\n" } else { "" };
    ended.truncate(LISTED_MAX);
    let all = ended.iter().rev().map(|part| (1, part)).chain(running_descendant_jobs(info, 1));
    more.to_owned()
        + &String::from_iter(all.map(|(depth, part)| render_child_job(part, depth, screen)))
}
