//! The parameters that the backup jobs share: the remote volume that stores a backup, the backup
//! level (0 for a full backup, higher for a partial one) and the expiry.

use super::database_lookup::{self, database_name};
use crate::shared::backup_store_lookup::{can_hold_backups, find_remote_volume};
use serde_json::Value;
use tiebeam_core::job::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{State, feature_level};
use tiebeam_proto::RpcError;
use tiebeam_proto::time::Time;

pub(super) const VOLUME_NAME: Param =
    Param::mandatory("backup_volume_name", ParamType::Line, "the remote volume")
        .with_alternative_params(&["backup_volume_id"]);
pub(super) const VOLUME_ID: Param =
    Param::optional("backup_volume_id", ParamType::Int, "the remote volume's number");
pub(super) const LEVEL: Param = Param::mandatory(
    "level",
    ParamType::Int,
    "0: everything; 1: the changes since the last full backup; 2 to 9: since the last backup",
)
.with_range(0, 9);
pub(super) const EXPIRE: Param = Param::optional(
    "expire",
    ParamType::IntOrLine,
    "how long the backup is kept, such as 1w 3d; m is 30 days (default: for ever)",
);

/// Each unit of a duration, in seconds.
const UNITS: [(char, i64); 5] =
    [('m', 30 * 86_400), ('w', 7 * 86_400), ('d', 86_400), ('h', 3_600), ('s', 1)];
/// The smallest number without a unit that is read as a Unix time instead of a duration in seconds.
/// It is a date in 2001. Older scripts for the legacy ConfD daemon pass such times.
const UNIX_TIME_MIN_S: i64 = 1_000_000_000;

/// The declaration defaults for a job that changes a database's backups. A lock allows one such job
/// per database at a time.
pub(super) const ACT: Declaration = Declaration {
    locks: |_, params| vec![backups_lock(database_name(params))],
    since_level: feature_level::BACKUPS,
    ..database_lookup::ACT
};

/// The defaults for a job that reads a database's backups.
pub(super) const READ: Declaration =
    Declaration { since_level: feature_level::BACKUPS, ..database_lookup::READ };

pub(super) fn backups_lock(database: &str) -> PathLock {
    PathLock::write(format!("database-backups/{database}"))
}

/// The name and the id of the remote volume that the job names.
pub(super) fn resolve_backup_volume(
    state: &State,
    params: &Params,
) -> Result<(String, u32), RpcError> {
    let (name, volume) = find_remote_volume(state, params, [VOLUME_NAME.name, VOLUME_ID.name])?;
    if !can_hold_backups(&volume) {
        let error = RpcError::invalid(VOLUME_NAME.name, format!("{name} has no TLS"));
        return Err(error.hint("backups need a URL with https, or a directory"));
    }
    Ok((name, volume.id))
}

fn parse_duration_s(text: &str) -> Option<i64> {
    let mut total_s = 0i64;
    for part in text.split_inclusive(char::is_alphabetic) {
        let unit = UNITS.iter().find(|(letter, _)| part.ends_with(*letter));
        let count: u32 = part
            .trim_end_matches(|c| unit.is_some_and(|(own, _)| *own == c))
            .trim()
            .parse()
            .ok()?;
        total_s =
            total_s.checked_add(i64::from(count) * unit.map_or(1, |(_, seconds)| *seconds))?;
    }
    Some(total_s)
}

/// Parses `param`, a duration or a time, into the Unix time at which a backup
/// expires. Returns `None` if the backup never expires.
pub(super) fn parse_expiry_s(
    params: &Params,
    param: Param,
    now: Time,
) -> Result<Option<i64>, RpcError> {
    let field = param.name;
    let text = params.get(field).and_then(Value::as_str).unwrap_or_default().trim();
    if text.is_empty() {
        return Ok(None);
    }
    let with_zone =
        Time::parse(text).or_else(|| Time::parse(&format!("{}Z", text.replace(' ', "T"))));
    let unix_time = text.parse().ok().filter(|seconds| *seconds >= UNIX_TIME_MIN_S);
    let after_duration = || match parse_duration_s(text)? {
        // Reject a duration of zero as a likely mistake. The backup would expire immediately, and
        // the next backup would delete it.
        0 => None,
        seconds => Some(now.0 / 1_000_000 + seconds),
    };
    let expiry_s = with_zone.map(|time| time.0 / 1_000_000).or(unix_time).or_else(after_duration);
    expiry_s.map(Some).ok_or_else(|| {
        RpcError::invalid(
            field,
            "give a duration such as 1w 3d, or a time in UTC such as 2027-05-14 05:00:00",
        )
        .hint("an empty string means never")
    })
}

const EXPIRY_PARAMS: [Param; 2] = [EXPIRE, super::db_backup_start::Args::expire_time];

pub(super) fn check_expiry_syntax(params: &Params) -> Result<(), RpcError> {
    EXPIRY_PARAMS.into_iter().try_for_each(|it| parse_expiry_s(params, it, Time(0)).map(drop))
}

/// A number without a unit is seconds, as in ConfD. Whoever writes `14` or `1w 3` means days.
pub(super) fn check_expiry_unit(params: &Params) -> Result<(), RpcError> {
    for Param { name, .. } in EXPIRY_PARAMS {
        let text = params.get(name).and_then(Value::as_str).unwrap_or_default();
        let number = text.rsplit(char::is_alphabetic).next().unwrap_or_default().trim();
        if number.parse().is_ok_and(|seconds: u32| seconds < 86_400) {
            let error = RpcError::invalid(name, format!("{number} has no unit"));
            return Err(error.hint(format!("write {number}d for days, or {number}s for seconds")));
        }
    }
    Ok(())
}

pub(super) fn check_expiry_params(params: &Params) -> Result<(), RpcError> {
    check_expiry_syntax(params).and_then(|()| check_expiry_unit(params))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_number_needs_its_unit() {
        let is_taken = |text: &str| {
            check_expiry_params(&Params::from_iter([("expire".to_owned(), text.into())])).is_ok()
        };
        for text in ["", "14d", "60s", "86400", "1800000000", "2027-01-15T09:00:00+01:00"] {
            assert!(is_taken(text), "{text}");
        }
        for text in ["14", " 86399 ", "1w 3"] {
            assert!(!is_taken(text), "{text}");
        }
    }

    #[test]
    fn an_expiry_is_a_duration_or_a_time() {
        let parse = |text: &str| {
            let params = Params::from_iter([("expire".to_owned(), text.into())]);
            parse_expiry_s(&params, EXPIRE, Time(100_000_000)).map_err(|error| error.field)
        };
        assert_eq!(parse(" "), Ok(None));
        for (text, expiry_s) in [
            ("1w 3d", 100 + 10 * 86_400),
            ("1m2h", 100 + 30 * 86_400 + 7_200),
            ("3600", 3_700),
            ("1800000000", 1_800_000_000),
            ("2027-01-15 08:00:00", 1_800_000_000),
            ("2027-01-15T09:00:00+01:00", 1_800_000_000),
        ] {
            assert_eq!(parse(text), Ok(Some(expiry_s)), "{text}");
        }
        for text in ["1y", "w", "-1d", "0", "1.5d", "1 week", "2027-13-01 00:00:00", "9999999999w"]
        {
            assert_eq!(parse(text), Err(Some("expire".to_owned())), "{text}");
        }
    }
}
