//! A support bundle that `--from` reads in place of a cluster.
//!
//! The bundle is verified before anything is read from it. It is then scanned from its end, so
//! memory does not grow with its size.

use crate::cli::output::cli_error::CliError;
use crate::cli::session::CliSession;
use crate::verify::{BundleReport, SignedCheckpoint, read_checkpoints, verify_bundle};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{self, BufReader};
use std::ops::{ControlFlow, Range};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use tiebeam_history::content_filter::HistorySearchHit;
use tiebeam_history::export_line::HistoryExportLine;
use tiebeam_history::index_fields::HistoryRecordIndexFields;
use tiebeam_history::search_request::HistorySearchRequest;
use tiebeam_proto::time::Time;

const CHUNK_BYTES: usize = 1 << 20;

/// The options of a command that can read a bundle.
#[derive(clap::Args, Clone, Debug)]
pub struct SupportBundleInputArgs {
    /// Read from this support bundle, written by `history export --bundle`, instead of a cluster
    #[arg(long, value_name = "FILE")]
    pub from: Option<PathBuf>,
    /// Verify the bundle against the signed checkpoints in this file, which is saved output of
    /// `tiebeam history checkpoint`
    #[arg(long, value_name = "FILE", requires = "from")]
    known: Option<PathBuf>,
}

impl SupportBundleInputArgs {
    /// Opens the bundle, if one is named, and says on standard error what it covers.
    ///
    /// # Errors
    /// The bundle cannot be read, or does not verify.
    pub fn open(&self, session: &CliSession) -> Result<Option<SupportBundleReader>, CliError> {
        let Some(path) = &self.from else { return Ok(None) };
        let bundle =
            SupportBundleReader::open_unchecked(path, &load_known(self.known.as_deref())?)?;
        let BundleReport { header, problems, signed_to, .. } = &bundle.report;
        if let Some(problem) = problems.first() {
            let place = format_place(path, problem.line);
            return Err(CliError::Failed {
                message: format!("the bundle is refused: {place}: {}", problem.what),
                hint: Some(format!("`tiebeam verify {}` lists all problems", path.display())),
            });
        }
        let (first, last) = bundle.period();
        let [first, last] = [first, last].map(|time| session.screen.format_time(&time.to_string()));
        let signed = match signed_to {
            Some(signed) => format!("signed up to record {}", signed.index),
            None => "not signed".to_owned(),
        };
        session.print_note_to_stderr(&format!(
            "the bundle has records {} to {}, from {first} to {last}; {signed}",
            header.from, header.to
        ));
        // An unsigned record can claim any time and subject, so it casts doubt on every answer.
        let first_unsigned = signed_to.as_ref().map_or(header.from, |signed| signed.index + 1);
        if first_unsigned <= header.to {
            session.print_warnings(vec![format!(
                "this answer is not proven: records {first_unsigned} to {} are not signed, and \
                 may have been changed",
                header.to
            )]);
        }
        Ok(Some(bundle))
    }
}

/// Reads the signed history checkpoints from the file that the option `--known` names. Returns an
/// empty list if no file is named.
///
/// # Errors
/// The file cannot be read, or holds no checkpoint.
pub fn load_known(path: Option<&Path>) -> Result<Vec<SignedCheckpoint>, CliError> {
    path.map_or(Ok(Vec::new()), |path| read_checkpoints(path).map_err(read_error(path)))
}

/// Formats a location as `path:line`, or as `path` alone if `line` is 0.
pub fn format_place(path: &Path, line: u64) -> String {
    match line {
        0 => path.display().to_string(),
        line => format!("{}:{line}", path.display()),
    }
}

fn read_error(path: &Path) -> impl FnOnce(io::Error) -> CliError {
    move |source| CliError::File { what: "read", path: path.to_owned(), source }
}

/// A record of a bundle.
pub struct SupportBundleHistoryRecord<'a> {
    /// The parsed fields of the JSON line.
    pub line: HistoryExportLine<'a>,
    /// The record as canonical JSON, which is the input of its hash in the history's hash chain.
    pub canonical: &'a [u8],
    /// The line's byte range in the file.
    pub position: Range<u64>,
}

/// A bundle that was verified.
#[derive(Debug)]
pub struct SupportBundleReader {
    path: PathBuf,
    file: File,
    /// The result of the bundle's verification.
    pub report: BundleReport,
}

