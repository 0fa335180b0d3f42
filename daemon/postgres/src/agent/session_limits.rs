//! Ends the sessions that fill a short disk, and keeps out those that come back.
//!
//! A cancel would acknowledge a commit that no standby has, so sessions are only ever terminated.

use super::PostgresAgent;
use crate::temporary_files;
use std::collections::BTreeMap;
use tiebeam_databases::agent_protocol::DesiredState;
use tiebeam_databases::agent_rules::observations_and_actions::PostgresPollResult;
use tiebeam_databases::config::{OWNER_ROLE, SUPERUSER_ROLE};
use tiebeam_databases::disk_space::Lockout;
use tiebeam_databases::size_units::format_size;
use tiebeam_databases::wal_archive_state::SEGMENT_BYTES;

/// A transaction whose client has sent nothing for this long is not what fills the disk.
const IS_BUSY: &str = "(state IS DISTINCT FROM 'idle in transaction'
    OR state_change > clock_timestamp() - interval '2 s')";
/// A commit that waits for a standby writes no more, and `DROP` and `TRUNCATE` make room.
const MAY_BE_ENDED: &str = "pid <> pg_backend_pid() AND wait_event IS DISTINCT FROM 'SyncRep'
    AND coalesce(query, '') !~* '(^|;)[[:space:]]*(drop|truncate)[[:space:]][^;]*[;[:space:]]*$'";
/// Names a row of `pg_stat_get_activity`. The statement is left out, because it may have a secret.
const SESSION_NAME: &str = "format('%I in %I', coalesce(pg_get_userbyid(usesysid), backend_type),
    coalesce((SELECT datname FROM pg_database WHERE oid = datid), 'unknown'))";
/// The age of a fixed transaction id rises with each new one, and asking for it takes none.
const WRITE_PROGRESS: &str = "SELECT jsonb_build_object(
    'lsn', pg_current_wal_lsn() - '0/0', 'transactions', age('3'::xid))";
/// The history names this many of the ended sessions' roles.
const NAMES_MAX: usize = 5;

/// The files as a table for a query. It has a row of zeros, because `VALUES` needs one.
fn files_table(files: &BTreeMap<u32, u64>) -> String {
    let rows = String::from_iter(files.iter().map(|(pid, bytes)| format!(", ({pid}, {bytes})")));
    format!("(VALUES (0, 0){rows}) files (pid, bytes)")
}

fn printable(name: &str) -> String {
    name.replace(char::is_control, " ")
}

impl PostgresAgent {
    pub(super) fn end_query_that_fills_disk(&mut self) {
        let thresholds = self.space.thresholds;
        let free = self.free_bytes();
        if free >= thresholds.query {
            return;
        }
        // The files are measured last, so that they include all that has lowered the free space.
        let files = temporary_files::bytes_by_process(&self.directory.data);
        let is_trimming = self.space.is_trimming();
        let must_end = |bytes| thresholds.must_end_query(free, bytes, is_trimming);
        if !must_end(files.values().sum()) {
            return;
        }
        let Some((pid, bytes, name)) = self.largest_query(&files) else { return };
        if !must_end(bytes) || self.has_neighbour_with_more_than(bytes) {
            return;
        }
        // The call waits for the end, so that the next steps see the room that it gives.
        let end = format!("SELECT pg_terminate_backend({pid}, 2000)");
        if self.execute_sql(&end).is_ok() {
            self.repairs.record(format!(
                "ended a query of {}, whose temporary files of {} left the disk {}",
                printable(&name),
                format_size(bytes),
                format_size(free)
            ));
        }
    }

    /// A larger query of another database on the disk is ended by its own agent.
    fn has_neighbour_with_more_than(&self, bytes: u64) -> bool {
        self.directory
            .running_neighbours()
            .flat_map(|data| temporary_files::bytes_by_process(&data))
            .any(|(_, own)| own > bytes)
    }

    /// The process id, the bytes and the name of the session with the most temporary files. Those
    /// of its parallel workers count as its own.
    fn largest_query(&mut self, files: &BTreeMap<u32, u64>) -> Option<(u32, u64, String)> {
        let query = format!(
            "SELECT jsonb_build_array(pid, bytes, {SESSION_NAME}) FROM pg_stat_get_activity(NULL)
            JOIN (SELECT coalesce(leader_pid, pid) AS pid, sum(bytes) AS bytes FROM {}
                JOIN pg_stat_get_activity(NULL) USING (pid) GROUP BY 1) sessions USING (pid)
            WHERE pid <> pg_backend_pid() ORDER BY bytes DESC LIMIT 1",
            files_table(files)
        );
        serde_json::from_str(&self.execute_sql(&query).ok()?).ok()
    }

    pub(super) fn limit_writers(&mut self, input: &DesiredState, poll: &PostgresPollResult) {
        let before = self.writers.lockout;
        let is_read_only_primary = !poll.in_recovery && !self.settings.is_open;
        if self.writers.is_exceeded(self.free_bytes(), is_read_only_primary) {
            self.end_writers();
            if is_read_only_primary
                && let Ok(row) = self.execute_sql(WRITE_PROGRESS)
                && let Ok(progress) = serde_json::from_str(&row)
            {
                self.writers.note_ended_writers(progress);
            }
        }
        let lockout = self.writers.lockout;
        if lockout != before {
            // The agent tries again each second if the files cannot be written.
            let _ = self.update_access(input);
            self.repairs.record(match lockout.describe() {
                Some(whom) => format!("locked out {whom}, because clients wrote on to a full disk"),
                None => "ended the lockout of its clients".to_owned(),
            });
        }
        // This is repeated, because a login can overtake the new rules.
        let admitted = match lockout {
            Lockout::Nobody => return,
            Lockout::OtherRoles => format!("'{SUPERUSER_ROLE}', '{OWNER_ROLE}'"),
            Lockout::AllRoles => format!("'{SUPERUSER_ROLE}'"),
        };
        self.end_sessions(&format!(
            "backend_type = 'client backend' AND pg_get_userbyid(usesysid) NOT IN ({admitted})"
        ));
    }

    fn end_writers(&mut self) {
        let mut files = temporary_files::bytes_by_process(&self.directory.data);
        if files.values().sum::<u64>() < SEGMENT_BYTES {
            // Such small sorts are not what fills the disk.
            files.clear();
        }
        let files = files_table(&files);
        let mut names = self.end_sessions(&format!(
            "{IS_BUSY} AND (backend_xid IS NOT NULL OR pid IN (SELECT pid FROM {files})
                OR pid IN (SELECT pid FROM pg_stat_progress_vacuum))"
        ));
        if names.is_empty() {
            return;
        }
        names.truncate(NAMES_MAX);
        let names = printable(&names.join(", "));
        self.repairs
            .record(format!("ended the sessions that were writing, for lack of space: {names}"));
    }

    /// Returns the distinct names of the sessions that it has ended.
    fn end_sessions(&mut self, condition: &str) -> Vec<String> {
        // Only the aggregate's filter is sure to run after the condition.
        let query = format!(
            "SELECT jsonb_agg(DISTINCT {SESSION_NAME}) FILTER (WHERE pg_terminate_backend(pid))
            FROM pg_stat_get_activity(NULL) WHERE {MAY_BE_ENDED} AND {condition}"
        );
        serde_json::from_str(&self.execute_sql(&query).unwrap_or_default()).unwrap_or_default()
    }
}
