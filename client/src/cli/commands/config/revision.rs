//! A revision, named by its number or by a time.

use super::{params_without_nulls, run_job};
use crate::StartOptions;
use crate::cli::args::time_parsing::parse_time;
use crate::cli::output::cli_error::CliError;
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_proto::time::Time;

/// The most entries that one `config_log` returns.
const LOG_PAGE: usize = 1000;

#[derive(Clone, Copy, Debug)]
pub(super) enum Revision {
    Number(u64),
    Time(Time),
}

pub(super) fn revision_of(entry: &Value) -> u64 {
    entry["revision"].as_u64().unwrap_or(0)
}

/// The last change of these paths below the revision `before`, and a revision that has their values
/// from just before it. That is the previous change, because a restore leaves a gap in the numbers.
/// The history may have deleted that one, and then the number just below serves.
pub(super) fn last_change_and_base(
    session: &mut CliSession,
    paths: &[&str],
    before: Option<u64>,
) -> Result<(Value, u64), CliError> {
    let mut entries = BTreeMap::new();
    for path in paths {
        let params = [("path", json!(path)), ("before", json!(before)), ("limit", json!(2))];
        let params = params_without_nulls(params);
        let log = run_job(session, "config_log", params, &StartOptions::volatile())?.result_output;
        let log = log.iter().filter_map(Value::as_array).flatten();
        entries.extend(log.map(|entry| (revision_of(entry), entry.clone())));
    }
    let (revision, last) = entries.pop_last().unwrap_or_default();
    let base = entries.pop_last().map_or(revision.saturating_sub(1), |(previous, _)| previous);
    Ok((last, base))
}

impl Revision {
    pub fn parse(text: &str) -> Result<Revision, String> {
        let time = || Time::parse(&parse_time(text).ok()?).map(Revision::Time);
        let parsed = text.parse().ok().map(Revision::Number).or_else(time);
        parsed.ok_or_else(|| {
            let wanted = "write a revision, or a time such as 2h or yesterday";
            if !text.contains('/') && text != "app" {
                return wanted.to_owned();
            }
            format!(
                "{wanted}. For a path, `tiebeam config log {text} --values` lists the changes, and \
                 `tiebeam config undo JOB` undoes one"
            )
        })
    }

    /// Whether this lies before the given entry of `config_log`.
    pub fn is_before(self, entry: &Value) -> bool {
        match self {
            Revision::Number(number) => revision_of(entry) > number,
            Revision::Time(time) => entry["time"].as_str().and_then(Time::parse) > Some(time),
        }
    }

    pub fn number(self) -> Option<u64> {
        if let Revision::Number(number) = self { Some(number) } else { None }
    }

    /// Returns the last revision up to this one that changed `path`, and the later changes that
    /// lie before `before`, newest first.
    pub fn split_log(
        self,
        session: &mut CliSession,
        path: Option<&str>,
        mut before: Option<u64>,
    ) -> Result<(u64, Vec<Value>), CliError> {
        let mut later = Vec::new();
        loop {
            let params = params_without_nulls([
                ("path", json!(path)),
                ("before", json!(before)),
                ("limit", json!(LOG_PAGE)),
            ]);
            let page = run_job(session, "config_log", params, &StartOptions::volatile())?;
            let page = match page.result_output {
                Some(Value::Array(page)) if !page.is_empty() => page,
                _ => return Ok((1, later)),
            };
            for entry in page {
                let revision = revision_of(&entry);
                if revision <= 1 || !self.is_before(&entry) {
                    return Ok((revision, later));
                }
                before = Some(revision);
                later.push(entry);
            }
        }
    }

    /// Refuses a time at which the cluster did not exist. Such a time resolves to revision 1.
    pub fn check_cluster_existed(self, session: &mut CliSession) -> Result<(), CliError> {
        // Revision 1 loses its time when the first node is removed.
        let params = params_without_nulls([("before", json!(3))]);
        let log = run_job(session, "config_log", params, &StartOptions::volatile())?;
        let mut entries = log.result_output.iter().filter_map(Value::as_array).flatten();
        match entries.rfind(|entry| entry["time"].is_string()) {
            Some(first) if self.is_before(first) => Err(CliError::usage_with_hint(
                format!(
                    "the configuration's history begins after that time, at {}",
                    first["time"].as_str().unwrap_or_default()
                ),
                "give a later time, or a revision from `tiebeam config log`",
            )),
            _ => Ok(()),
        }
    }

    /// The number of a revision in which `path` has its value of that time.
    pub fn resolve(self, session: &mut CliSession, path: Option<&str>) -> Result<u64, CliError> {
        self.number().map_or_else(|| Ok(self.split_log(session, path, None)?.0), Ok)
    }
}
