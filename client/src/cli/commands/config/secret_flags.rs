//! `--secret` and `--plain`: the answers for values that look like secrets. The daemon names those
//! values in a refusal, which leaves no record.

use crate::Error;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::prompt;
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use std::io::IsTerminal;
use tiebeam_proto::FailureCause;
use tiebeam_proto::path::covers;
use tiebeam_proto::shell::shell_quote;

/// Stands for a flag without paths. No argument can have this character.
const BARE: &str = "\0";
const HINTED_MAX: usize = 20;

#[derive(clap::Args, Clone, Debug)]
pub(super) struct SecretFlags {
    /// Encrypt what looks like a secret, or these paths, now and from now on
    #[arg(long, value_name = "PATHS", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = BARE)]
    pub secret: Vec<String>,
    /// Store in clear what only looks like a secret, or these paths, now and from now on
    #[arg(long, value_name = "PATHS", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = BARE)]
    pub plain: Vec<String>,
    /// Whether the command shows or confirms the removal of a secret by itself.
    #[arg(skip)]
    pub may_remove: bool,
    /// Whether `--secret` works only with paths here.
    #[arg(skip)]
    pub needs_paths: bool,
}

pub(super) fn is_bare(flag: &[String]) -> bool {
    flag.iter().any(|it| it == BARE)
}

/// The paths that a flag names. A key may have a comma too, so only one before `app/` separates.
pub(super) fn paths(flag: &[String]) -> Vec<String> {
    let mut paths = Vec::<String>::new();
    for given in flag.iter().filter(|it| *it != BARE) {
        for (place, part) in given.split(',').enumerate() {
            match paths.last_mut() {
                Some(last) if place > 0 && !covers("app", part.trim_start_matches('/')) => {
                    last.extend([",", part]);
                }
                _ => paths.push(part.to_owned()),
            }
        }
    }
    paths
}

/// Lets a flag without paths stand for this one.
pub(super) fn narrow(flag: &mut [String], path: &str) {
    flag.iter_mut().filter(|it| *it == BARE).for_each(|it| path.clone_into(it));
}

/// The parameters by which a job learns the answers.
#[derive(Clone)]
pub(super) struct Answers {
    pub secrets: Vec<String>,
    plain: Vec<String>,
    recheck: bool,
    remove_secrets: bool,
}

impl Answers {
    pub fn add_to(&self, mut params: Value) -> Value {
        for (name, paths) in [("secrets", &self.secrets), ("plain", &self.plain)] {
            if !paths.is_empty() {
                params[name] = json!(paths);
            }
        }
        for (name, is_set) in [("recheck", self.recheck), ("remove_secrets", self.remove_secrets)] {
            if is_set {
                params[name] = true.into();
            }
        }
        params
    }
}

impl SecretFlags {
    /// The flags with only the paths that `is_kept` accepts.
    pub fn only(&self, is_kept: impl Fn(&str) -> bool) -> SecretFlags {
        let [secret, plain] = [&self.secret, &self.plain].map(|flag| {
            let bare = is_bare(flag).then(|| BARE.to_owned());
            paths(flag).into_iter().filter(|it| is_kept(it)).chain(bare).collect()
        });
        SecretFlags { secret, plain, ..*self }
    }

    /// Runs `change`, and repeats it with the answers for the values that it is refused for.
    pub fn answer<T>(
        &self,
        session: &mut CliSession,
        mut change: impl FnMut(&mut CliSession, &Answers) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let (all_secret, all_plain) = (is_bare(&self.secret), is_bare(&self.plain));
        if all_secret && all_plain {
            let hint = "name the paths of one, as in --secret --plain=app/shop/page_token";
            return Err(CliError::usage_with_hint("--secret contradicts --plain", hint));
        }
        let [secrets, plain] = [paths(&self.secret), paths(&self.plain)];
        let mut answers = Answers { secrets, plain, recheck: all_secret, remove_secrets: false };
        loop {
            let error = match change(session, &answers) {
                Err(CliError::Call(Error::Rpc(error))) => error,
                ended => return ended,
            };
            if error.cause == Some(FailureCause::RemovesSecret) && self.may_remove {
                answers.remove_secrets = true;
            } else if answers.recheck && error.field.as_deref() == Some("recheck") {
                // During an upgrade, the master may still lack this parameter.
                answers.recheck = false;
            } else if error.paths.is_empty() {
                return Err(Error::Rpc(error).into());
            } else if all_plain {
                answers.plain.extend(error.paths);
            } else if all_secret || ask_to_encrypt(session, &error.paths)? {
                answers.secrets.extend(error.paths);
            } else {
                let hint = self.hint(&error.paths);
                return Err(Error::Rpc(error.hint(hint)).into());
            }
        }
    }

    fn hint(&self, paths: &[String]) -> String {
        let flag = |count: usize| {
            format!("--secret={}", shell_quote(&paths[..paths.len().min(count)].join(",")))
        };
        match self.needs_paths {
            true => {
                format!("add {} to encrypt it, or --plain if it is no secret", flag(HINTED_MAX))
            }
            false => format!(
                "add --secret to encrypt it, or --plain if it is no secret. Each also takes paths, \
                 as in {}",
                flag(2)
            ),
        }
    }
}

fn ask_to_encrypt(session: &CliSession, paths: &[String]) -> Result<bool, CliError> {
    if !std::io::stdin().is_terminal() {
        return Ok(false);
    }
    paths.iter().for_each(|path| session.print_note_to_stderr(&format!("looks secret: {path}")));
    prompt::ask_confirmation(&match paths.len() {
        1 => "Encrypt this value?".to_owned(),
        count => format!("Encrypt these {count} values?"),
    })
}
