//! `tiebeam config promote`: makes one change again at another path.

use super::preview_and_apply::confirm_and_run_without_revision;
use super::revision::{last_change_and_base, revision_of};
use super::secret_flags::SecretFlags;
use super::{layers, undo};
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use tiebeam_proto::path::{common_ancestor, covers, overlap};
use tiebeam_proto::record::{has_hidden_secret, is_hidden_secret};

/// Make a change again at another path, such as one of staging in production
///
/// No other value is copied. The diff shows what it replaces. A secret is never promoted.
///
///   tiebeam config promote 11.57 --from app/chat/staging --to app/chat/prod
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct Command {
    /// The id of the job that made the change, or its revision
    #[arg(value_name = "JOB|REVISION")]
    change: String,
    /// The path within which the whole change lies
    #[arg(long, value_name = "PATH", value_parser = parse_path)]
    from: String,
    /// The path that gets the same change; it must exist
    #[arg(long, value_name = "PATH", value_parser = parse_path)]
    to: String,
    /// With `false`, leave out the change's secrets
    #[arg(long, value_name = "BOOL", require_equals = true, value_parser = ["false"])]
    secrets: Option<String>,
    #[command(flatten)]
    flags: SecretFlags,
    #[command(flatten)]
    options: super::ConfigWriteCliArgs,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

/// The old and the new value of each path.
type Changes = BTreeMap<String, [Option<Value>; 2]>;

fn parse_path(text: &str) -> Result<String, &'static str> {
    let is_below_app = text.starts_with("app/") && !text.ends_with('/');
    is_below_app.then(|| text.to_owned()).ok_or("give a path below `app`, without a final `/`")
}

fn refusal(message: String, hint: &str) -> CliError {
    CliError::Failed { message, hint: Some(hint.to_owned()) }
}

/// The deepest path that has all the values that a job has changed. It is empty if there are none.
fn changed_path(session: &mut CliSession, job: &Value) -> Result<String, CliError> {
    let record = session.client()?.call("job_info", json!([job]), true)?;
    let changes = record["change"].as_array().into_iter().flatten();
    let paths = changes.filter_map(|it| it["path"].as_str()).filter(|it| covers("app", it));
    Ok(common_ancestor(paths).to_owned())
}

/// What a revision has changed in the paths that the caller may read. Its job may be hidden from
/// them, so the values before and after are compared.
fn changes_of(session: &mut CliSession, revision: u64) -> Result<Changes, CliError> {
    let own = undo::permitted_paths(session, "config_log")?;
    let own = Vec::from_iter(own.iter().filter_map(Value::as_str));
    let mut changes = Changes::new();
    for root in if own.is_empty() { &[""] } else { own.as_slice() } {
        let (last, base) =
            last_change_and_base(session, &[root], Some(revision.saturating_add(1)))?;
        if revision_of(&last) != revision || base == 0 {
            continue;
        }
        let root = if own.is_empty() { &changed_path(session, &last["job"])? } else { *root };
        if root.is_empty() {
            continue;
        }
        let client = session.client()?;
        let sides = [client.value_at(root, Some(base))?, client.value_at(root, Some(revision))?];
        for (keys, values) in
            layers::differences(sides.each_ref().map(|it| it.as_ref().map(|it| [it; 2])))
        {
            changes.insert(layers::join(root, &keys), values.map(Option::<&Value>::cloned));
        }
    }
    Ok(changes)
}

impl Command {
    fn check_within(&self, changes: &Changes) -> Result<(), CliError> {
        let (change, from) = (&self.change, &self.from);
        let outside = changes.keys().find(|path| !covers(from, path));
        let message = match outside {
            Some(path) => format!("{change} has changed {path}, which lies outside {from}"),
            None if changes.is_empty() => format!("{change} has changed nothing within {from}"),
            None => return Ok(()),
        };
        Err(refusal(message, &format!("`tiebeam config log {from}` lists its changes")))
    }

    pub(super) fn run(mut self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        if overlap(&self.from, &self.to) {
            return Err(CliError::usage("--from and --to must not lie within each other"));
        }
        let revision = undo::resolve_revision(session, &self.change)?;
        let changes = changes_of(session, revision)?;
        self.check_within(&changes)?;
        let target = layers::merge(
            &layers::read(session, std::slice::from_ref(&self.to), false)?,
            std::slice::from_ref(&self.to),
        );
        let (mut set, mut delete, mut secrets) = (Map::new(), Vec::new(), Vec::new());
        for (path, values) in changes {
            let pointer = &path[self.from.len()..];
            let (at, present) = (format!("{}{pointer}", self.to), target.pointer(pointer));
            let is_map = |it: &Value| it.is_object() && !is_hidden_secret(it);
            match values {
                // An empty map that came or went says nothing of what the target has in it.
                [None, Some(it)] | [Some(it), None]
                    if is_map(&it) && present.is_some_and(is_map) => {}
                _ if values.iter().flatten().chain(present).any(has_hidden_secret) => {
                    secrets.push(at)
                }
                [_, Some(value)] => drop(set.insert(at, value)),
                [_, None] => delete.extend(present.map(|_| at)),
            }
        }
        if !secrets.is_empty() {
            let secrets = secrets.join(", ");
            if self.secrets.is_none() {
                let hint = "set each with `config set --secret`, and give --secrets=false here";
                return Err(refusal(format!("a secret is never promoted: {secrets}"), hint));
            }
            session.print_note_to_stderr(&format!("these secrets are left out: {secrets}"));
        }
        if set.is_empty() && delete.is_empty() {
            session.print_note_to_stderr("nothing to change");
            return Ok(CliExitStatus::Ok);
        }
        self.options.reason.get_or_insert(format!("promotes revision {revision} of {}", self.from));
        let question = (!self.yes).then_some("Promote it?");
        self.flags.answer(session, |session, answers| {
            let params = answers.add_to(json!({"set": set, "delete": delete}));
            confirm_and_run_without_revision(
                session,
                "config_change",
                params,
                question,
                &self.options,
            )
        })
    }
}
