//! Collects the support archive of `debug_collect`, on one node and across all nodes.
//!
//! The archive contains no secrets. The node settings have none, and the daemon's log omits job
//! parameters. Records and the published configuration hold salted hashes (commitments) instead of
//! secrets. Keys, the replicated state and the command journal are not included. Each peer sends
//! its files over the peer channel.

use crate::background::cluster_yaml_text::ClusterYaml;
use crate::background::health;
use crate::background::health::prometheus_metrics;
use crate::engine::Engine;
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use crate::local::{logging, settings};
use futures_util::future::join_all;
use http::StatusCode;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_history::timeline::Problem;
use tiebeam_jobs::JobError;
use tiebeam_jobs::framework::environment::{SupportArchiveRequest, WrittenSupportArchive};
use tiebeam_proto::canonical::hex;
use tiebeam_proto::limits::VALUES_BYTES_MAX;
use tiebeam_proto::time::Time;
use tiebeamd_store::durable_file::{self, DurableFileWriteError};
use tiebeamd_store::history::{History, HistoryRecordIndexFields};

/// Folder of the archives, below the data folder.
const FOLDER: &str = "debug";
/// Number of archives that are retained.
const ARCHIVES_MAX: usize = 5;
/// Maximum size of the records in an archive.
const RECORDS_BYTES_MAX: usize = 4 << 20;
/// The backward scan of the history stops after this many consecutive records that are unreadable
/// or ended before the requested period.
const EARLIER_MAX: usize = 1_000;
/// Default length of the collected period, in microseconds.
const DEFAULT_PERIOD_US: i64 = 24 * 3600 * 1_000_000;
/// The zstd compression level. An archive is written once and rarely read.
const ZSTD_LEVEL: i32 = 6;

/// The contents of a node's files, by file name.
pub type NodeDebugFilesByName = BTreeMap<String, String>;

fn is_large(state: &State) -> bool {
    state.config.size_bytes() > VALUES_BYTES_MAX
}

/// The archive has a large configuration only once. The hashes tell whether the nodes agree.
fn cluster_yaml(state: &State) -> String {
    if !is_large(state) {
        return ClusterYaml::of(state).pieces().collect();
    }
    let (revision, root) = (state.revision, hex(&state.config.hash()));
    format!("# See ../cluster.yaml.\n# revision: {revision}\n# root: sha256:{root}\n")
}

/// Collects this node's files for the support archive.
pub fn collect_local_files(engine: &Engine, from: Time, to: Time) -> NodeDebugFilesByName {
    let state = engine.applied.state();
    let pretty = |value: Value| format!("{value:#}\n");
    let own = engine.identity.node_id;
    let file = engine.data.join(settings::FILE);
    let live = json!({
        "applied": state.applied,
        "term": state.term,
        "role": format!("{:?}", *engine.role.borrow()),
        "revision": state.revision,
        "chain": {"index": state.chain.index, "floor": state.chain.floor_index},
        "gaps": engine.history.gaps(state.chain.floor_index.max(1)),
        "members": state.members.iter().map(|(node, member)| json!({
            "node": node,
            "raft_id": member.raft_id,
            "voter": member.voter,
            "joining": member.joining,
            "online": engine.cluster.is_reachable(member.raft_id),
            "heard_ms": engine.cluster.since_last_contact(member.raft_id)
                .map(|ago| ago.as_millis()),
            "report": engine.cluster.last_member_report(member.raft_id)
                .map(|report| format!("{report:?}")),
        })).collect::<Vec<_>>(),
        "running": state.running.iter().collect::<Vec<_>>(),
        "waiting": state.waiting.iter().collect::<Vec<_>>(),
        "uncommitted": state.uncommitted.iter().collect::<Vec<_>>(),
        "in_doubt": state.doubts.iter().map(|(_, doubt)| doubt.job.clone()).collect::<Vec<_>>(),
    });
    let files = [
        ("facts.json", pretty(json!(health::node_facts(engine, own)))),
        ("health.json", pretty(Problem::report(&health::problems(engine)))),
        ("live.json", pretty(live)),
        ("metrics.txt", prometheus_metrics::render_metrics(engine)),
        ("tiebeamd.yaml", std::fs::read_to_string(file).unwrap_or_else(|why| why.to_string())),
        ("cluster.yaml", cluster_yaml(&state)),
        ("log.txt", logging::recent_lines(from, to)),
    ];
    files.into_iter().map(|(name, text)| (name.to_owned(), text)).collect()
}

