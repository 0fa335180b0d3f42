//! Checks a folder of job files offline: without the daemon, its index, or any key.
//!
//! For each day, the directory holds job files (`yyyy/mm/dd/<id>.yaml`) and a `chain.jsonl` with
//! one line per record archived that day. The lines of all days must form one unbroken hash chain.
//! Every job file, and every addendum in it, must have the hash that its line lists. A job without
//! a file is counted as pruned, unless `bounds.json` requires that file.
//!
//! If a job's file is gone, the hash in its line cannot be recomputed. `proof.jsonl` holds a second
//! hash chain over record digests ([`tiebeam_proto::proof`]), in which every link can still be
//! recomputed. Neither chain reveals a truncated end, or a chain that was rebuilt from some record
//! on. A signed checkpoint that was kept elsewhere reveals both.
//!
//! [`verify_bundle`] does the same for a support bundle. `tiebeam verify` calls this module.

mod hash_chain_segments;
mod signed_history_checkpoints;

pub use signed_history_checkpoints::{SignedFolderReport, read_checkpoints};
pub use tiebeam_history::bundle::{BundleHeader, BundleProblem, BundleReport, verify_bundle};
pub use tiebeam_history::checkpoint_verification::SignedTo;
pub use tiebeam_proto::checkpoint::{Checkpoint, SignedCheckpoint};

use hash_chain_segments::{HashChainSegmentCollector, HistoryHashChainVerification};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use tiebeam_history::checkpoint_verification::SignedCheckpointVerifier;
use tiebeam_proto::canonical;
use tiebeam_proto::chain::{self, ChainLine, Hash, LINES_NAME};
use tiebeam_proto::jobfile;
use tiebeam_proto::jobfile::bounds::{self, Bounds};
use tiebeam_proto::proof::{self, ProofLine};

/// The maximum depth of the search for day directories.
const DEPTH_MAX: usize = 4;

/// The most problems that a report lists. All are counted.
const PROBLEMS_MAX: usize = 100;

/// The most ids of jobs without a file that a report lists.
const MISSING_MAX: usize = 20;

/// A mismatch between the files and the hash chains.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FolderProblem {
    /// The record's index, if known. Problems are sorted by it.
    pub index: Option<u64>,
    /// The file.
    pub path: PathBuf,
    /// The line number, starting at 1, or 0 for the whole file.
    pub line: u64,
    /// A description of the problem.
    pub what: String,
}

impl std::fmt::Display for FolderProblem {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}", self.path.display())?;
        if self.line > 0 {
            write!(out, ":{}", self.line)?;
        }
        write!(out, ": {}", self.what)
    }
}

/// The result of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FolderReport {
    /// The total number of hash chain lines in all `chain.jsonl` files.
    pub lines: u64,
    /// The number of job files whose hash matches the hash chain.
    pub files: u64,
    /// Jobs in the chain that have no file any more.
    pub pruned: u64,
    /// The ids of the first `MISSING_MAX` jobs in the chain that have no file. Pruning removes the
    /// oldest files first, so a missing file among newer ones was deleted by something else.
    pub missing: Vec<String>,
    /// The index of the first record. If it is not 1, older records were removed.
    pub from: u64,
    /// The index of the last record.
    pub to: u64,
    /// The hash of the last record, in text form.
    pub head: String,
    /// The index of the first record in `proof.jsonl`, or 0 if there is no such file. That file
    /// holds a second hash chain, which can be recomputed even for records whose job files are
    /// gone.
    pub computed_from: u64,
    /// The last hash of the second hash chain (`proof.jsonl`), in text form. Empty if there is no
    /// second chain.
    pub computed_head: String,
    /// The number of job files from which a command's output or the whole record was erased.
    pub erased: u64,
    /// The number of problems.
    pub problem_count: u64,
    /// The first problems, in chain order.
    pub problems: Vec<FolderProblem>,
}

/// A job file whose record matches the chain hash stored in the same file.
struct HashVerifiedJobYamlFile {
    path: PathBuf,
    job: String,
    hashes: (Hash, Hash),
    matched: bool,
    /// The record's digest, or `None` if the whole record was erased.
    digest: Option<Hash>,
    /// Two flags: whether `proof.jsonl` (the hash chain over record digests) must have a line for
    /// this record, and whether that line was found.
    proven: (bool, bool),
}

