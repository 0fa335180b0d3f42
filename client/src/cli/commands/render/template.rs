//! Reads a template on the server's own disk, and makes the renderer's requests from it.

use super::RenderCommand;
use crate::cli::commands::template_file::read_template;
use crate::cli::output::cli_error::CliError;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use tiebeam_proto::batch::size_text;
use tiebeam_proto::canonical;
use tiebeam_proto::path::escape;
use tiebeam_proto::rollout::{COMMAND_TIMEOUT_S_MAX, TemplateRolloutStep};
use tiebeam_render::{Dialect, FileSpec, RenderInput, install_record, server, standalone};

const KEYS: [&str; 10] =
    ["name", "reads", "files", "check", "reload", "verify", "user", "strict", "timeout_s", "batch"];
/// These steer a rollout to nodes. They are accepted, so that one file serves both.
const IGNORED_KEYS: [&str; 2] = ["nodes", "auto"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a map with `text` or `source`")]
struct File {
    text: String,
    owner: Option<String>,
    group: Option<String>,
    mode: Option<String>,
}

impl File {
    fn mode_bits(&self) -> Option<u32> {
        u32::from_str_radix(self.mode.as_ref()?, 8).ok().filter(|bits| *bits <= 0o777)
    }
}

pub(super) struct Template {
    /// No path lies below another.
    pub reads: Vec<String>,
    /// Its `name`, or else the stem of its file.
    pub name: String,
    /// The variable `node`.
    pub node: Value,
    pub warnings: Vec<String>,
    files: Vec<(PathBuf, File)>,
    /// `check`, `reload` and `verify`.
    commands: [Vec<String>; 3],
    user: Option<String>,
    pub timeout_s: Option<u64>,
    /// `None` if the servers take no turns.
    pub batch: Option<String>,
    dialect: Dialect,
    pub record_name: String,
    digest: String,
}

fn field<T: DeserializeOwned>(fields: &Value, key: &str, form: &str) -> Result<Option<T>, String> {
    Option::deserialize(&fields[key]).map_err(|_| format!("`{key}` must be {form}"))
}

fn parse_reads(fields: &Value, host: &str) -> Result<Vec<String>, String> {
    let given: Vec<String> = match fields["reads"].as_str() {
        Some(one) => vec![one.to_owned()],
        None => field(fields, "reads", "a list of paths")?.unwrap_or_default(),
    };
    let given = Vec::from_iter(given.iter().map(|path| path.replace("{node}", &escape(host))));
    let mut given = Vec::from_iter(given.iter().map(|path| path.trim_matches('/')));
    given.sort_unstable();
    let mut reads: Vec<String> = Vec::new();
    for path in given {
        if !matches!(path.split('/').next(), Some("app" | "nodes" | "devices")) {
            return Err(format!("`reads`: {path:?} is not below app, nodes or devices"));
        }
        if !reads.iter().any(|outer| Path::new(path).starts_with(outer)) {
            reads.push(path.to_owned());
        }
    }
    Ok(reads)
}

fn parse_file(name: &str, given: &Value) -> Result<(PathBuf, File), String> {
    let path = PathBuf::from(name);
    if !path.is_absolute()
        || name.ends_with('/')
        || path.components().any(|it| it == Component::ParentDir)
    {
        return Err("give an absolute path without `..` and a final `/`".to_owned());
    }
    let file = File::deserialize(given).map_err(|it| it.to_string())?;
    if file.mode.is_some() && file.mode_bits().is_none() {
        return Err("`mode` is octal, from 0000 to 0777".to_owned());
    }
    Ok((path, file))
}

/// The name of the directory that remembers what this template has written.
fn record_name(fields: &Value, file: &Path) -> Result<String, String> {
    let form = "made of letters, digits, `-` and `_`";
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    match field::<String>(fields, "name", form)? {
        Some(name) if !name.is_empty() && name.chars().all(is_plain) => Ok(name),
        Some(_) => Err(format!("`name` must be {form}")),
        None => {
            let whole = std::path::absolute(file).map_err(|why| why.to_string())?;
            let digest = canonical::digest(&json!(whole.to_string_lossy()));
            let stem = file.file_stem().unwrap_or_default().display();
            Ok(format!("{stem}-{}", canonical::hex(&digest[..4])))
        }
    }
}

/// The variable `node`: the host's name, and what `--var` gives.
fn local_values(variables: &[String]) -> Result<Value, CliError> {
    let mut node = json!({"name": rustix::system::uname().nodename().to_string_lossy()});
    let inherited = std::env::var("TIEBEAM_RENDER_VARS").unwrap_or_default();
    for variable in inherited.split_whitespace().chain(variables.iter().map(String::as_str)) {
        let unusable = |why| CliError::usage(format!("--var {variable}: {why}"));
        let pair = variable.split_once('=').filter(|(key, _)| !key.split('.').any(str::is_empty));
        let (key, value) = pair.ok_or_else(|| unusable("give KEY=VALUE, such as rack=7"))?;
        let place = key.split('.').try_fold(&mut node, |parent, name| {
            if parent.is_string() { None } else { Some(&mut parent[name]) }
        });
        let place = place.filter(|it| !it.is_object());
        *place.ok_or_else(|| unusable("a key cannot have both a value and keys below it"))? =
            value.into();
    }
    match node["name"] == "" {
        true => Err(CliError::usage("the host has no name: give one with --var name=NAME")),
        false => Ok(node),
    }
}

fn parse_timeout(fields: &Value) -> Result<Option<u64>, String> {
    let form = format!("a whole number from 1 to {COMMAND_TIMEOUT_S_MAX}");
    match field(fields, "timeout_s", &form)? {
        given @ (None | Some(1..=COMMAND_TIMEOUT_S_MAX)) => Ok(given),
        _ => Err(format!("`timeout_s` must be {form}")),
    }
}

fn parse_batch(fields: &Value) -> Result<Option<String>, String> {
    let has_verify = fields["verify"].as_array().is_some_and(|argv| !argv.is_empty());
    let batch = match &fields["batch"] {
        Value::Null => has_verify.then(|| "25%".to_owned()),
        given => Some(size_text(given).ok_or("`batch` must be a number from 1 on, or 1% to 100%")?),
    };
    Ok(batch.filter(|batch| batch != "100%"))
}

fn parse(fields: &Value, file: &Path, node: Value) -> Result<Template, String> {
    let mut keys = fields.as_object().into_iter().flat_map(|map| map.keys()).map(String::as_str);
    if let Some(key) = keys.find(|key| !KEYS.contains(key) && !IGNORED_KEYS.contains(key)) {
        return Err(format!("there is no key `{key}`; there are {}", KEYS.join(", ")));
    }
    let host = node["name"].as_str().unwrap_or_default().to_owned();
    let user = field::<String>(fields, "user", "a user's name")?;
    let command = |key: &str| {
        let argv = field::<Vec<String>>(fields, key, "a list: the program, then its arguments")?;
        Ok::<_, String>(argv.iter().flatten().map(|word| word.replace("{node}", &host)).collect())
    };
    let is_strict = field(fields, "strict", "true or false")?.unwrap_or(true);
    let dialect = if is_strict { Dialect::Strict2 } else { Dialect::Lenient2 };
    let mut files: Vec<(PathBuf, File)> = Vec::new();
    let mut warnings = Vec::new();
    let given = fields["files"].as_object().filter(|files| !files.is_empty());
    for (path, given) in given.ok_or("`files` must be a map with at least one path")? {
        let located = |text: String| format!("{path}: {text}");
        let (path, file) = parse_file(&path.replace("{node}", &host), given).map_err(located)?;
        if files.iter().any(|(other, _)| *other == path) {
            return Err(located("`files` has it twice".to_owned()));
        }
        let found = tiebeam_render::check_syntax(&file.text, dialect).map_err(located)?;
        warnings.extend(found.into_iter().map(located));
        files.push((path, file));
    }
    if files.len() > 1 && fields["check"].to_string().contains("{staged}") {
        return Err("`{staged}` in `check` needs a template with one file".to_owned());
    }
    if let Some(key) =
        ["reload", "verify"].iter().find(|it| fields[it].to_string().contains("{staged}"))
    {
        return Err(format!(
            "`{{staged}}` works only in `check`; give `{key}` the file's own path"
        ));
    }
    let stem = file.file_stem().unwrap_or_default().to_string_lossy();
    Ok(Template {
        commands: [command("check")?, command("reload")?, command("verify")?],
        record_name: record_name(fields, file)?,
        reads: parse_reads(fields, &host)?,
        name: fields["name"].as_str().unwrap_or(&stem).to_owned(),
        timeout_s: parse_timeout(fields)?,
        batch: parse_batch(fields)?,
        digest: canonical::hex(&canonical::digest(fields)),
        node,
        warnings,
        files,
        user,
        dialect,
    })
}

impl Template {
    /// Looks up no account, because the directory of users may not answer yet.
    pub fn read(options: &RenderCommand) -> Result<Template, CliError> {
        let file = &options.file;
        parse(&read_template(file)?, file, local_values(&options.var)?)
            .map_err(|why| CliError::usage(format!("{}: {why}", file.display())))
    }

    pub fn paths(&self) -> Vec<String> {
        self.files.iter().map(|(path, _)| path.display().to_string()).collect()
    }

    pub fn missing_path(&self) -> Option<String> {
        self.paths().into_iter().find(|path| !Path::new(path).exists())
    }

    /// A request without values. The error names an unknown account.
    pub fn request(&self, state: &Path) -> Result<RenderInput, String> {
        let spec = |(path, file): &(PathBuf, File)| {
            let accounts = [&file.owner, &file.group].map(Option::as_deref);
            FileSpec::new(path.clone(), file.text.clone(), accounts, file.mode_bits())
                .map_err(|why| format!("{}: this server has {why}", path.display()))
        };
        let [check, reload, verify] = self.commands.clone().map(|argv| {
            standalone::hook(argv, self.user.as_deref())
                .map_err(|why| format!("this server has {why}"))
        });
        let records = state.join(install_record::FOLDER);
        // A check of this template may quote the secret in a file of any other on this server.
        let others = records.read_dir().into_iter().flatten().flatten();
        Ok(RenderInput {
            job: jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S.%6fZ").to_string(),
            step: TemplateRolloutStep::Install,
            force: false,
            files: self.files.iter().map(spec).collect::<Result<_, _>>()?,
            values: Value::Null,
            masked_values: Value::Null,
            check: check?,
            reload: reload?,
            verify: verify?,
            peers: Default::default(),
            record_folder: records.join(&self.record_name),
            replaced_folder: state.join("replaced-files"),
            result_path: None,
            dialect: self.dialect,
            // With revision 0, an existing file would not keep its owner and mode.
            revision: 1,
            retracted: BTreeMap::new(),
            unreported_job: None,
            siblings: others.filter_map(|it| it.file_name().into_string().ok()).collect(),
            is_standalone: true,
            server: server::Request { template: self.digest.clone(), ..Default::default() },
            timeout_s: self.timeout_s,
        })
    }
}
