//! `tiebeam verify`: checks that archived job history was not altered. It verifies the hash chains
//! and signed checkpoints of a folder of job files, or of a support bundle.

use super::subcommand_trait::RunnableSubcommand;
use crate::cli::args::time_parsing::parse_time;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::{OutputSettings, TextColour};
use crate::cli::session::CliSession;
use crate::cli::session::support_bundle_reader::{SupportBundleReader, load_known};
use crate::verify::{
    BundleProblem, BundleReport, FolderProblem, FolderReport, SignedTo, verify_signed_folder,
};
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::path::PathBuf;

/// Verify a directory of job files or a bundle offline, without a daemon or a key
///
/// Follows the hash chain through every `chain.jsonl` below DIR, re-hashes every job file that is
/// there, and counts those that were pruned. A second hash chain, in `proof.jsonl`, can be
/// recomputed even where a job file is gone. The voters sign its links in checkpoints. Only a
/// checkpoint that was kept elsewhere reveals a truncated end or a rewritten chain: give it with
/// --known. Exit status 1 if any check fails.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "verify", verbatim_doc_comment)]
pub struct VerifyJobFilesCommand {
    /// /var/lib/tiebeam/jobs or a copy of it, or a support bundle saved from `tiebeam history
    /// export --bundle`
    #[arg(value_name = "DIR|BUNDLE")]
    path: PathBuf,
    /// A file with trusted checkpoints, saved earlier from the output of `tiebeam history
    /// checkpoint`
    #[arg(long, value_name = "FILE")]
    known: Option<PathBuf>,
    /// Fail unless a trusted checkpoint is of this time or later, such as 2h or 2026-12-22
    #[arg(long, value_name = "TIME", requires = "known")]
    signed_until: Option<String>,
}

const NO_RECORDS: &str = "there are no records, so this proves nothing; check the path";

impl RunnableSubcommand for VerifyJobFilesCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let known = load_known(self.known.as_deref())?;
        let until = self.signed_until.as_deref().map(parse_time).transpose()?;
        let is_bundle = self.path.metadata().is_ok_and(|found| !found.is_dir());
        let (mut report, signed_to) = if is_bundle {
            let bundle = SupportBundleReader::open_unchecked(&self.path, &known)?.report;
            (self.to_folder_report(&bundle), bundle.signed_to)
        } else {
            let verified = verify_signed_folder(&self.path, &known).map_err(|source| {
                CliError::File { what: "read", path: self.path.clone(), source }
            })?;
            (verified.folder, verified.signed_to)
        };
        // A bundle of a quiet period is empty too, but a node's history never is.
        if !is_bundle && report.lines == 0 && report.problem_count == 0 {
            self.add_problem(&mut report, None, NO_RECORDS.to_owned());
        }
        if let Some(until) = until {
            self.require_signature(&until, signed_to.as_ref(), &mut report);
        }
        let signed_index = signed_to.as_ref().map(|signed| signed.index);
        let screen = &session.screen;
        if screen.json {
            let mut answer = report_to_json(&report);
            answer["signed_to"] = json!(signed_index);
            session.print(&screen.render_value(&answer))?;
        } else if is_bundle {
            let totals = format!("{} in the bundle, {} pruned", report.lines, report.pruned);
            session.print(&render_problems_and_totals(&report, signed_index, &totals, screen))?;
        } else {
            session.print(&render_verification_report(&report, signed_index, screen))?;
        }
        if !is_bundle {
            print_folder_notes(&report, session);
        } else if report.erased > 0 {
            let text = format!("outputs are left out of {} records", report.erased);
            session.print_note_to_stderr(&text);
        }
        if report.problem_count > 0 {
            return Ok(CliExitStatus::JobFailed);
        }
        if report.lines == 0 {
            session.print_warnings(vec![NO_RECORDS.to_owned()]);
        }
        session.print_note_to_stderr(&self.describe_signatures(&report, signed_to, screen));
        Ok(CliExitStatus::Ok)
    }
}

impl VerifyJobFilesCommand {
    /// A forger can drop the checkpoints after the known one, and only their absence shows that.
    fn require_signature(&self, until: &str, signed: Option<&SignedTo>, report: &mut FolderReport) {
        let until_us = until.parse().map_or(i64::MAX, jiff::Timestamp::as_microsecond);
        if signed.is_some_and(|signed| signed.time.0 >= until_us) {
            return;
        }
        let index = signed.map_or(0, |signed| signed.index);
        let what = format!(
            "no trusted checkpoint is of {until} or later: what follows record {index} may be \
             changed or missing. Run `tiebeam history checkpoint`, and verify a new copy"
        );
        self.add_problem(report, Some(index), what);
    }

    fn add_problem(&self, report: &mut FolderReport, index: Option<u64>, what: String) {
        report.problem_count += 1;
        report.problems.push(FolderProblem { index, path: self.path.clone(), line: 0, what });
    }