/// An addendum in a job file: information appended after the job's record was archived.
struct JobFileAddendum {
    canonical: Vec<u8>,
    is_erased: bool,
    /// Whether a chain line matches this addendum.
    matched: bool,
}

#[derive(Default)]
struct JobFileFolderVerifier {
    report: FolderReport,
    /// The valid job files, by record index.
    files: BTreeMap<u64, HashVerifiedJobYamlFile>,
    /// Records whose file exists but does not match its hash.
    edited: BTreeSet<u64>,
    /// Per job: the addenda in its file.
    addenda: BTreeMap<String, Vec<JobFileAddendum>>,
    /// Maps the record index of each addendum (a late addition to a job's record) to the job's id
    /// and the addendum's digest. The digest is `None` unless the job file has an addendum that
    /// matches the line in `chain.jsonl`.
    addendum_jobs: BTreeMap<u64, (String, Option<Hash>)>,
    bounds: Bounds,
    /// The start of the second hash chain (`proof.jsonl`): its first record index, and the
    /// preceding hash.
    proof_start: Option<(u64, Hash)>,
    chain: HashChainSegmentCollector,
    second: HashChainSegmentCollector,
    checkpoints: SignedCheckpointVerifier,
    problems: Vec<FolderProblem>,
}

/// Checks a folder.
///
/// # Errors
/// A file or directory cannot be read.
pub fn verify_folder(folder: &Path) -> io::Result<FolderReport> {
    verify_signed_folder(folder, &[]).map(|report| report.folder)
}

/// Checks a folder, and reports up to which record signed checkpoints cover it. `known` are
/// checkpoints that were kept outside the cluster.
///
/// # Errors
/// A file or directory cannot be read.
pub fn verify_signed_folder(
    folder: &Path,
    known: &[SignedCheckpoint],
) -> io::Result<SignedFolderReport> {
    let mut check = JobFileFolderVerifier::default();
    // Read the signed checkpoints before the hash chain files. A running daemon may add to both
    // during this check, and a checkpoint that was read later could cover records that this check
    // has not seen.
    let newest_signed = check.load_checkpoints(folder, known)?;
    // `bounds.json` gives the range of records whose job files must exist, and a running daemon may
    // change it during this check. The daemon writes a file before it raises the upper bound
    // `files_to`, and raises the lower bounds before it deletes a file. So read `files_to` before
    // listing the directory, and the lower bounds afterwards.
    let files_to = read_job_file_bounds(folder).unwrap_or_default().files_to;
    let mut paths = Vec::new();
    collect_files(folder, DEPTH_MAX, &mut paths)?;
    paths.sort();
    let named = |path: &Path, name: &str| path.file_name().is_some_and(|own| own == name);
    for path in paths.iter().filter(|path| path.extension().is_some_and(|e| e == "yaml")) {
        check.check_job_file(path)?;
    }
    match read_job_file_bounds(folder) {
        Some(bounds) => check.bounds = Bounds { files_to, ..bounds },
        None => check.add_problem(None, &folder.join(bounds::NAME), 0, "it holds no bounds"),
    }
    let second: Vec<_> = paths.iter().filter(|path| named(path, proof::LINES_NAME)).collect();
    check.proof_start = second.iter().filter_map(|path| read_digest_chain_start(path)).min();
    for path in paths.iter().filter(|path| named(path, LINES_NAME)) {
        check.check_chain_file(path)?;
    }
    check.check_chain_continuity();
    for path in second {
        check.check_digest_chain_file(path)?;
    }
    check.check_digest_chain_continuity();
    check.report_files_not_in_chain();
    let signed_to = check.check_checkpoints(folder, newest_signed);
    Ok(SignedFolderReport { folder: check.into_report(), signed_to })
}

/// Reads `bounds.json`, which says which job files must exist. Returns the defaults if the file
/// cannot be read, and `None` if it is malformed.
fn read_job_file_bounds(folder: &Path) -> Option<Bounds> {
    let text = fs::read(folder.join(bounds::NAME));
    text.map_or(Some(Bounds::default()), |text| serde_json::from_slice(&text).ok())
}

fn read_digest_chain_start(path: &Path) -> Option<(u64, Hash)> {
    let line = BufReader::new(File::open(path).ok()?).lines().next()?.ok()?;
    ProofLine::parse(line.as_bytes()).map(|(index, previous, _)| (index, previous))
}

