//! Reads a template on the server's own disk into the renderer's request.

use crate::cli::commands::template::read_template;
use crate::cli::output::cli_error::CliError;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use tiebeam_proto::canonical;
use tiebeam_proto::rollout::TemplateRolloutStep;
use tiebeam_render::{Dialect, FileSpec, RenderInput, install_record, standalone};

const KEYS: [&str; 8] = ["name", "reads", "files", "check", "reload", "verify", "user", "strict"];
/// These steer a rollout to nodes. They are accepted, so that one file serves both.
const IGNORED_KEYS: [&str; 3] = ["nodes", "batch", "auto"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a map with `text` or `source`")]
struct File {
    text: String,
    owner: Option<String>,
    group: Option<String>,
    mode: Option<String>,
}

pub(super) struct Template {
    /// No path lies below another.
    pub reads: Vec<String>,
    /// Its values have only `node`.
    pub request: RenderInput,
    pub warnings: Vec<String>,
}

fn field<T: DeserializeOwned>(fields: &Value, key: &str, form: &str) -> Result<Option<T>, String> {
    Option::deserialize(&fields[key]).map_err(|_| format!("`{key}` must be {form}"))
}

fn parse_reads(fields: &Value) -> Result<Vec<String>, String> {
    let given: Vec<String> = match fields["reads"].as_str() {
        Some(one) => vec![one.to_owned()],
        None => field(fields, "reads", "a list of paths")?.unwrap_or_default(),
    };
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

fn parse_file(name: &str, given: &Value) -> Result<FileSpec, String> {
    let path = PathBuf::from(name);
    if !path.is_absolute()
        || name.ends_with('/')
        || path.components().any(|it| it == Component::ParentDir)
    {
        return Err("give an absolute path without `..` and a final `/`".to_owned());
    }
    let File { text, owner, group, mode } =
        File::deserialize(given).map_err(|it| it.to_string())?;
    let bits = |mode: String| u32::from_str_radix(&mode, 8).ok().filter(|bits| *bits <= 0o777);
    let mode = mode.map(|it| bits(it).ok_or("`mode` is octal, from 0000 to 0777")).transpose()?;
    FileSpec::new(path, text, [owner.as_deref(), group.as_deref()], mode)
        .map_err(|why| format!("this server has {why}"))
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

fn parse(fields: &Value, file: &Path, state: &Path) -> Result<Template, String> {
    let mut keys = fields.as_object().into_iter().flat_map(|map| map.keys()).map(String::as_str);
    if let Some(key) = keys.find(|key| !KEYS.contains(key) && !IGNORED_KEYS.contains(key)) {
        return Err(format!("there is no key `{key}`; there are {}", KEYS.join(", ")));
    }
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let user = field::<String>(fields, "user", "a user's name")?;
    let hook = |key: &str| {
        let argv = field::<Vec<String>>(fields, key, "a list: the program, then its arguments")?;
        let argv = argv.iter().flatten().map(|word| word.replace("{node}", &host)).collect();
        standalone::hook(argv, user.as_deref()).map_err(|why| format!("this server has {why}"))
    };
    let is_strict = field(fields, "strict", "true or false")?.unwrap_or(true);
    let dialect = if is_strict { Dialect::Strict2 } else { Dialect::Lenient2 };
    let mut files: Vec<FileSpec> = Vec::new();
    let mut warnings = Vec::new();
    let given = fields["files"].as_object().filter(|files| !files.is_empty());
    for (path, given) in given.ok_or("`files` must be a map with at least one path")? {
        let located = |text: String| format!("{path}: {text}");
        let file = parse_file(&path.replace("{node}", &host), given).map_err(located)?;
        if files.iter().any(|other| other.path == file.path) {
            return Err(located("`files` has it twice".to_owned()));
        }
        let found = tiebeam_render::check_syntax(&file.text, dialect).map_err(located)?;
        warnings.extend(found.into_iter().map(located));
        files.push(file);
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
    let request = RenderInput {
        job: String::new(),
        step: TemplateRolloutStep::Install,
        force: false,
        files,
        values: json!({"node": {"name": host}}),
        masked_values: Value::Null,
        check: hook("check")?,
        reload: hook("reload")?,
        verify: hook("verify")?,
        peers: Default::default(),
        record_folder: state.join(install_record::FOLDER).join(record_name(fields, file)?),
        replaced_folder: state.join("replaced-files"),
        result_path: None,
        dialect,
        // With revision 0, an existing file would not keep its owner and mode.
        revision: 1,
        retracted: BTreeMap::new(),
        unreported_job: None,
        siblings: Vec::new(),
        is_standalone: true,
    };
    Ok(Template { reads: parse_reads(fields)?, request, warnings })
}

impl Template {
    pub fn read(file: &Path, state: &Path) -> Result<Template, CliError> {
        parse(&read_template(file)?, file, state)
            .map_err(|why| CliError::usage(format!("{}: {why}", file.display())))
    }
}