impl SupportBundleReader {
    /// Opens and verifies a bundle. The caller must look at the report's problems.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn open_unchecked(
        path: &Path,
        known: &[SignedCheckpoint],
    ) -> Result<SupportBundleReader, CliError> {
        let file = File::open(path).map_err(read_error(path))?;
        if !file.metadata().map_err(read_error(path))?.is_file() {
            let text = format!("{} is not a file", path.display());
            return Err(CliError::usage_with_hint(text, "a bundle is read twice: save it first"));
        }
        let report = verify_bundle(&mut BufReader::with_capacity(CHUNK_BYTES, &file), known);
        Ok(SupportBundleReader {
            path: path.to_owned(),
            file,
            report: report.map_err(read_error(path))?,
        })
    }

    /// The times of the earliest and the latest record.
    pub fn period(&self) -> (Time, Time) {
        self.report.period.unwrap_or_default()
    }

    /// Calls `visit` for each record, newest first. If `visit` returns `Break`, the scan stops and
    /// returns that value.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn visit_backwards<T>(
        &self,
        mut visit: impl FnMut(SupportBundleHistoryRecord<'_>) -> ControlFlow<T>,
    ) -> Result<Option<T>, CliError> {
        let mut start = self.file.metadata().map_err(read_error(&self.path))?.len();
        // The file is read backwards in chunks. This buffer begins at the file offset `start`, and
        // holds the bytes that have been read but not yet passed to `visit`.
        let mut unvisited = Vec::new();
        while start > 0 {
            let from = start.saturating_sub(CHUNK_BYTES.max(unvisited.len()) as u64);
            unvisited.splice(0..0, self.read_bytes(from..start)?);
            start = from;
            // Visit the buffered lines from last to first, finding each by the newline before it.
            // Only the file's first line has no such newline, and that line is a header, not a
            // record.
            let mut end = unvisited.len();
            while let Some(newline) = memchr::memrchr(b'\n', &unvisited[..end]) {
                let position = start + newline as u64 + 1..start + end as u64;
                if let Some(line) = HistoryExportLine::parse(&unvisited[newline + 1..end])
                    && let Some(canonical) = line.canonical()
                    && let ControlFlow::Break(result) =
                        visit(SupportBundleHistoryRecord { line, canonical, position })
                {
                    return Ok(Some(result));
                }
                end = newline;
            }
            unvisited.truncate(end);
        }
        Ok(None)
    }

    /// The bytes at a [`SupportBundleHistoryRecord::position`].
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read_bytes(&self, position: Range<u64>) -> Result<Vec<u8>, CliError> {
        let mut bytes = vec![0; (position.end - position.start) as usize];
        self.file.read_exact_at(&mut bytes, position.start).map_err(read_error(&self.path))?;
        Ok(bytes)
    }

    /// Visits the records that `job_history` would find, newest first.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn search<T>(
        &self,
        request: &HistorySearchRequest,
        mut visit: impl FnMut(
            &SupportBundleHistoryRecord<'_>,
            &HistoryRecordIndexFields,
            HistorySearchHit,
        ) -> ControlFlow<T>,
    ) -> Result<Option<T>, CliError> {
        self.visit_backwards(|record| {
            let Some(found) = request.match_record(record.canonical) else {
                return ControlFlow::Continue(());
            };
            let fields = HistoryRecordIndexFields::from_json(record.canonical);
            if !request.filter.matches(&fields, None) {
                return ControlFlow::Continue(());
            }
            visit(&record, &fields, found)
        })
    }

    /// A job's record, with its addenda if it has any.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn job_record(&self, id: &str) -> Result<Option<Value>, CliError> {
        let mut request = HistorySearchRequest::default();
        request.filter.job = Some(id.to_owned());
        let mut addenda = Vec::new();
        let mut job = self.search(&request, |record, fields, _| {
            let parsed: Value = serde_json::from_slice(record.canonical).unwrap_or_default();
            if fields.job_id().is_some() {
                return ControlFlow::Break(parsed);
            }
            addenda.insert(0, parsed);
            ControlFlow::Continue(())
        })?;
        if let Some(job) = job.as_mut().filter(|_| !addenda.is_empty()) {
            job["addenda"] = json!(addenda);
        }
        Ok(job)
    }
}