fn collect_files(folder: &Path, depth: usize, paths: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        let hidden = entry.file_name().to_string_lossy().starts_with('.');
        if kind.is_dir() && depth > 0 && !hidden {
            collect_files(&entry.path(), depth - 1, paths)?;
        } else if kind.is_file() && !hidden {
            paths.push(entry.path());
        }
    }
    Ok(())
}

impl JobFileFolderVerifier {
    fn add_problem(&mut self, index: Option<u64>, path: &Path, line: u64, what: impl Into<String>) {
        self.report.problem_count += 1;
        let problem = FolderProblem { index, path: path.to_owned(), line, what: what.into() };
        let at = self.problems.partition_point(|other| *other < problem);
        self.problems.insert(at, problem);
        self.problems.truncate(PROBLEMS_MAX);
    }

    /// Reads a job file, and checks its record against the chain hash stored in the same file.
    fn check_job_file(&mut self, path: &Path) -> io::Result<()> {
        let bytes = match fs::read(path) {
            // A running daemon may have pruned the file since the listing.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            read => read?,
        };
        let parsed = match std::str::from_utf8(&bytes).map(jobfile::parse) {
            Ok(Ok(parsed)) => parsed,
            Ok(Err(error)) => {
                self.add_problem(None, path, 0, format!("{error}"));
                return Ok(());
            }
            Err(_) => {
                self.add_problem(None, path, 0, "it is not UTF-8");
                return Ok(());
            }
        };
        let Some(link) = parsed.link else {
            self.add_problem(None, path, 0, "it has no `chain`");
            return Ok(());
        };
        let index = Some(link.index);
        let form = canonical::to_vec(&parsed.record);
        let is_erased = proof::is_erased(&parsed.record);
        self.report.erased += u64::from(is_erased || parsed.addenda.iter().any(proof::is_erased));
        if !is_erased && !chain::holds(&link, &form) {
            self.edited.insert(link.index);
            let what = "its record has not the hash that it names: it was edited";
            self.add_problem(index, path, 0, what);
            return Ok(());
        }
        let stem = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        if parsed.record["job"] != *stem {
            self.add_problem(
                index,
                path,
                0,
                "it holds the record of another job than its name says",
            );
        }
        if proof::is_tombstone(&parsed.record) && !parsed.addenda.is_empty() {
            self.add_problem(
                index,
                path,
                0,
                "its record is erased whole, but it still has addenda",
            );
        }
        let hash = |text| chain::from_text(text).unwrap_or(chain::GENESIS);
        let job = stem.to_owned();
        let file = HashVerifiedJobYamlFile {
            path: path.to_owned(),
            job,
            hashes: (hash(&link.previous), hash(&link.this)),
            matched: false,
            digest: (!proof::is_tombstone(&parsed.record)).then(|| proof::digest(&form)),
            // Decide whether `proof.jsonl` (the hash chain over record digests) must list this
            // record. Records from old daemon versions are exempt, because those versions did not
            // write that file. A record is required there if it was erased or has the field `log`.
            // Only versions that write `proof.jsonl` set that field.
            proven: (is_erased || !parsed.record["log"].is_null(), false),
        };
        if let Some(other) = self.files.insert(link.index, file) {
            let what = format!("{} has the same place in the chain", other.path.display());
            self.add_problem(index, path, 0, what);
        }
        self.register_job_addenda(stem, &parsed.addenda);
        Ok(())
    }

    fn register_job_addenda(&mut self, job: &str, addenda: &[serde_json::Value]) {
        if addenda.is_empty() {
            return;
        }
        let unmatched = |addendum| JobFileAddendum {
            canonical: canonical::to_vec(addendum),
            is_erased: proof::is_erased(addendum),
            matched: false,
        };
        self.addenda.insert(job.to_owned(), addenda.iter().map(unmatched).collect());
    }