/// Returns the records of all jobs that overlap the period, one per line and newest first. An
/// unreadable record is replaced by a line with the error.
fn job_records_in_period(history: &History, from: Time, to: Time) -> String {
    let mut text = String::new();
    let oldest = history.oldest_index().unwrap_or(u64::MAX);
    let mut earlier = 0;
    for index in (oldest..=history.newest_index()).rev() {
        let (line, is_near) = match history.record(index) {
            Ok(Some(record)) => {
                let facts = HistoryRecordIndexFields::from_json(&record.canonical);
                // The scan goes backwards, and stops only after many consecutive records that ended
                // before the requested period. One such record is not enough, because the master
                // that wrote it may have had a slow clock. A record without a readable end time was
                // written by a later daemon version, and counts as recent.
                let is_near = facts.ended == 0 || facts.ended >= from.0;
                let line = String::from_utf8_lossy(&record.canonical).into_owned();
                ((is_near && facts.begun <= to.0).then_some(line), is_near)
            }
            Ok(None) => continue,
            Err(why) => {
                (Some(json!({"index": index, "unreadable": why.to_string()}).to_string()), false)
            }
        };
        earlier = if is_near { 0 } else { earlier + 1 };
        if earlier > EARLIER_MAX || text.len() >= RECORDS_BYTES_MAX {
            break;
        }
        text.extend(line.into_iter().flat_map(|line| [line, "\n".to_owned()]));
    }
    text
}

/// Collects the files from the requested nodes and writes the archive for `job`.
///
/// # Errors
/// The archive cannot be written.
pub async fn create_support_archive(
    engine: &Arc<Engine>,
    job: &str,
    request: SupportArchiveRequest,
) -> Result<WrittenSupportArchive, JobError> {
    let to = request.to.unwrap_or_else(|| engine.proposer.wall_now());
    let from = request.from.unwrap_or(Time(to.0.saturating_sub(DEFAULT_PERIOD_US)));
    let limit = Duration::from_secs(request.timeout_s);
    let requests =
        request.nodes.iter().map(|node| collect_node_files(engine, *node, from, to, limit));
    let answers = join_all(requests).await;
    let mut failed = Vec::new();
    let mut bundles = Vec::new();
    for (node, answer) in request.nodes.iter().zip(answers) {
        match answer {
            Ok(bundle) => bundles.push((*node, bundle)),
            Err(why) => failed.push((*node, why)),
        }
    }
    let path = engine.data.join(FOLDER).join(format!("debug-{job}.tar.zst"));
    let shared = engine.clone();
    let at = path.clone();
    let created_at = engine.proposer.wall_now();
    let written = tokio::task::spawn_blocking(move || {
        let records = job_records_in_period(&shared.history, from, to);
        let state = shared.applied.state();
        let config = is_large(&state).then(|| ClusterYaml::of(&state));
        write_archive(&at, &bundles, (&records, config.as_ref()), created_at)
    });
    let bytes = match written.await {
        Ok(Ok(bytes)) => bytes,
        Ok(Err(error)) => {
            tracing::error!(error = %tiebeam_proto::report::chain(&error), "no debug archive");
            return Err(JobError::failed("the archive cannot be written; the log says why"));
        }
        Err(_) => return Err(JobError::failed("the archive was not written to its end")),
    };
    Ok(WrittenSupportArchive { file: path.display().to_string(), bytes, failed })
}

