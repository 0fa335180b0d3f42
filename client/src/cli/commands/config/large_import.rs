//! An import that is too large for one call. All its pieces are previewed first, and then each one
//! makes a revision. A repeat finds nothing to change in the pieces that are done.

use super::preview::{self, diff_of};
use super::preview_and_apply::confirm_diff;
use super::secret_flags::SecretFlags;
use super::{ConfigWriteCliArgs, conflict_error, params_without_nulls};
use crate::cli::output::cli_error::CliError;
use crate::cli::output::config_diff::render_config_diff;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use std::collections::HashSet;
use tiebeam_proto::limits::{CALL_BYTES_MAX, CALL_VALUES_MAX, CONFIG_LIMITS, NESTING_MAX};
use tiebeam_proto::pieces::{self, PIECE_BYTES};
use tiebeam_proto::{ResultObject, json as limited_json};

const JOB: &str = "config_merge";

/// An eighth of the call stays for the paths of secrets and for their encryption.
pub(super) fn fits_one_call(value: &Value) -> bool {
    let text = value.to_string();
    text.len() <= CALL_BYTES_MAX / 8 * 7
        && limited_json::parse_within(text.as_bytes(), 2 * NESTING_MAX, CALL_VALUES_MAX / 8 * 7)
            .is_ok()
}

pub(super) struct LargeImport<'a> {
    pub path: &'a str,
    pub nulls: Value,
    pub options: ConfigWriteCliArgs,
    pub flags: SecretFlags,
    pub yes: bool,
}

/// A call that would change something.
struct Previewed {
    params: Value,
    diff: Vec<Value>,
}

fn changes_of(preview: &ResultObject) -> Vec<Value> {
    diff_of(preview).as_array().cloned().unwrap_or_default()
}

/// Earlier pieces add maps, so only the replaced values of two previews can be compared.
fn replaced(diff: &[Value]) -> HashSet<[&Value; 2]> {
    diff.iter().filter_map(|change| Some([&change["path"], change.get("old")?])).collect()
}

impl LargeImport<'_> {
    fn check(&self, value: &Value) -> Result<(), CliError> {
        let flags = [
            ("--confirm-within", self.options.confirm_within.is_some()),
            ("--not-before", self.options.not_before.is_some()),
        ];
        if let Some((flag, _)) = flags.into_iter().find(|(_, is_given)| *is_given) {
            let message = format!("{flag} needs one revision, and this file makes several");
            return Err(CliError::usage_with_hint(
                message,
                "leave it out, or import smaller files",
            ));
        }
        match value.to_string().len() {
            bytes if bytes > 2 * CONFIG_LIMITS.1 => Err(CliError::usage(format!(
                "the values have {} MiB, and the configuration may have {} MiB",
                bytes >> 20,
                CONFIG_LIMITS.1 >> 20
            ))),
            _ => Ok(()),
        }
    }

    fn preview(&self, session: &mut CliSession, value: Value) -> Result<Vec<Previewed>, CliError> {
        let Value::Object(map) = value else { return Ok(Vec::new()) };
        let pieces = Vec::from_iter(pieces::split(map, PIECE_BYTES).into_iter().map(Value::Object));
        let has_path = |piece: &Value, at: &str| {
            let below = at.trim_start_matches('/').strip_prefix(self.path.trim_matches('/'));
            below.and_then(|pointer| piece.pointer(pointer)).is_some()
        };
        // The daemon refuses a path that no piece has.
        let flags = Vec::from_iter(pieces.iter().map(|piece| {
            self.flags.only(|at| has_path(piece, at) || !pieces.iter().any(|it| has_path(it, at)))
        }));
        let mut all = Vec::new();
        for (piece, flags) in pieces.into_iter().zip(flags) {
            let (path, nulls) = (("path", json!(self.path)), ("nulls", self.nulls.clone()));
            let call = params_without_nulls([path, ("value", piece), nulls]);
            let (params, shown) = flags.answer(session, |session, answers| {
                let params = answers.add_to(call.clone());
                Ok((params.clone(), preview::fetch(session, JOB, params)?))
            })?;
            let diff = changes_of(&shown);
            session.print_warnings(shown.result_warnings);
            all.extend((!diff.is_empty()).then_some(Previewed { params, diff }));
        }
        Ok(all)
    }

    fn apply(&self, session: &mut CliSession, piece: &Previewed) -> Result<ResultObject, CliError> {
        if !self.yes {
            let now = changes_of(&preview::fetch(session, JOB, piece.params.clone())?);
            if !replaced(&now).is_subset(&replaced(&piece.diff)) {
                let text = format!("{} was changed after the preview", self.path);
                return Err(conflict_error(&text, "repeat the command to see the new diff"));
            }
        }
        let mut result = self.options.run(session, JOB, &piece.params)?;
        result.result_output = None;
        Ok(result)
    }

    pub fn run(self, session: &mut CliSession, value: Value) -> Result<CliExitStatus, CliError> {
        self.check(&value)?;
        let pieces = self.preview(session, value)?;
        let count = pieces.len();
        if count == 0 {
            session.print_note_to_stderr("nothing to change");
            return Ok(CliExitStatus::Ok);
        }
        session.print_note_to_stderr(&format!(
            "this import is too large for one call, and makes up to {count} revisions"
        ));
        let diff = || Value::from_iter(pieces.iter().flat_map(|it| it.diff.iter().cloned()));
        if self.options.dry_run {
            let screen = &session.screen;
            let text = if screen.json {
                screen.render_value(&diff())
            } else {
                render_config_diff(&diff(), screen)
            };
            session.print(&text)?;
            session.print_note_to_stderr("no plan is saved, because a plan is one revision");
            return Ok(CliExitStatus::Ok);
        }
        if !self.yes && !confirm_diff(&diff(), &format!("Merge this into {}?", self.path))? {
            return Ok(CliExitStatus::JobFailed);
        }
        let mut results = Vec::new();
        for piece in pieces {
            let done = results.len();
            let result = self.apply(session, &piece).inspect_err(|_| {
                session.print_note_to_stderr(&format!(
                    "{done} of {count} pieces are imported, and the same command continues"
                ));
            })?;
            super::print_new_revision(session, &result);
            results.push(result);
        }
        results.iter().try_for_each(|it| self.options.wait_for_rollouts(session, it).map(drop))?;
        if session.screen.json {
            let revisions = Vec::from_iter(results.iter().filter_map(|it| it.result_revision));
            session.print(&session.screen.render_value(&json!({"revisions": revisions})))?;
        }
        Ok(CliExitStatus::Ok)
    }
}