    fn check_chain_file(&mut self, path: &Path) -> io::Result<()> {
        self.chain.start_new_segment();
        for_each_line(path, |number, bytes| {
            let line = ChainLine::parse(bytes);
            let hashes = line.as_ref().and_then(|line| {
                chain::from_text(&line.previous).zip(chain::from_text(&line.this))
            });
            let (Some(line), Some(hashes)) = (line, hashes) else {
                return self.add_problem(None, path, number, "it is no line of a chain");
            };
            self.report.lines += 1;
            self.check_line_against_job_file(path, number, &line, hashes);
            let is_before = |(first, _): &(u64, Hash)| first.checked_sub(1) == Some(line.index);
            if let Some((first, _)) =
                self.proof_start.filter(|one| is_before(one) && one.1 != hashes.1)
            {
                self.add_problem(
                    Some(first),
                    path,
                    number,
                    "the second chain does not begin behind it",
                );
            }
            if let Some(what) = self.chain.append_link((path, number), line.index, hashes) {
                self.add_problem(Some(line.index), path, number, what);
            }
        })
    }

    /// Recomputes the links in one `proof.jsonl` file (the second hash chain), and compares its
    /// digests with the job files.
    fn check_digest_chain_file(&mut self, path: &Path) -> io::Result<()> {
        self.second.start_new_segment();
        for_each_line(path, |number, bytes| {
            let Some((index, previous, digest)) = ProofLine::parse(bytes) else {
                return self.add_problem(None, path, number, "it is no line of the second chain");
            };
            // Skip records that `chain.jsonl` does not list yet. A running node appends each record
            // to `proof.jsonl` first, so that file can be ahead.
            if index > self.report.to {
                return;
            }
            let hashes = (previous, proof::link(&previous, &digest));
            self.checkpoints.add_link(index, &hashes.1);
            if let Some(what) = self.second.append_link((path, number), index, hashes) {
                self.add_problem(Some(index), path, number, what);
            }
            if let Some(at) = self.find_digest_mismatch(index, &digest) {
                self.add_problem(
                    Some(index),
                    &at,
                    0,
                    "the second chain has another record in its place",
                );
            }
        })
    }

    /// Compares the record or addendum at `index` with `digest`, which comes from the second hash
    /// chain (`proof.jsonl`). Returns the path of its job file if the digests differ.
    fn find_digest_mismatch(&mut self, index: u64, digest: &Hash) -> Option<PathBuf> {
        if let Some(file) = self.files.get_mut(&index) {
            file.proven.1 = true;
            return file.digest.is_some_and(|own| own != *digest).then(|| file.path.clone());
        }
        let (job, here) = self.addendum_jobs.get(&index)?;
        for addendum in self.addenda.get_mut(job).into_iter().flatten() {
            addendum.matched |= addendum.is_erased && proof::digest(&addendum.canonical) == *digest;
        }
        here.filter(|here| here != digest)?;
        let file = self.files.values().find(|filed| filed.job == *job);
        file.map(|filed| filed.path.clone())
    }

    /// Compares a chain line with the job file that it refers to.
    fn check_line_against_job_file(
        &mut self,
        path: &Path,
        number: u64,
        line: &ChainLine,
        (previous, this): (Hash, Hash),
    ) {
        let index = Some(line.index);
        let job = line.job.as_deref();
        match line.kind.as_str() {
            "addendum" => {
                let late = job.and_then(|job| self.addenda.get_mut(job)).into_iter().flatten();
                let mut digest = None;
                for late in late.filter(|late| chain::hash(&previous, &late.canonical) == this) {
                    (late.matched, digest) = (true, Some(proof::digest(&late.canonical)));
                }
                self.addendum_jobs.insert(line.index, (job.unwrap_or_default().to_owned(), digest));
            }
            "read" | "modify" | "act" => match self.files.get_mut(&line.index) {
                None if self.edited.contains(&line.index) => {}
                None if self.bounds.demand(line.index, line.kind == "read") => {
                    let job = job.unwrap_or_default();
                    let what = format!("the file of job {job} was removed; other nodes have it");
                    self.add_problem(index, path, number, what);
                }
                None => {
                    self.report.pruned += 1;
                    if self.report.missing.len() < MISSING_MAX {
                        self.report.missing.extend(job.map(str::to_owned));
                    }
                }
                Some(filed) if filed.hashes == (previous, this) && Some(&*filed.job) == job => {
                    filed.matched = true;
                    self.report.files += 1;
                }
                Some(filed) => {
                    filed.matched = true;
                    let what = format!("{} is not the file of this line", filed.path.display());
                    self.add_problem(index, path, number, what);
                }
            },
            _ => {}
        }
    }