#[derive(Debug, thiserror::Error)]
enum SupportArchiveError {
    #[error("the directory for the archives cannot be created")]
    Folder(#[source] DurableFileWriteError),
    #[error("{} cannot be written", .0.display())]
    Write(PathBuf, #[source] std::io::Error),
}

fn write_archive(
    path: &Path,
    bundles: &[(u32, NodeDebugFilesByName)],
    (records, config): (&str, Option<&ClusterYaml>),
    created_at: Time,
) -> Result<u64, SupportArchiveError> {
    let folder = path.parent().unwrap_or(Path::new("."));
    durable_file::ensure_dir(folder, 0o700).map_err(SupportArchiveError::Folder)?;
    let temporary = path.with_extension("new");
    let written =
        write_tar_zst(&temporary, bundles, (records, config), created_at).and_then(|bytes| {
            std::fs::rename(&temporary, path)?;
            Ok(bytes)
        });
    if written.is_err() {
        // Delete the partial archive, because the disk may be full.
        let _ = std::fs::remove_file(&temporary);
    }
    prune_archives(folder, path);
    written.map_err(|error| SupportArchiveError::Write(temporary, error))
}

fn write_tar_zst(
    path: &Path,
    bundles: &[(u32, NodeDebugFilesByName)],
    (records, config): (&str, Option<&ClusterYaml>),
    created_at: Time,
) -> std::io::Result<u64> {
    let packed = zstd::Encoder::new(File::create(path)?, ZSTD_LEVEL)?;
    let mut archive = tar::Builder::new(packed);
    let seconds = u64::try_from(created_at.0 / 1_000_000).unwrap_or(0);
    let mut add = |name: String, bytes: usize, text: &mut dyn std::io::Read| {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes as u64);
        header.set_mode(0o600);
        header.set_mtime(seconds);
        archive.append_data(&mut header, name, text)
    };
    for (node, bundle) in bundles {
        for (name, text) in bundle {
            add(format!("n{node}/{name}"), text.len(), &mut text.as_bytes())?;
        }
    }
    add("records.jsonl".to_owned(), records.len(), &mut records.as_bytes())?;
    if let Some(config) = config {
        add("cluster.yaml".to_owned(), config.bytes(), &mut config.reader())?;
    }
    let file = archive.into_inner().and_then(zstd::Encoder::finish)?;
    file.sync_all()?;
    Ok(file.metadata()?.len())
}

/// Deletes all but the newest archives, and ignores errors. The file at the path `newest` is always
/// retained, even if a wrong clock gave other archives later timestamps.
fn prune_archives(folder: &Path, newest: &Path) {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut found: Vec<_> = entries
        .filter(|entry| entry.file_name().to_string_lossy().ends_with(".tar.zst"))
        .filter_map(|entry| {
            let path = entry.path();
            Some((path == newest, entry.metadata().ok()?.modified().ok()?, path))
        })
        .collect();
    found.sort_unstable_by(|one, other| other.cmp(one));
    for (_, _, old) in found.into_iter().skip(ARCHIVES_MAX) {
        let _ = std::fs::remove_file(old);
    }
}

/// Gets one node's files, locally or from the peer. The error describes why that failed.
async fn collect_node_files(
    engine: &Arc<Engine>,
    node: u32,
    from: Time,
    to: Time,
    limit: Duration,
) -> Result<NodeDebugFilesByName, String> {
    let files = engine.request(node, DebugRequest { from_us: from.0, to_us: to.0 }, limit).await;
    files.map_err(|error| tiebeam_proto::report::chain(&error))
}

/// Asks for a node's part of the support archive.
#[derive(serde::Serialize, serde::Deserialize)]
pub struct DebugRequest {
    from_us: i64,
    to_us: i64,
}

impl PeerRequest for DebugRequest {
    const ROUTE: Route = Route::get("debug").if_unreadable("the times are numbers");
    type Response = NodeDebugFilesByName;

    async fn serve(self, engine: &Arc<Engine>) -> Result<Self::Response, Refusal> {
        let engine = engine.clone();
        let collect = move || collect_local_files(&engine, Time(self.from_us), Time(self.to_us));
        let files = tokio::task::spawn_blocking(collect).await;
        files.map_err(|_| Refusal(StatusCode::INTERNAL_SERVER_ERROR, "it failed here"))
    }

    fn encode(&self) -> String {
        format!("{}/{}", self.from_us, self.to_us)
    }

