//! `tiebeam config env`: starts a program with values as its environment variables.

use super::layers;
use crate::cli::commands::render::{block_on, cache};
use crate::cli::import::variables::{in_capitals, is_reserved};
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use crate::values::Reading;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use tiebeam_proto::layers::{Merged, members};
use tiebeam_proto::path::{escape, unescape};
use tiebeam_proto::record::is_hidden_secret;

/// Start a program with values as its environment variables
///
/// The key `redis/max-idle` becomes REDIS_MAX_IDLE, and `https_proxy` is also set as it is. Secrets
/// are revealed. The paths are merged as in `config get`, and override inherited variables.
///
///   tiebeam config env app/common app/shop --cache /var/lib/shop/values -- /usr/bin/shop
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct Command {
    /// The paths, which are all read at one revision
    #[arg(value_name = "PATH", required = true, value_parser = parse_path)]
    paths: Vec<String>,
    /// Put this before each name, e.g. SHOP_
    #[arg(long, value_name = "TEXT", value_parser = parse_prefix)]
    prefix: Option<String>,
    /// Use each key only as it is, and not in capitals
    #[arg(long)]
    keep_case: bool,
    /// Keep the values in this file, with secrets in clear, and use them while the cluster is off
    #[arg(long, value_name = "FILE")]
    cache: Option<PathBuf>,
    /// The program and its arguments; no shell is involved
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    program: Vec<OsString>,
}

/// Each variable's name, with the path of its key and its value.
type Variables = BTreeMap<String, (String, String)>;

/// A final `/` is refused, because `app/$NAME` with an empty variable would reveal all of `app`.
fn parse_path(text: &str) -> Result<String, &'static str> {
    match text.trim_start_matches('/') {
        path if path.is_empty() || path.ends_with('/') => Err("give a path without a final `/`"),
        path => Ok(path.to_owned()),
    }
}

fn parse_prefix(text: &str) -> Result<String, &'static str> {
    match text.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_') {
        true => Ok(text.to_owned()),
        false => Err("give only letters, digits and `_`"),
    }
}

fn refusal(message: String, hint: &str) -> CliError {
    CliError::Failed { message, hint: Some(hint.to_owned()) }
}

/// The variables of one path.
#[derive(Default)]
struct Collector {
    keep_case: bool,
    prefix: String,
    /// The keys directly below the path, by their own names. They win over those in `all`.
    exact: Variables,
    all: Variables,
    clashes: Vec<(String, String)>,
}

impl Collector {
    fn collect(&mut self, path: String, before: &str, value: &Value) -> Result<(), CliError> {
        let key = unescape(path.rsplit('/').next().unwrap_or_default());
        let own = format!("{before}{}", key.replace(['=', '\0'], "_"));
        let name =
            if self.keep_case { own.clone() } else { format!("{before}{}", in_capitals(&key)) };
        let text = match value {
            Value::Null => return Ok(()),
            _ if is_hidden_secret(value) => {
                let message = format!("the secret at {path} cannot be revealed");
                return Err(refusal(message, "only secrets below `app` can"));
            }
            Value::Object(_) => return self.collect_members(&path, &format!("{name}_"), value),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        if is_reserved(&name) {
            let message = format!("{path} would set {name}, which is reserved");
            return Err(refusal(message, "rename the key, or give a --prefix"));
        }
        if text.contains('\0') {
            return Err(refusal(format!("{path} contains a NUL byte"), "store it as base64"));
        }
        if before == self.prefix {
            self.exact.insert(own, (path.clone(), text.clone()));
        }
        if let Some((other, old)) = self.all.insert(name.clone(), (path.clone(), text.clone()))
            && old != text
        {
            self.clashes.push((format!("{other} and {path} both set {name}"), name));
        }
        Ok(())
    }

    fn finish(mut self) -> Result<Variables, CliError> {
        if let Some((clash, _)) =
            self.clashes.into_iter().find(|it| !self.exact.contains_key(&it.1))
        {
            let hint =
                if self.keep_case { "rename one" } else { "rename one, or give --keep-case" };
            return Err(refusal(clash, hint));
        }
        self.all.extend(self.exact);
        Ok(self.all)
    }

    fn collect_members(&mut self, path: &str, before: &str, map: &Value) -> Result<(), CliError> {
        let mut members = map.as_object().into_iter().flatten();
        members
            .try_for_each(|(key, it)| self.collect(format!("{path}/{}", escape(key)), before, it))
    }
}

/// Each variable that this command would set without flags, by its name.
pub(super) fn plain_variables(
    session: &mut CliSession,
    paths: &[String],
) -> Result<Variables, CliError> {
    let paths =
        Result::from_iter(paths.iter().map(|it| parse_path(it))).map_err(CliError::usage)?;
    let command =
        Command { paths, prefix: None, keep_case: false, cache: None, program: Vec::new() };
    let reading = layers::read(session, &command.paths, true)?;
    layers::check_present(&reading)?;
    command.variables(&reading)
}

impl Command {
    /// What the merge leaves of each path. A single value counts as a map with its own name.
    fn surviving(&self, reading: &Reading) -> Vec<(String, Value)> {
        let wrap = |path: &String| {
            let both = [&reading.masked[path], &reading.plain[path]].map(|it| json!(it));
            match path.rsplit_once('/').filter(|_| members(&both[0]).is_none()) {
                Some((above, key)) => (above.to_owned(), both.map(|it| json!({unescape(key): it}))),
                None => (path.clone(), both),
            }
        };
        let all = Vec::from_iter(self.paths.iter().map(wrap));
        let merged = Merged::of(all.iter().map(|(_, both)| Some(both.each_ref())));
        let mut own = Vec::from_iter(all.iter().map(|(path, _)| (path.clone(), Value::Null)));
        for (keys, value, layer) in merged.iter().flat_map(Merged::leaves) {
            *keys.iter().fold(&mut own[layer].1, |parent, key| &mut parent[key]) = value;
        }
        own
    }

    fn variables(&self, reading: &Reading) -> Result<Variables, CliError> {
        let prefix = self.prefix.as_deref().unwrap_or_default();
        let mut all = Variables::new();
        for (path, map) in self.surviving(reading) {
            let mut own = Collector {
                keep_case: self.keep_case,
                prefix: prefix.to_owned(),
                ..Collector::default()
            };
            own.collect_members(&path, prefix, &map)?;
            all.extend(own.finish()?);
        }
        Ok(all)
    }

    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let file = self.cache.as_deref();
        let client = session.long_lived_client()?;
        let read = layers::read_revealed(&client, &self.paths);
        let reading = block_on(cache::or_cached(&client, file, &self.paths, read))?;
        layers::check_present(&reading).inspect_err(|_| cache::at(file).discard())?;
        let variables = self.variables(&reading)?;
        cache::at(file).store(&reading);
        let longest = variables.values().max_by_key(|(_, value)| value.len());
        let source = std::process::Command::new(&self.program[0])
            .args(&self.program[1..])
            .envs(variables.iter().map(|(name, (_, value))| (name, value)))
            .exec();
        if let Some((path, value)) = longest
            && source.kind() == std::io::ErrorKind::ArgumentListTooLong
        {
            return Err(CliError::Failed {
                message: format!(
                    "the values are too large for a program's environment: {path} has {} KiB",
                    value.len() >> 10
                ),
                hint: Some(
                    "Linux allows 128 KiB for one variable; write a larger value to a file with \
                     `tiebeam render`"
                        .to_owned(),
                ),
            });
        }
        Err(CliError::File { what: "run", path: self.program[0].clone().into(), source })
    }
}
