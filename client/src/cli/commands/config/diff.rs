//! `tiebeam config diff`: shows the difference between two revisions, or between two paths.

use super::revision::{Revision, last_change_and_base};
use super::{layers, params_without_nulls, run_job, set, undo};
use crate::StartOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::config_diff::render_config_diff;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use tiebeam_proto::record::{Change, ChangeOp, is_hidden_secret};

/// Print what changed between two revisions (default: the last change), or how two paths differ
///
/// `+ path: value`, `- path: value`, `~ path: old → new`; with -j a list of changes.
///
///   tiebeam config diff app/chat/staging app/chat/prod
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct ConfigDiffCommand {
    /// The older revision, a time such as 10m or yesterday, or a path below `app`
    #[arg(value_name = "FROM", value_parser = Side::parse)]
    from: Option<Side>,
    /// The newer revision (default: the current one), or the other path
    #[arg(value_name = "TO", value_parser = Side::parse)]
    to: Option<Side>,
    /// With revisions: compare only this path
    #[arg(long, value_name = "PATH", conflicts_with = "reveal")]
    path: Option<String>,
    /// With paths: also compare the secrets, and print those that differ in clear
    #[arg(long)]
    reveal: bool,
}

#[derive(Clone, Debug)]
enum Side {
    Path(String),
    Revision(Revision),
}

impl Side {
    fn parse(text: &str) -> Result<Side, String> {
        match text.starts_with("app") {
            true => Ok(Side::Path(text.trim_end_matches('/').to_owned())),
            false => Revision::parse(text).map(Side::Revision),
        }
    }
}

fn compare_paths(
    session: &mut CliSession,
    paths: [String; 2],
    reveals: bool,
) -> Result<(), CliError> {
    let reading = layers::read(session, &paths, reveals)?;
    let mut all =
        tiebeam_proto::layers::differences(paths.each_ref().map(|path| reading.both(path)));
    // Hashes are salted, so those of equal secrets differ too.
    let secrets =
        all.extract_if(.., |(_, both)| both.iter().all(|it| it.is_some_and(is_hidden_secret)));
    let secrets = Vec::from_iter(secrets.map(|(keys, _)| layers::join("", &keys))).join(", ");
    if !secrets.is_empty() {
        session.print_note_to_stderr(&format!(
            "both have a secret at {secrets}; --reveal compares them"
        ));
    }
    let changes = all.into_iter().map(|(keys, [old, value])| {
        let op = match (old, value) {
            (None, _) => ChangeOp::Add,
            (_, None) => ChangeOp::Remove,
            _ => ChangeOp::Replace,
        };
        let path = layers::join(if keys.is_empty() { &paths[1] } else { "" }, &keys);
        json!(Change { op, path, old: old.cloned(), value: value.cloned() })
    });
    let (diff, screen) = (changes.collect(), &session.screen);
    session.print(&if screen.json {
        screen.render_value(&diff)
    } else {
        render_config_diff(&diff, screen)
    })
}

impl ConfigDiffCommand {
    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let (from, to) = match (self.from, self.to) {
            (Some(Side::Path(from)), Some(Side::Path(to))) if self.path.is_none() => {
                return compare_paths(session, [from, to], self.reveal).map(|()| CliExitStatus::Ok);
            }
            (Some(Side::Path(path)), _) | (_, Some(Side::Path(path))) => {
                let hint = format!(
                    "`tiebeam config log {path} --values` lists the changes of one path, and \
                     `tiebeam config undo JOB` undoes one"
                );
                return Err(CliError::usage_with_hint("give two paths, or revisions", hint));
            }
            _ if self.reveal => return Err(CliError::usage("--reveal needs two paths")),
            (Some(Side::Revision(from)), Some(Side::Revision(to))) => (Some(from), Some(to)),
            (Some(Side::Revision(from)), None) => (Some(from), None),
            (None, _) => (None, None),
        };
        let from = match from {
            Some(from) => json!(from.resolve(session, None)?),
            None => previous_revision(session)?,
        };
        let to = to.map(|to| to.resolve(session, None)).transpose()?;
        let params =
            params_without_nulls([("from", from), ("to", json!(to)), ("path", json!(self.path))]);
        let result = run_job(session, "config_diff", params, &StartOptions::default())?;
        session.print(&set::render_change_diff(&result, &session.screen))?;
        Ok(CliExitStatus::Ok)
    }
}

/// A revision from just before the last change that the caller may compare.
fn previous_revision(session: &mut CliSession) -> Result<Value, CliError> {
    let mut own = undo::permitted_paths(session, "config_diff")?;
    // The refusal of a holder must name `config_diff`, and not the log of all paths.
    if own.is_empty() {
        own = undo::permitted_paths(session, "config_log")?;
    }
    let own = Vec::from_iter(own.iter().filter_map(Value::as_str));
    match last_change_and_base(session, if own.is_empty() { &[""] } else { &own }, None)? {
        (_, 0) => Err(CliError::usage("nothing has changed yet")),
        (_, base) => Ok(base.into()),
    }
}