    /// Checks that the lines of all daily `chain.jsonl` files form one unbroken hash chain.
    fn check_chain_continuity(&mut self) {
        let HistoryHashChainVerification { from, to, head, findings } =
            std::mem::take(&mut self.chain).merge_and_verify_segments();
        (self.report.from, self.report.to, self.report.head) = (from, to, chain::to_text(&head));
        for (index, path, line, what) in findings {
            self.add_problem(Some(index), &path, line, what);
        }
    }

    /// Checks that the lines of all `proof.jsonl` files form one hash chain. That chain must lie
    /// within the range of `chain.jsonl`, and end with the same record.
    fn check_digest_chain_continuity(&mut self) {
        let second = std::mem::take(&mut self.second).merge_and_verify_segments();
        let to = self.report.to;
        for (index, path, line, what) in second.findings {
            self.add_problem(Some(index), &path, line, what);
        }
        if (1..self.report.from).contains(&second.from) {
            let what = format!("record {} has a line in the second chain only", second.from);
            self.add_problem(Some(second.from), Path::new(LINES_NAME), 0, what);
        }
        self.report.computed_from = second.from;
        if second.from > 0 {
            self.report.computed_head = chain::to_text(&second.head);
        }
        if second.from > 0 && second.to < to {
            let what = format!("the second chain ends with record {}, before the first", second.to);
            self.add_problem(Some(second.to + 1), Path::new(proof::LINES_NAME), 0, what);
        }
    }

    /// Reports job files and addenda that no chain line refers to.
    fn report_files_not_in_chain(&mut self) {
        for (index, file) in std::mem::take(&mut self.files) {
            if !file.matched {
                self.add_problem(Some(index), &file.path, 0, "no line of the chain speaks of it");
            }
            if file.proven == (true, false) {
                let what = "no line of the second chain speaks of it";
                self.add_problem(Some(index), &file.path, 0, what);
            }
            let late = self.addenda.get(&file.job);
            if late.is_some_and(|late| late.iter().any(|late| !late.matched)) {
                let what = "an addendum in it has no line in the chain";
                self.add_problem(Some(index), &file.path, 0, what);
            }
        }
    }

    fn into_report(mut self) -> FolderReport {
        self.report.problems = self.problems;
        self.report
    }
}

