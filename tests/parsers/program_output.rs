//! What PostgreSQL, pgBackRest and Slurm print.

use super::driver::{Parser, file, text};
use serde_json::Value;
use std::path::Path;
use tiebeam_core::database_failover::WalPosition;
use tiebeam_databases::agent_rules::observations_and_actions::PostgresReplicationSettings;
use tiebeam_databases::wal_archive_state::WalSegment;
use tiebeam_devices::hostlist;
use tiebeam_devices::slurm_node_state::parse_drain_job_id;
use tiebeamd_postgres::{
    PgBackRestStanzaInfo, PostgresControlFile, PsqlSessionKind, login_refusal, parse_backup,
    parse_last_error, parse_poll_row, parse_standby_name, timeline_end_positions,
};
use tiebeamd_probe::parse_sinfo;

const PRIMARY_POLL: &str = concat!(
    "7001|3|0/5000060|postgres\n",
    r#"{"in_recovery":false,"lsn":83886176,"primary_wal_file":"000000030000000000000005","#,
    r#""standby_names":"","is_durable":true,"is_replay_idle":false,"is_replay_paused":false,"#,
    r#""is_replay_blocked":false,"has_epoch_name":false,"standbys":[["n12.3","streaming",1,9]]}"#,
    "\nend-of-response\n",
);
const CONTROL_DATA: &str = "Database system identifier:  7001\n\
    Database cluster state:  in production\nLatest checkpoint's TimeLineID:  3\n";
const TIMELINE_HISTORY: &str = "1\t0/3000158\tno recovery target\n\n2\t1/50000A0\tpromoted\n";
const LOGIN_ERROR: &str =
    "psql: error: connection to server on socket \"s\" failed: FATAL:  too many clients\n";
const BACKUP_INFO: &str = r#"{"name": "shop", "status": {"code": 0},
"db": [{"id": 1, "version": "17"}], "backup": [{"label": "F", "database": {"id": 1},
"annotation": {"database": "shop", "database_id": "d", "bid": "4", "level": "0"},
"timestamp": {"start": 1772600000}, "info": {"size": 900, "repository": {"delta": 80}},
"archive": {"stop": "000000030000000000000005"}}]}"#;
const BACKUP_ERROR: &str = "P00  ERROR: [039]: HTTP request failed with 403:\n  HINT: check it\n  \
    *** Response Content ***:\n  <Error><Code>AccessDenied</Code></Error>\n";
const SINFO: &str = "\u{1e}n1|idle|Unknown|none\n\u{1e}n2|drained*|2026-03-04T05:06:07|bad|DIMM\n";
const DRAIN_REASON: &str = "tiebeam job 11.4 (was: fan) : reboot issued [root@2026-03-04T05:06]";

pub fn postgres_parsers() -> Vec<Parser> {
    let standby_poll = PRIMARY_POLL.replacen("false", "true", 1);
    vec![
        Parser::new("psql poll", read_poll, &[PRIMARY_POLL, standby_poll.as_str()]),
        Parser::new("psql error", |input| login_refusal(&text(input)).is_some(), &[LOGIN_ERROR]),
        Parser::new("standby name", |input| parse_standby_name(&text(input)).is_some(), &["n12.3"]),
        Parser::new("pg_controldata", read_control_data, &[CONTROL_DATA]),
        Parser::new("timeline history", read_timeline_history, &[TIMELINE_HISTORY]),
        Parser::new(
            "WAL file name",
            |input| WalSegment::from_name(&text(input)).is_some(),
            &["0000000300000001000000A5", "FFFFFFFFFFFFFFFF000000FF"],
        ),
        Parser::new("pgBackRest info", read_backup_info, &[BACKUP_INFO]),
        Parser::new(
            "pgBackRest error",
            |input| parse_last_error(&text(input)).is_some(),
            &[BACKUP_ERROR],
        ),
    ]
}

pub fn slurm_parsers() -> Vec<Parser> {
    vec![
        Parser::new("sinfo", |input| parse_sinfo(&text(input)).len() == 2, &[SINFO]),
        Parser::new(
            "squeue",
            |input| hostlist::expand(&text(input)).is_ok(),
            &["n[01-04,7],login", "r[1-2]n[1-9/4].lab"],
        ),
        Parser::new(
            "drain reason",
            |input| parse_drain_job_id(&text(input)).is_some(),
            &[DRAIN_REASON],
        ),
    ]
}

fn read_poll(input: &[u8]) -> bool {
    let written = PostgresReplicationSettings::default();
    parse_poll_row(&text(input), PsqlSessionKind::Replication, &written).is_some()
}

fn read_control_data(input: &[u8]) -> bool {
    let control = PostgresControlFile(text(input));
    control.system_id().is_some() && control.timeline().is_some()
}

fn read_timeline_history(input: &[u8]) -> bool {
    std::fs::create_dir_all("pg_wal").unwrap();
    file("pg_wal/00000003.history", input);
    timeline_end_positions(Path::new("."), WalPosition { timeline: 3, lsn: 0 }).len() == 3
}

fn read_backup_info(input: &[u8]) -> bool {
    let Ok(info) = serde_json::from_slice::<Value>(input) else { return false };
    serde_json::from_slice::<PgBackRestStanzaInfo>(input)
        .is_ok_and(|stanza| parse_backup(&stanza, &info["backup"][0]).is_some())
}
