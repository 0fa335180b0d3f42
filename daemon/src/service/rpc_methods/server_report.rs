//! The `report` in a call of `values`, by which a server tells its state and asks for a turn.

use super::caller_name;
use super::value_watch::Interest;
use super::values::invalid;
use crate::engine::server_reports::{OpenCall, ServerReports};
use crate::engine::turn_calls::TurnCall;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use tiebeam_core::feature_level::SERVER_TURNS;
use tiebeam_jobs::framework::servers::{Report, Watcher};
use tiebeam_proto::RpcError;
use tiebeam_proto::batch::parse_size;
use tiebeam_proto::rollout::{REPORT_ERROR_BYTES_MAX, REPORT_NAME_BYTES_MAX};

pub(super) fn parse(given: &Value) -> Result<Option<Report>, RpcError> {
    let report = Option::<Report>::deserialize(given).map_err(|_| {
        let form = "give `host` and `template`, and perhaps the strings `id`, `tried`, \
                    `installing`, `error`, `batch`, `wants`, `broke` and `died`, the whole numbers \
                    `failing_s`, `silent_s`, `retried`, `uptime_ms`, `good_revision` and \
                    `harm_revision`, and `held`, `stopped` and `has_turn`";
        invalid("report", form)
    })?;
    let Some(report) = report else { return Ok(None) };
    let Report { host, template, id, tried, installing, error, batch, wants, .. } = &report;
    if batch.as_ref().is_some_and(|it| it.len() > 20 || parse_size(it, 1).is_none()) {
        return Err(invalid("report", "`batch` must be a number or a percentage, as a string"));
    }
    for (key, text, bytes_max) in [
        ("host", Some(host), REPORT_NAME_BYTES_MAX),
        ("template", Some(template), REPORT_NAME_BYTES_MAX),
        ("id", id.as_ref(), 64),
        ("tried", tried.as_ref(), 64),
        ("installing", installing.as_ref(), 64),
        ("wants", wants.as_ref(), 64),
        ("broke", report.broke.as_ref(), 85),
        ("died", report.died.as_ref(), 85),
        ("error", error.as_ref(), REPORT_ERROR_BYTES_MAX),
    ] {
        if text
            .is_some_and(|it| !(1..=bytes_max).contains(&it.len()) || it.contains(char::is_control))
        {
            return Err(invalid(
                "report",
                format!("`{key}` must be one line of 1 to {bytes_max} bytes"),
            ));
        }
    }
    Ok(Some(report))
}

/// A server's call. If it is dropped before its [`end`](Self::end), its connection was cut.
pub(super) struct ReportingCall<'a> {
    reports: &'a ServerReports,
    pub takes_turns: bool,
    unstored: Mutex<Option<Watcher>>,
    stored: Mutex<Option<OpenCall<'a>>>,
}

impl<'a> ReportingCall<'a> {
    /// Also returns the request for a turn, if the server wants one.
    pub fn begin(interest: &Interest<'a>, report: Report) -> (Box<Self>, Option<TurnCall<'a>>) {
        let reports = &interest.engine.server_reports;
        let takes_turns =
            report.batch.is_some() && interest.engine.applied.state().feature_level >= SERVER_TURNS;
        let wanted = if takes_turns { report.wants.clone() } else { None };
        let watcher = Watcher {
            user: caller_name(interest.call).to_owned(),
            paths: interest.paths.iter().map(|path| path.as_str().to_owned()).collect(),
            report,
            ..Watcher::default()
        };
        let turn = wanted.map(|version| reports.turn_calls.open(watcher.key(), version));
        let (unstored, stored) = (Mutex::new(Some(watcher)), Mutex::new(None));
        (Box::new(ReportingCall { reports, takes_turns, unstored, stored }), turn)
    }

    /// Stores the report once. Its user must have the right to all of its paths.
    pub fn store(&self) {
        if let Some(watcher) = self.unstored.lock().take() {
            *self.stored.lock() = Some(self.reports.insert(watcher));
        }
    }

    pub fn end(&self) {
        if let Some(call) = self.stored.lock().take() {
            call.end();
        }
    }
}
