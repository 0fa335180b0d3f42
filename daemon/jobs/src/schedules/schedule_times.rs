//! `schedule_times`: shows when a cron pattern is due.

use super::cron_pattern::{self, CRON, CronPattern, ZONE};
use super::schedule_config;
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_proto::RpcError;
use tiebeam_proto::time::Time;

params! { struct Args<'a> {
    cron: &'a str = CRON;
    zone: Option<&'a str> = ZONE;
    /// a time with its zone (default: now)
    after: Option<&'a str> = optional(Line);
    /// how many times, at most 100 (default: 5)
    count: i64 = optional(Int).with_range(1, 100), default 5;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "schedule_times",
        summary: "Show the next due times of a cron pattern",
        description: "Returns the times in UTC. Use it to try a pattern before `schedule_add`.",
        params: Args::PARAMS,
        examples: &[r#"{"cron": "30 2 * * *"}"#],
        precheck: |params| {
            cron_pattern::check_pattern(cron_pattern::pattern_param(params))?;
            cron_pattern::check_unambiguous(cron_pattern::pattern_param(params))?;
            parse_after_time(params)?;
            Ok(())
        },
        ..schedule_config::READ
    },
    run: |run| Box::pin(schedule_times(run)),
};

fn parse_after_time(params: &Params) -> Result<Option<Time>, RpcError> {
    let wrong = || RpcError::invalid("after", "give a time such as 2026-11-22T01:00:00+01:00");
    let text = Args::read(params).after;
    text.map(|text| Time::parse(text).ok_or_else(wrong)).transpose()
}

async fn schedule_times(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let params = run.params();
    let pattern = CronPattern::parse(
        cron_pattern::pattern_param(params),
        cron_pattern::zone_param(params),
        &|zone| run.clock().time_zone(zone),
    )?;
    let after = parse_after_time(params)?.unwrap_or_else(|| run.clock().now());
    cron_pattern::warning(cron_pattern::pattern_param(params))
        .into_iter()
        .for_each(|it| run.warn(it));
    let count = usize::try_from(args.count).unwrap_or_default();
    Ok(json!(Vec::from_iter(pattern.times_after(after).take(count))))
}
