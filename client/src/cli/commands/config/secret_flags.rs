//! `--secret` and `--plain`: the answers for values that look like secrets. The daemon names those
//! values in a refusal, which leaves no record.

use crate::Error;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::prompt;
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use std::io::IsTerminal;

#[derive(clap::Args, Clone, Debug)]
pub(super) struct SecretFlags {
    /// Encrypt what looks like a secret, or these paths, now and from now on
    #[arg(long, value_name = "PATHS", num_args = 0..=1, require_equals = true)]
    #[arg(value_delimiter = ',')]
    pub secret: Option<Vec<String>>,
    /// Store in clear what only looks like a secret, or these paths, now and from now on
    #[arg(long, value_name = "PATHS", num_args = 0..=1, require_equals = true)]
    #[arg(value_delimiter = ',')]
    pub plain: Option<Vec<String>>,
}

/// The parameters `secrets` and `plain` of a job.
#[derive(Clone)]
pub(super) struct Answers {
    secrets: Option<Vec<String>>,
    plain: Option<Vec<String>>,
}

impl Answers {
    pub fn add_secrets(&mut self, paths: Vec<String>) {
        if !paths.is_empty() {
            self.secrets.get_or_insert_default().extend(paths);
        }
    }

    pub fn add_to(&self, mut params: Value) -> Value {
        for (name, paths) in [("secrets", &self.secrets), ("plain", &self.plain)] {
            if let Some(paths) = paths {
                params[name] = json!(paths);
            }
        }
        params
    }
}

impl SecretFlags {
    /// Runs `change`, and repeats it with the answers for the values that it is refused for.
    pub fn answer<T>(
        &self,
        session: &mut CliSession,
        mut change: impl FnMut(&mut CliSession, &Answers) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let [all_secret, all_plain] =
            [&self.secret, &self.plain].map(|it| it.as_ref().is_some_and(Vec::is_empty));
        if all_secret && all_plain {
            let hint = "name the paths of one, as in --secret --plain=app/shop/page_token";
            return Err(CliError::usage_with_hint("--secret contradicts --plain", hint));
        }
        let mut answers = Answers { secrets: self.secret.clone(), plain: self.plain.clone() };
        loop {
            let error = match change(session, &answers) {
                Err(CliError::Call(Error::Rpc(error))) if !error.paths.is_empty() => error,
                ended => return ended,
            };
            if all_plain {
                answers.plain.get_or_insert_default().extend(error.paths);
            } else if all_secret || ask_to_encrypt(session, &error.paths)? {
                answers.add_secrets(error.paths.into());
            } else {
                let paths = error.paths.iter().take(2).map(String::as_str);
                let paths = Vec::from_iter(paths).join(",");
                let hint = format!(
                    "add --secret to encrypt it, or --plain if it is no secret. Each also takes \
                     paths, as in --secret={paths}"
                );
                return Err(Error::Rpc(error.hint(hint)).into());
            }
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