    fn decode(text: &str) -> Option<Self> {
        let (from, to) = text.split_once('/')?;
        Some(Self { from_us: from.parse().ok()?, to_us: to.parse().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use tiebeam_testkit::eventually;
    use tiebeamd_store::durable_file::scratch::ScratchFolder;

    #[test]
    fn an_archive_holds_a_folder_per_node_and_five_are_kept() {
        let data = ScratchFolder::new();
        let bundle =
            |text: &str| NodeDebugFilesByName::from([("facts.json".to_owned(), text.to_owned())]);
        for job in 1..=7 {
            let path = data.path().join(FOLDER).join(format!("debug-11.{job}.tar.zst"));
            let bundles = [(11, bundle("eleven")), (12, bundle("twelve"))];
            let bytes =
                write_archive(&path, &bundles, ("{}\n", None), Time(5_000_000)).expect("written");
            assert_eq!(std::fs::metadata(&path).expect("there").len(), bytes);
        }
        let archives = std::fs::read_dir(data.path().join(FOLDER)).expect("the folder").count();
        assert_eq!(archives, ARCHIVES_MAX);
        let last = data.path().join(FOLDER).join("debug-11.7.tar.zst");
        let unpacked = zstd::decode_all(File::open(last).expect("open")).expect("zstd");
        let mut archive = tar::Archive::new(unpacked.as_slice());
        let mut files = Vec::new();
        for entry in archive.entries().expect("tar") {
            let mut entry = entry.expect("an entry");
            let mut text = String::new();
            entry.read_to_string(&mut text).expect("text");
            files.push((entry.path().expect("a name").display().to_string(), text));
        }
        let names: Vec<&str> = files.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["n11/facts.json", "n12/facts.json", "records.jsonl"]);
        assert_eq!(files[1].1, "twelve");
    }

    #[test]
    fn an_archive_stays_although_the_clock_was_ahead_before() {
        let data = ScratchFolder::new();
        let path = |job: usize| data.path().join(FOLDER).join(format!("debug-11.{job}.tar.zst"));
        let ahead = std::time::SystemTime::now() + Duration::from_secs(365 * 86_400);
        for job in 1..=ARCHIVES_MAX {
            write_archive(&path(job), &[], ("{}\n", None), Time(5_000_000)).expect("written");
            let file = File::options().write(true).open(path(job)).expect("open");
            file.set_modified(ahead).expect("a date");
        }
        write_archive(&path(ARCHIVES_MAX + 1), &[], ("{}\n", None), Time(5_000_000))
            .expect("written");
        assert!(path(ARCHIVES_MAX + 1).exists());
        assert_eq!(
            std::fs::read_dir(data.path().join(FOLDER)).expect("the folder").count(),
            ARCHIVES_MAX
        );
    }

    #[test]
    fn an_archive_that_cannot_be_written_leaves_nothing() {
        let data = ScratchFolder::new();
        let path = data.path().join(FOLDER).join("debug-11.1.tar.zst");
        // A directory at the archive's path makes the rename fail.
        std::fs::create_dir_all(path.join("full")).expect("a folder");
        assert!(write_archive(&path, &[], ("{}\n", None), Time(5_000_000)).is_err());
        let left = std::fs::read_dir(data.path().join(FOLDER)).expect("the folder").count();
        assert_eq!(left, 1, "only what was there");
    }

    #[test]
    fn large_records_and_long_jobs_in_the_period_are_included() {
        use tiebeamd_store::history::fixture::{BASE_TIME_US, RecordGenerator, sample_job_record};
        use tiebeamd_store::history::{HistoryStoreOpenOptions, RunningHistoryStore};
        let data = ScratchFolder::new();
        let mut maker = RecordGenerator::new();
        let thread =
            RunningHistoryStore::spawn(&HistoryStoreOpenOptions::in_data_dir(data.path(), None))
                .expect("a history");
        for index in 1..=60 {
            let mut record = sample_job_record(index);
            record["note"] = json!("x".repeat(40_000));
            if index == 55 {
                // This job was submitted long before the others.
                record["stages"]["submitted"] = json!(Time(BASE_TIME_US - 1_000_000));
            }
            if index == 30 {
                // This job ran under a master whose clock was behind.
                let stages = record["stages"].as_object_mut().expect("stages");
                stages.values_mut().for_each(|time| *time = json!(Time(BASE_TIME_US)));
            }
            thread.handle.archive(maker.chain_record(&record)).expect("taken");
        }
        let at = |second: i64| Time(BASE_TIME_US + second * 1_000_000);
        let text = job_records_in_period(&thread.history, at(11), at(59));
        let jobs: Vec<String> = text
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).expect("a record")["job"].to_string())
            .collect();
        let within = (11..=59).rev().filter(|index| *index != 30);
        let expected: Vec<String> = within.map(|index| format!("\"11.{index}\"")).collect();
        assert_eq!(jobs, expected);
        thread.stop().expect("stopped");
    }

    #[test]
    fn unreadable_records_are_listed_and_hide_no_older_ones() {
        use tiebeamd_store::history::fixture::{BASE_TIME_US, RecordGenerator};
        use tiebeamd_store::history::{HistoryStoreOpenOptions, RunningHistoryStore};
        let data = ScratchFolder::new();
        let start = HistoryStoreOpenOptions {
            segment_bytes: 1,
            ..HistoryStoreOpenOptions::in_data_dir(data.path(), None)
        };
        let thread = RunningHistoryStore::spawn(&start).expect("a history");
        for group in RecordGenerator::new().next_jobs(9).chunks(3) {
            group.iter().for_each(|record| thread.handle.archive(record.clone()).expect("taken"));
            thread.handle.wait_until_durable(group[2].link.index).expect("durable");
        }
        // Flip a bit in the middle segment once it is sealed.
        let path = data.path().join("history/00000000000000000004.seg");
        eventually("the segment is sealed", || path.with_extension("idx").exists());
        thread.stop().expect("stopped");
        let mut bytes = std::fs::read(&path).expect("a segment");
        bytes[100] ^= 1;
        std::fs::write(&path, bytes).expect("written");
        let thread = RunningHistoryStore::spawn(&start).expect("a history");
        let text = job_records_in_period(&thread.history, Time(BASE_TIME_US), Time(i64::MAX));
        let lines: Vec<Value> =
            text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        let unreadable = lines.iter().filter(|line| line["unreadable"].is_string()).count();
        // The writer may take a part of a group, so the next segment says where this one ends.
        let begins = |index: &usize| path.with_file_name(format!("{index:020}.seg")).exists();
        let next = (5..=7).find(begins).expect("a later segment");
        assert_eq!((lines.len(), unreadable), (9, next - 4), "{text}");
        assert_eq!(lines[8]["job"], "11.1");
        thread.stop().expect("stopped");
    }
}