/// Calls `take` with the number and the bytes of each line of a file.
fn for_each_line(path: &Path, mut take: impl FnMut(u64, &[u8])) -> io::Result<()> {
    let mut reader = BufReader::new(File::open(path)?);
    let mut bytes = Vec::new();
    let mut number = 0;
    while reader.read_until(b'\n', &mut bytes)? > 0 {
        number += 1;
        // A line without a newline is incomplete, so it is passed on as empty.
        take(number, bytes.strip_suffix(b"\n").unwrap_or_default());
        bytes.clear();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use std::sync::atomic::{AtomicU32, Ordering};
    use tiebeam_proto::chain::Head;
    use tiebeam_proto::record::ChainLink;

    /// A temporary directory that is removed on drop.
    struct VerifyTempDir(PathBuf);

    impl VerifyTempDir {
        fn new() -> VerifyTempDir {
            static COUNT: AtomicU32 = AtomicU32::new(0);
            let nth = COUNT.fetch_add(1, Ordering::Relaxed);
            let name = format!("tiebeam-verify-{}-{nth}", std::process::id());
            let path = std::env::temp_dir().join(name);
            fs::create_dir_all(&path).unwrap();
            VerifyTempDir(path)
        }

        fn path(&self) -> &Path {
            &self.0
        }
    }

    impl Drop for VerifyTempDir {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    /// A record with its link in the chain.
    struct LinkedRecord {
        record: Value,
        link: ChainLink,
        kind: &'static str,
        job: Option<String>,
    }

    impl LinkedRecord {
        fn line(&self) -> String {
            let line = ChainLine {
                index: self.link.index,
                kind: self.kind.to_owned(),
                job: self.job.clone(),
                previous: self.link.previous.clone(),
                this: self.link.this.clone(),
            };
            line.to_line()
        }

        fn text(&self, addenda: &[Value]) -> String {
            jobfile::render(&self.record, addenda, Some(&self.link))
        }
    }

    /// Makes the records of a chain.
    struct TestChainBuilder(Head);

    impl TestChainBuilder {
        fn link(&mut self, kind: &'static str, job: Option<String>, record: Value) -> LinkedRecord {
            let link = self.0.extend(&canonical::to_vec(&record));
            LinkedRecord { record, link, kind, job }
        }

        /// Appends the job `11.<index>`. All jobs have the same user.
        fn job(&mut self) -> LinkedRecord {
            let job = format!("11.{}", self.0.index + 1);
            let record = json!({
                "format": 1, "job": job, "name": "config_set", "kind": "modify", "user": "admin",
                "request": {"bytes": 320, "path": "/"}, "result": {"result_code": 0},
            });
            self.link("modify", Some(job), record)
        }

        fn audit(&mut self) -> LinkedRecord {
            let record = json!({"format": 1, "audit": "login_failed", "user": "bob", "count": 1});
            self.link("audit", None, record)
        }

        fn addendum(&mut self, job: &str) -> LinkedRecord {
            let record = json!({"format": 1, "addendum": job, "note": "it ended"});
            self.link("addendum", Some(job.to_owned()), record)
        }
    }

    /// Writes 20 jobs, an audit record, an addendum to job 11.3, and job 11.23. They span two days
    /// and overlap around midnight. Job 11.5 is pruned.
    fn write_history() -> (VerifyTempDir, PathBuf, PathBuf) {
        let folder = VerifyTempDir::new();
        let mut maker = TestChainBuilder(Head::EMPTY);
        let mut records: Vec<LinkedRecord> = (0..20).map(|_| maker.job()).collect();
        records.extend([maker.audit(), maker.addendum("11.3"), maker.job()]);
        let days = ["2026/11/20", "2026/11/21"].map(|day| folder.path().join(day));
        days.iter().for_each(|day| fs::create_dir_all(day).unwrap());
        let mut lines = [String::new(), String::new()];
        for record in &records {
            let index = record.link.index;
            lines[usize::from(index > 10 && index != 12)].push_str(&record.line());
            let addenda = if index == 3 { vec![records[21].record.clone()] } else { Vec::new() };
            if record.kind == "modify" && index != 5 {
                let day = &days[usize::from(index > 9)];
                fs::write(day.join(format!("11.{index}.yaml")), record.text(&addenda)).unwrap();
            }
        }
        for (day, text) in days.iter().zip(&lines) {
            fs::write(day.join(LINES_NAME), text).unwrap();
        }
        let [first, second] = days;
        (folder, first, second)
    }

    fn first_problem(folder: &VerifyTempDir) -> String {
        let report = verify_folder(folder.path()).unwrap();
        let problem = report.problems.first().map(ToString::to_string).unwrap_or_default();
        problem.replace(&format!("{}/", folder.path().display()), "")
    }

    fn edit(path: &Path, change: impl FnOnce(Vec<&str>) -> Vec<&str>) {
        let text = fs::read_to_string(path).unwrap();
        let lines: String = change(text.split_inclusive('\n').collect()).concat();
        fs::write(path, lines).unwrap();
    }

    #[test]
    fn an_intact_folder_has_no_problem() {
        let (folder, ..) = write_history();
        let report = verify_folder(folder.path()).unwrap();
        assert_eq!((report.lines, report.from, report.to), (23, 1, 23));
        assert_eq!((report.files, report.pruned), (20, 1), "{report:?}");
        assert_eq!(report.problems, []);
    }

    #[test]
    fn a_file_that_was_pruned_meanwhile_is_no_error() {
        let (folder, ..) = write_history();
        let mut check = JobFileFolderVerifier::default();
        check.check_job_file(&folder.path().join("2026/11/20/11.5.yaml")).unwrap();
        assert_eq!((check.report.problem_count, check.files.len()), (0, 0));
    }

    #[test]
    fn an_edited_job_file_is_named() {
        for (from, to) in [
            ("user: admin", "user: mallory"),
            ("bytes: 320", "bytes: 321"),
            ("chain: {index: 4,", "chain: {index: 9,"),
            ("format: 1\n", "format: 1\nuser: mallory\n"),
            ("chain:", "chains:"),
        ] {
            let (folder, first, _) = write_history();
            let path = first.join("11.4.yaml");
            let text = fs::read_to_string(&path).unwrap();
            assert!(text.contains(from), "{text}");
            fs::write(&path, text.replacen(from, to, 1)).unwrap();
            assert!(first_problem(&folder).contains("11.4.yaml"), "{from}");
            let is_there = from.starts_with("user") || from.starts_with("bytes");
            let pruned = verify_folder(folder.path()).unwrap().pruned;
            // The fixture already has one pruned job.
            assert!(pruned == 1 || !is_there, "{from}: {pruned}");
        }
        // A file that is self-consistent, but holds a different record than the chain.
        let (folder, first, _) = write_history();
        let mut forger = TestChainBuilder(Head::EMPTY);
        forger.audit();
        (0..2).for_each(|_| drop(forger.job()));
        fs::write(first.join("11.4.yaml"), forger.job().text(&[])).unwrap();
        assert!(first_problem(&folder).starts_with("2026/11/20/chain.jsonl:4:"));
        // A file stored under another job's name.
        fs::copy(first.join("11.6.yaml"), first.join("11.4.yaml")).unwrap();
        assert!(first_problem(&folder).contains("11.4.yaml"));
    }

    /// The manual's example must verify, because third parties implement the format from it.
    #[test]
    fn the_manual_example_verifies() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../daemon/docs/evidence.md");
        // A packaged crate does not include the manual.
        let Ok(text) = fs::read_to_string(page) else { return };
        let block = |kind: &str, nth: usize| {
            let rest = text.split(kind).nth(nth).expect("the page has an example");
            rest.split("```").next().unwrap_or_default().to_owned()
        };
        let folder = VerifyTempDir::new();
        let day = folder.path().join("2026/12/23");
        fs::create_dir_all(&day).unwrap();
        fs::write(day.join("11.984.yaml"), block("```yaml\n", 1)).unwrap();
        fs::write(day.join(LINES_NAME), block("```text\n", 1)).unwrap();
        fs::write(day.join(proof::LINES_NAME), block("```text\n", 2)).unwrap();
        let report = verify_folder(folder.path()).unwrap();
        assert_eq!((report.lines, report.files, report.computed_from), (2, 1, 812));
        assert_eq!(report.problems, [], "{report:?}");
    }

    #[test]
    fn files_with_the_same_index_are_both_named() {
        let (folder, first, _) = write_history();
        fs::copy(first.join("11.4.yaml"), first.join("11.4-copy.yaml")).unwrap();
        let report = verify_folder(folder.path()).unwrap();
        let of_two = report
            .problems
            .iter()
            .map(ToString::to_string)
            .find(|problem| problem.contains("has the same place in the chain"));
        let of_two = of_two.unwrap();
        assert!(of_two.contains("/11.4.yaml") && of_two.contains("/11.4-copy.yaml"), "{of_two}");
    }

    #[test]
    fn an_edited_addendum_is_named() {
        let (folder, first, _) = write_history();
        let path = first.join("11.3.yaml");
        let text = fs::read_to_string(&path).unwrap();
        fs::write(&path, text.replace("note: it ended", "note: it failed")).unwrap();
        assert!(first_problem(&folder).starts_with("2026/11/20/11.3.yaml: an addendum"));
    }

    #[test]
    fn a_removed_reordered_doubled_or_changed_line_is_named() {
        let (folder, first, _) = write_history();
        edit(&first.join(LINES_NAME), |mut lines| {
            lines.remove(4);
            lines
        });
        let problem = first_problem(&folder);
        assert!(problem.starts_with("2026/11/20/chain.jsonl:5: the lines of records 5 to 5 "));

        let (folder, first, _) = write_history();
        edit(&first.join(LINES_NAME), |mut lines| {
            lines.swap(4, 6);
            lines
        });
        assert!(first_problem(&folder).starts_with("2026/11/20/chain.jsonl:"));

        let (folder, first, _) = write_history();
        edit(&first.join(LINES_NAME), |mut lines| {
            lines.insert(2, lines[1]);
            lines
        });
        assert!(
            first_problem(&folder).starts_with("2026/11/20/chain.jsonl:3: record 2 comes after")
        );

        let (folder, first, _) = write_history();
        let path = first.join(LINES_NAME);
        let text = fs::read_to_string(&path).unwrap();
        fs::write(&path, text.replacen("\"kind\":", "\"king\":", 1)).unwrap();
        assert!(first_problem(&folder).starts_with("2026/11/20/chain.jsonl:1: it is no line"));

        // Remove the chain file of an entire day.
        let (folder, first, _) = write_history();
        fs::remove_file(first.join(LINES_NAME)).unwrap();
        let report = verify_folder(folder.path()).unwrap();
        assert_eq!(report.from, 11);
        assert!(first_problem(&folder).contains("2026/11/20/11."));
    }
}
