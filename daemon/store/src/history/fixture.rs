//! Records and folders for tests of the history.

pub use crate::durable_file::scratch::ScratchFolder;
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_proto::canonical;
use tiebeam_proto::chain::{self, Head};
use tiebeam_proto::record::Archived;
use tiebeam_proto::time::Time;

/// Generates chained records.
pub struct RecordGenerator(pub Head);

/// 2026-11-20T04:05:06Z.
pub const BASE_TIME_US: i64 = 1_795_147_506_000_000;

impl Default for RecordGenerator {
    fn default() -> RecordGenerator {
        RecordGenerator::new()
    }
}

impl RecordGenerator {
    /// Starts an empty chain.
    pub fn new() -> RecordGenerator {
        RecordGenerator(Head::EMPTY)
    }

    /// Appends a record to the chain.
    pub fn chain_record(&mut self, record: &Value) -> Archived {
        let canonical: Arc<[u8]> = canonical::to_vec(record).into();
        Archived { link: self.0.extend(&canonical), canonical }
    }

    /// Generates the record of the next job, `11.<index>`, one second after the previous job. Every
    /// third job creates config revision index / 3. Names, users and nodes cycle.
    pub fn next_job(&mut self) -> Archived {
        let index = self.0.index + 1;
        self.chain_record(&sample_job_record(index))
    }

    /// The next `count` jobs.
    pub fn next_jobs(&mut self, count: usize) -> Vec<Archived> {
        (0..count).map(|_| self.next_job()).collect()
    }

    /// Generates the audit record of a failed login.
    pub fn next_failed_login(&mut self) -> Archived {
        let time = Time(BASE_TIME_US + self.0.index as i64 * 1_000_000);
        let audit = json!({"format": 1, "audit": "login_failed", "user": "bob", "count": 1,
            "time": time, "source": "10.0.0.9"});
        self.chain_record(&audit)
    }

    /// An addendum to a job's record.
    pub fn next_addendum(&mut self, job: &str) -> Archived {
        let time = Time(BASE_TIME_US + self.0.index as i64 * 1_000_000);
        self.chain_record(&json!({"format": 1, "addendum": job, "time": time, "note": "it ended"}))
    }
}

/// Text that does not compress to less than half.
fn incompressible_text(index: u64, count: u8) -> String {
    let hash = |nth: u8| chain::to_text(&chain::hash(&[nth; 32], &index.to_le_bytes()));
    (0..count).map(hash).collect()
}

/// A job record of about 1.5 KB.
pub fn sample_job_record(index: u64) -> Value {
    let time = |us: i64| Time(BASE_TIME_US + index as i64 * 1_000_000 + us);
    let changes = index.is_multiple_of(3);
    let name = ["config_get", "user_list", "config_set"][(index % 3) as usize];
    let outcome = if index.is_multiple_of(7) { "failed" } else { "ok" };
    let headers = json!({"host": "10.10.10.11:20003", "authorization": "Basic admin"});
    let cipher = "TLS_AES_256_GCM_SHA384";
    let mut record = json!({
        "format": 1,
        "job": format!("11.{index}"),
        "outcome": outcome,
        "name": if changes { "config_set" } else { name },
        "kind": if changes { "modify" } else { "read" },
        "user": if index.is_multiple_of(2) { "admin" } else { "alice" },
        "mode": "immediate",
        "parameters": {
            "path": format!("app/p{index}"),
            "value": incompressible_text(index, 2),
            "note": incompressible_text(index, 3),
        },
        "request": {
            "protocol": "json-rpc", "path": "/", "headers": headers, "bytes": 320,
            "peer": format!("10.10.10.7:{}", 1024 + index % 60000),
            "tls": {"version": "TLSv1.3", "cipher": cipher, "client_certificate": null},
            "user_agent": "tiebeam-python/0.1", "request_id": &incompressible_text(index, 1)[7..39],
        },
        "scheduling": {
            "master": 11, "term": 7, "locks": [format!("write app/p{index}")],
            "base_revision": index / 3, "waited_us": 13,
        },
        "stages": {
            "submitted": time(0), "scheduled": time(90), "executed": time(100),
            "finished": time(400),
        },
        "commands": [],
        "result": {"result_code": 0},
    });
    if changes {
        record["stages"]["committed"] = json!(time(900));
        record["result"]["result_revision"] = json!(index / 3);
        record["change"] = json!([{"op": "add", "path": format!("app/p{index}"), "value": "x"}]);
        record["nodes"] = json!({"applied": [11, 12, 13], "pending": []});
    } else {
        record["commands"] =
            json!([{"name": "read", "node": 11 + index % 3, "result": "ok", "output": ""}]);
    }
    record
}