    /// Converts a support bundle's verification report to a `FolderReport`, so that one function
    /// can print both kinds of report.
    fn to_folder_report(&self, bundle: &BundleReport) -> FolderReport {
        let problem = |BundleProblem { line, index, what, .. }: &BundleProblem| FolderProblem {
            index: *index,
            path: self.path.clone(),
            line: *line,
            what: what.clone(),
        };
        FolderReport {
            lines: bundle.records,
            pruned: bundle.pruned,
            from: bundle.header.from,
            to: bundle.header.to,
            head: bundle.head.clone(),
            computed_from: bundle.header.from,
            computed_head: bundle.head.clone(),
            erased: bundle.erased,
            problem_count: bundle.problem_count,
            problems: bundle.problems.iter().map(problem).collect(),
            ..FolderReport::default()
        }
    }

    fn describe_signatures(
        &self,
        report: &FolderReport,
        signed_to: Option<SignedTo>,
        screen: &OutputSettings,
    ) -> String {
        let Some(SignedTo { index, time, nodes, .. }) = signed_to else {
            return "not signed: no checkpoint covers these records".to_owned();
        };
        let time = screen.format_time(&time.to_string());
        let noun = if nodes.len() == 1 { "node" } else { "nodes" };
        let nodes = Vec::from_iter(nodes.iter().map(u32::to_string)).join(", ");
        let mut text = format!("signed up to record {index} at {time} by {noun} {nodes}");
        match report.to - index {
            0 => {}
            1 => text.push_str("; 1 later record is not signed"),
            later => text.push_str(&format!("; {later} later records are not signed")),
        }
        if self.known.is_none() {
            text.push_str(
                "\nthe keys come from these files themselves: give --known to trust them",
            );
        }
        text
    }
}

fn print_folder_notes(report: &FolderReport, session: &CliSession) {
    match report.computed_from {
        0 if report.pruned == 0 => {}
        0 => session.print_note_to_stderr(
            "there is no second chain: where a file is gone its hash is believed",
        ),
        from => {
            let head = &report.computed_head;
            session.print_note_to_stderr(&format!(
                "every link is computed from record {from} on; head {head}"
            ));
            if let older @ 1.. = from.saturating_sub(report.from) {
                session.print_note_to_stderr(&format!(
                    "of {older} older records only files can be checked"
                ));
            }
        }
    }
    if report.erased > 0 {
        session
            .print_note_to_stderr(&format!("something was erased in {} job files", report.erased));
    }
    if !report.missing.is_empty() {
        let more = if report.pruned > report.missing.len() as u64 { ", …" } else { "" };
        session.print_note_to_stderr(&format!(
            "pruned or deleted: {}{more}",
            report.missing.join(", ")
        ));
    }
}

fn report_to_json(report: &FolderReport) -> Value {
    let problems = report.problems.iter().map(|problem| {
        json!({"record": problem.index, "file": problem.path, "line": problem.line,
               "what": problem.what})
    });
    json!({
        "verified": report.problem_count == 0, "records": report.lines,
        "files": report.files, "pruned": report.pruned, "from": report.from,
        "to": report.to, "head": report.head, "problems": report.problem_count,
        "missing": report.missing, "computed_from": report.computed_from,
        "computed_head": report.computed_head, "erased": report.erased,
        "first_problems": problems.collect::<Vec<_>>(),
    })
}

/// Renders the problems of a folder, then its totals.
pub fn render_verification_report(
    report: &FolderReport,
    signed_to: Option<u64>,
    screen: &OutputSettings,
) -> String {
    if screen.json {
        return screen.render_value(&report_to_json(report));
    }
    let FolderReport { lines, files, pruned, .. } = report;
    // Scripts match the words in a pipe.
    let intact = if screen.terminal { "are intact" } else { "hold" };
    let totals = format!("{lines} in the chain, {files} job files {intact}, {pruned} pruned");
    render_problems_and_totals(report, signed_to, &totals, screen)
}

fn render_problems_and_totals(
    report: &FolderReport,
    signed_to: Option<u64>,
    totals: &str,
    screen: &OutputSettings,
) -> String {
    let mut text = String::new();
    for problem in &report.problems {
        let line = problem.to_string();
        let _ = writeln!(
            text,
            "{}",
            screen.colourize(&screen.escape_to_single_line(&line), TextColour::Bad)
        );
    }
    let left = report.problem_count.saturating_sub(report.problems.len() as u64);
    if left > 0 {
        let _ = writeln!(text, "and {left} more problems");
    }
    let _ = writeln!(text, "records {} to {}: {totals}", report.from, report.to);
    let _ = writeln!(text, "head {}", screen.escape_to_single_line(&report.head));
    let verdict = match report.problem_count {
        // Scripts compare the last line, so only a terminal gets the longer one.
        0 if screen.terminal && signed_to < Some(report.to) => {
            let text = match signed_to {
                Some(index) => format!("verified up to record {index}"),
                None => "consistent, but not signed".to_owned(),
            };
            screen.colourize(&text, TextColour::Warning)
        }
        0 => screen.colourize("verified", TextColour::Good),
        1 => screen.colourize("1 problem", TextColour::Bad),
        n => screen.colourize(&format!("{n} problems"), TextColour::Bad),
    };
    let _ = writeln!(text, "{verdict}");
    text
}
