//! Counts finished jobs, grouped by one or two attributes such as user or day. The counts use only
//! index fields, so no record is read.

use crate::index_fields::HistoryRecordIndexFields;
use crate::search_request::invalid_value_error;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_proto::time::Time;
use tiebeam_proto::{Kind, Outcome, RpcError};

const HOUR_US: i64 = 3_600_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JobCountGroupKey {
    Name,
    User,
    Outcome,
    Kind,
    Day,
    Hour,
}

impl JobCountGroupKey {
    /// Parses the `count` argument of a search, which lists the attributes by which jobs are
    /// grouped.
    ///
    /// # Errors
    /// `invalid_arguments`, with a message that lists the valid attributes.
    pub fn parse_list(value: &Value) -> Result<Vec<JobCountGroupKey>, RpcError> {
        let keys = Vec::<JobCountGroupKey>::deserialize(value).unwrap_or_default();
        match keys[..] {
            [_] => Ok(keys),
            [first, second] if first != second => Ok(keys),
            _ => Err(invalid_value_error(
                "count",
                "a list of one or two of name, user, outcome, kind, day and hour",
            )),
        }
    }

    fn name(self) -> String {
        json!(self).as_str().unwrap_or_default().to_owned()
    }
}

/// The number of jobs for each combination of the keys' values.
#[derive(Debug)]
pub struct GroupedJobCounts {
    keys: Vec<JobCountGroupKey>,
    counts: BTreeMap<Vec<String>, u64>,
    /// Scratch strings for the attributes by which a job is grouped, such as its user and day. They
    /// are reused for each job to avoid allocations.
    values: Vec<String>,
    /// The hour in which the last counted job ended, as hours since 1970, and that job's end time
    /// in RFC 3339. The string is cached, so that a timestamp is formatted only when the hour
    /// changes.
    hour: (i64, String),
}

impl GroupedJobCounts {
    pub fn new(keys: &[JobCountGroupKey]) -> GroupedJobCounts {
        GroupedJobCounts {
            keys: keys.to_vec(),
            counts: BTreeMap::new(),
            values: vec![String::new(); keys.len()],
            hour: (0, Time(0).to_rfc3339()),
        }
    }

    /// Counts a record if it is a job's.
    pub fn add(&mut self, fields: &HistoryRecordIndexFields) {
        if fields.job_id().is_none() {
            return;
        }
        let hour = fields.ended.div_euclid(HOUR_US);
        if hour != self.hour.0 {
            self.hour = (hour, Time(fields.ended).to_rfc3339());
        }
        for (key, value) in self.keys.iter().zip(&mut self.values) {
            value.clear();
            value.push_str(match key {
                JobCountGroupKey::Name => &fields.name,
                JobCountGroupKey::User => &fields.user,
                JobCountGroupKey::Outcome => fields.outcome.map_or("", Outcome::name),
                JobCountGroupKey::Kind => fields.kind.map_or("", Kind::name),
                JobCountGroupKey::Day => &self.hour.1[.."2026-11-20".len()],
                JobCountGroupKey::Hour => &self.hour.1[.."2026-11-20T04".len()],
            });
        }
        match self.counts.get_mut(&self.values) {
            Some(count) => *count += 1,
            None => drop(self.counts.insert(self.values.clone(), 1)),
        }
    }

    /// Adds rows that [`GroupedJobCounts::to_rows`] made for another stretch of the history.
    pub fn add_rows(&mut self, rows: &[Value]) {
        for row in rows {
            let value =
                |key: &JobCountGroupKey| row[key.name()].as_str().unwrap_or_default().to_owned();
            let values = self.keys.iter().map(value).collect();
            *self.counts.entry(values).or_default() += row["count"].as_u64().unwrap_or(0);
        }
    }

    /// One object for each combination, with its keys and `count`, sorted by the keys.
    pub fn to_rows(&self) -> Vec<Value> {
        let row = |(values, count): (&Vec<String>, &u64)| {
            let mut row = json!({"count": count});
            for (key, value) in self.keys.iter().zip(values) {
                row[key.name()] = json!(value);
            }
            row
        };
        self.counts.iter().map(row).collect()
    }
}
