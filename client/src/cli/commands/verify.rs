//! `tiebeam verify`: checks the history against its hash chains.

use super::subcommand_trait::RunnableSubcommand;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::{OutputSettings, TextColour};
use crate::cli::session::CliSession;
use crate::verify::{FolderReport, verify_folder};
use serde_json::json;
use std::fmt::Write as _;
use std::path::PathBuf;

/// Verify a directory of job files offline, without a daemon or a key
///
/// Follows the hash chain through every `chain.jsonl` below DIR, re-hashes every job file that is
/// there, and counts those that were pruned. A second hash chain, in `proof.jsonl`, can be
/// recomputed even where a job file is gone. Checking a directory cannot detect a truncated end or
/// a rewritten chain, so compare the chain heads with those recorded elsewhere. Exit status 1 if
/// any check fails.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "verify", verbatim_doc_comment)]
pub struct VerifyJobFilesCommand {
    /// The directory, e.g. /var/lib/tiebeam/jobs or a copy of it
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

impl RunnableSubcommand for VerifyJobFilesCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let report = verify_folder(&self.folder).map_err(|source| CliError::File {
            what: "read",
            path: self.folder.clone(),
            source,
        })?;
        session.print(&render_verification_report(&report, &session.screen))?;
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
            session.print_note_to_stderr(&format!(
                "something was erased in {} job files",
                report.erased
            ));
        }
        if !report.missing.is_empty() {
            let more = if report.pruned > report.missing.len() as u64 { ", …" } else { "" };
            session.print_note_to_stderr(&format!(
                "pruned or deleted: {}{more}",
                report.missing.join(", ")
            ));
        }
        Ok(if report.problem_count == 0 { CliExitStatus::Ok } else { CliExitStatus::JobFailed })
    }
}

/// Renders the problems, then the totals.
pub fn render_verification_report(report: &FolderReport, screen: &OutputSettings) -> String {
    if screen.json {
        let problems = report.problems.iter().map(|problem| {
            json!({"record": problem.index, "file": problem.path, "line": problem.line,
                   "what": problem.what})
        });
        return screen.render_value(&json!({
            "verified": report.problem_count == 0, "records": report.lines,
            "files": report.files, "pruned": report.pruned, "from": report.from,
            "to": report.to, "head": report.head, "problems": report.problem_count,
            "missing": report.missing, "computed_from": report.computed_from,
            "computed_head": report.computed_head, "erased": report.erased,
            "first_problems": problems.collect::<Vec<_>>(),
        }));
    }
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
    let _ = writeln!(
        text,
        "records {} to {}: {} in the chain, {} job files hold, {} pruned",
        report.from, report.to, report.lines, report.files, report.pruned
    );
    let _ = writeln!(text, "head {}", screen.escape_to_single_line(&report.head));
    let verdict = match report.problem_count {
        0 => screen.colourize("verified", TextColour::Good),
        1 => screen.colourize("1 problem", TextColour::Bad),
        n => screen.colourize(&format!("{n} problems"), TextColour::Bad),
    };
    let _ = writeln!(text, "{verdict}");
    text
}
