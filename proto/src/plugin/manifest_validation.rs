//! Parses and validates a plug-in's manifest, `plugin.yaml`. Every error gives its line number.

use super::{
    MANIFEST_BYTES_MAX, PluginJob, PluginJobAccessMode, PluginManifest, PluginParam,
    PluginParamType,
};
use crate::batch::size_text;
use crate::placeholders;
use crate::yaml::{self, Content, Node, Place, YamlError};
use serde_json::Value;

/// Names that a plug-in may not have, because they are prefixes of built-in or reserved job names.
/// A test checks that the prefix of every built-in job is listed.
const RESERVED_NAMES: &str = "affinity approval bucket bucketfs cert clock cluster command config \
    conn credential db debug device dlhc feed file firmware general group history host hw infra \
    job level license lock log master monitoring node nodes object permit plugin remote right \
    schedule service settings st template token update user vcenter what";
/// The parameters that Tiebeam adds to a plug-in's jobs.
const ADDED_PARAMS: [&str; 3] = ["nodes", "batch", "stop_after_failures"];
const JOBS_MAX: usize = 64;

/// The properties of a program file in the plug-in's folder that are needed to validate a job that
/// runs the program.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct PluginProgramFileProperties {
    is_executable: bool,
    has_windows_line_ends: bool,
}

impl PluginProgramFileProperties {
    /// Inspects a program file. `mode` is its Unix file mode, and `start` is its first bytes, which
    /// must include the first line.
    pub fn new(mode: u32, start: &[u8]) -> PluginProgramFileProperties {
        let first_line = start.split(|byte| *byte == b'\n').next().unwrap_or_default();
        PluginProgramFileProperties {
            is_executable: mode & 0o100 != 0,
            has_windows_line_ends: first_line.starts_with(b"#!") && first_line.ends_with(b"\r"),
        }
    }
}

/// A validation error in the manifest. `at` is the path of keys and list indexes to the invalid
/// value.
struct PluginManifestViolation {
    at: Vec<String>,
    why: String,
}

fn require(
    holds: bool,
    at: &[&str],
    why: impl Into<String>,
) -> Result<(), PluginManifestViolation> {
    let at = || at.iter().map(|key| (*key).to_owned()).collect();
    holds.then_some(()).ok_or_else(|| PluginManifestViolation { at: at(), why: why.into() })
}

fn prefix_violation_path(
    keys: &[&str],
    checked: Result<(), PluginManifestViolation>,
) -> Result<(), PluginManifestViolation> {
    checked.map_err(|mut violation| {
        violation.at.splice(..0, keys.iter().map(|key| (*key).to_owned()));
        violation
    })
}

/// The line and column of the value at the key path `at`. If the document lacks a part of that
/// path, returns the position of the deepest key that exists.
fn find_key_position(node: &Node, at: &[String], fallback: Place) -> Place {
    let Some((key, rest)) = at.split_first() else { return fallback };
    let found = match &node.content {
        Content::Map(members) => members
            .iter()
            .find(|(name, _)| name.text == *key)
            .map(|(name, node)| (name.place, node)),
        Content::List(items) => {
            key.parse().ok().and_then(|at: usize| items.get(at)).map(|node| (node.place, node))
        }
        Content::Scalar { .. } => None,
    };
    found.map_or(fallback, |(place, node)| find_key_position(node, rest, place))
}

fn is_lowercase_identifier(text: &str, bytes_max: usize, others: &[u8]) -> bool {
    let is_plain =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || others.contains(&byte);
    text.starts_with(|c: char| c.is_ascii_lowercase())
        && text.len() <= bytes_max
        && text.bytes().all(is_plain)
}

fn is_safe_path(path: &str) -> bool {
    !path.contains(char::is_control) && path.split('/').all(|name| name != "..")
}

/// Checks the name of a plug-in.
///
/// # Errors
/// The rule that the name breaks.
pub fn check_plugin_name(name: &str) -> Result<(), String> {
    if name.len() < 2 || !is_lowercase_identifier(name, 24, b"") {
        return Err(
            "a name has 2 to 24 lower-case letters and digits, and begins with a letter".into()
        );
    }
    match RESERVED_NAMES.split(' ').any(|reserved| reserved == name) {
        true => Err(format!("Tiebeam's own jobs begin with {name}_; choose another name")),
        false => Ok(()),
    }
}

fn check_param(
    job: &PluginJob,
    index: usize,
    param: &PluginParam,
) -> Result<(), PluginManifestViolation> {
    let name = &param.name;
    let rule = "a parameter's name has up to 32 lower-case letters, digits and `_`";
    require(is_lowercase_identifier(name, 32, b"_"), &["name"], rule)?;
    let is_added = ADDED_PARAMS.contains(&name.as_str());
    require(!is_added, &["name"], format!("Tiebeam adds `{name}` itself; choose another name"))?;
    let is_repeated = job.params.iter().take(index).any(|other| other.name == *name);
    require(!is_repeated, &["name"], format!("`{name}` is declared twice"))?;
    require(!param.about.contains(char::is_control), &["about"], "`about` is one line")?;
    check_default_and_choices(param)
}

fn has_type(value: &Value, kind: PluginParamType) -> bool {
    let is_line = |value: &Value| value.as_str().is_some_and(|it| !it.contains(char::is_control));
    let is_name = |text: &str| is_lowercase_identifier(&text.replace('_', "a"), 32, b"-");
    match kind {
        PluginParamType::Line => is_line(value),
        PluginParamType::Text => value.is_string(),
        PluginParamType::Name => value.as_str().is_some_and(is_name),
        PluginParamType::Int => value.is_i64(),
        PluginParamType::Float => value.is_number(),
        PluginParamType::Bool => value.is_boolean(),
        PluginParamType::Lines => value.as_array().is_some_and(|lines| lines.iter().all(is_line)),
        PluginParamType::List => value.is_array(),
        PluginParamType::Dict => value.is_object(),
        PluginParamType::Object => true,
    }
}

fn check_default_and_choices(param: &PluginParam) -> Result<(), PluginManifestViolation> {
    use PluginParamType::{Int, Line, Name};
    let may_choose = param.choices.is_empty() || matches!(param.kind, Line | Name | Int);
    require(may_choose, &["choices"], "only the types line, name and int have `choices`")?;
    for (key, values) in [("choices", &param.choices[..]), ("default", param.default.as_slice())] {
        let why = format!("a secret has no `{key}`, because the help would show it");
        require(values.is_empty() || !param.secret, &[key], why)?;
        let why = format!("`{key}` does not fit `type`; a string such as \"1.10\" needs quotes");
        require(values.iter().all(|value| has_type(value, param.kind)), &[key], why)?;
    }
    let is_allowed = param.default.iter().all(|default| param.allows(default));
    require(is_allowed, &["default"], "`default` must be one of `choices`")
}

/// Warns of an option whose value is dropped if a call omits a parameter.
fn dangling_option(job: &PluginJob, option: &str, value: &str) -> Option<String> {
    let is_option = option.starts_with('-') && option != "--" && !option.contains(['=', '{']);
    let mut omitted = job.params.iter().filter(|param| param.optional && param.default.is_none());
    let name = &omitted.find(|param| placeholders::mentions(value, &param.name))?.name;
    let separator = if option.starts_with("--") { "=" } else { "" };
    (is_option && !value.starts_with('-')).then(|| {
        format!(
            "without `{name}`, the program gets {option} with no value; write \
             \"{option}{separator}{value}\", or give `{name}` a `default`"
        )
    })
}

fn check_placeholders(
    job: &PluginJob,
    key: &str,
    words: &[String],
) -> Result<(), PluginManifestViolation> {
    use PluginParamType::{Dict, Lines, List, Object};
    for (index, word) in words.iter().enumerate() {
        let at = [key, &index.to_string()];
        let is_text = !word.contains('\0') && (key == "run" || !word.is_empty());
        require(is_text, &at, format!("an entry of `{key}` is empty or has a zero byte"))?;
        for param in job.params.iter().filter(|param| placeholders::mentions(word, &param.name)) {
            let name = &param.name;
            let remedy = "the program reads it from standard input";
            let why = format!("`{name}` is secret, and others would see it in `{key}`; {remedy}");
            require(!param.secret, &at, why)?;
            let why = format!("`{name}` is no single value, so it has no placeholder; {remedy}");
            require(!matches!(param.kind, Lines | List | Dict | Object), &at, why)?;
        }
        // Braces that name no parameter are normally passed to the program unchanged. An argument
        // that consists only of `{unknown_name}` is rejected, because it is probably a mistyped
        // placeholder.
        let alone = word.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
        let is_known = |name: &str| job.params.iter().any(|param| param.name == name);
        let is_typo =
            alone.is_some_and(|name| is_lowercase_identifier(name, 32, b"_") && !is_known(name));
        require(!is_typo, &at, format!("{word} names no parameter; declare it in `params`"))?;
    }
    Ok(())
}

fn check_program(
    job: &PluginJob,
    file: &impl Fn(&str) -> Option<PluginProgramFileProperties>,
) -> Result<(), PluginManifestViolation> {
    let program = job.run.first().map_or("", String::as_str);
    let is_path = !program.is_empty() && !program.contains('{') && is_safe_path(program);
    let rule = "begin with the program: a path in the folder, or an absolute one";
    require(is_path, &["run"], rule)?;
    if program.starts_with('/') {
        return Ok(());
    }
    let found = file(program.trim_start_matches("./"));
    let why = format!("the folder has no file {program}; an installed program needs its full path");
    require(found.is_some(), &["run"], why)?;
    let why = format!("{program} is not executable; run chmod +x on it");
    require(found.is_some_and(|found| found.is_executable), &["run"], why)?;
    let why = format!("{program} has Windows line ends (CRLF); save it with Unix line ends");
    require(found.is_some_and(|found| !found.has_windows_line_ends), &["run"], why)
}

fn check_job(job: &PluginJob) -> Result<(), PluginManifestViolation> {
    let is_line = !job.summary.trim().is_empty() && !job.summary.contains(char::is_control);
    require(is_line, &["summary"], "the summary is one line")?;
    for (index, param) in job.params.iter().enumerate() {
        prefix_violation_path(&["params", &index.to_string()], check_param(job, index, param))?;
    }
    check_placeholders(job, "run", &job.run)?;
    check_placeholders(job, "locks", job.locks.as_deref().unwrap_or_default())?;
    for (index, example) in job.examples.iter().enumerate() {
        let is_known = |key: &&String| {
            ADDED_PARAMS.contains(&key.as_str())
                || job.params.iter().any(|param| param.name == **key)
        };
        let at = ["examples", &index.to_string()];
        require(
            example.keys().all(|key| is_known(&key)),
            &at,
            "an example has an unknown parameter",
        )?;
    }
    let is_act = job.kind == PluginJobAccessMode::Act;
    let is_folder = |path: &String| path.starts_with('/') && is_safe_path(path);
    let is_group = |name: &String| is_lowercase_identifier(name.trim_start_matches('_'), 32, b"_-");
    let has_batch = !job.batch.is_null();
    let rules = [
        (!has_batch || size_text(&job.batch).is_some(), "batch", "give a number, or 1% to 100%"),
        (!has_batch || !job.runs_on_single_node(), "batch", "this job runs on one node only"),
        (job.groups.iter().all(is_group), "groups", "give the names of groups"),
        (job.node_selectors().is_some(), "nodes", "give a node, `label=value`, or a list of them"),
        (job.writes.iter().all(is_folder), "writes", "give absolute paths without `..`"),
        (is_act || job.writes.is_empty(), "writes", "only a job of the kind act writes to folders"),
        (is_act || !job.dry_run, "dry_run", "only a job of the kind act needs `dry_run`"),
        ((1..=86_400).contains(&job.timeout_s), "timeout_s", "give 1 to 86400 seconds"),
        ((16..=1 << 24).contains(&job.memory_mib), "memory_mib", "give 16 to 16777216 MiB"),
        ((1..=10_000).contains(&job.processes), "processes", "give 1 to 10000 processes"),
    ];
    rules.into_iter().try_for_each(|(holds, key, why)| require(holds, &[key], why))
}

impl PluginManifest {
    /// What is allowed in the declaration, but probably a mistake.
    pub fn warnings(&self) -> Vec<String> {
        let of_jobs = self.jobs.iter().flat_map(|(name, job)| {
            let found = job.run.windows(2).filter_map(|it| dangling_option(job, &it[0], &it[1]));
            found.map(move |warning| format!("{name}: {warning}"))
        });
        of_jobs.collect()
    }

    fn check(
        &self,
        file: &impl Fn(&str) -> Option<PluginProgramFileProperties>,
    ) -> Result<(), PluginManifestViolation> {
        check_plugin_name(&self.name).or_else(|why| require(false, &["name"], why))?;
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "._+-".contains(c);
        let is_version =
            (1..=40).contains(&self.version.len()) && self.version.chars().all(is_plain);
        require(
            is_version,
            &["version"],
            "a version has up to 40 letters, digits, `.`, `_`, `+` and `-`",
        )?;
        require((1..=JOBS_MAX).contains(&self.jobs.len()), &["jobs"], "declare 1 to 64 jobs")?;
        let prefix = format!("{}_", self.name);
        for (name, job) in &self.jobs {
            let at = ["jobs", name];
            let is_name = name.len() > prefix.len()
                && name.starts_with(&prefix)
                && is_lowercase_identifier(name, 64, b"_");
            let rule =
                format!("a job's name is {prefix} and more lower-case letters, digits or `_`");
            require(is_name, &at, rule)?;
            prefix_violation_path(&at, check_job(job).and_then(|()| check_program(job, file)))?;
        }
        Ok(())
    }

    /// Parses and checks `plugin.yaml`. `file` looks a path up in the plug-in's folder.
    ///
    /// # Errors
    /// The first fault, with its line.
    pub fn parse(
        bytes: &[u8],
        file: impl Fn(&str) -> Option<PluginProgramFileProperties>,
    ) -> Result<PluginManifest, YamlError> {
        let top = Place { line: 1, column: 1 };
        let error = |Place { line, column }, reason| YamlError { line, column, reason };
        if bytes.len() > MANIFEST_BYTES_MAX {
            return Err(error(top, "the file may have 64 KiB".to_owned()));
        }
        let text = crate::text::decode(bytes)?;
        let document = yaml::read(&text)?;
        let document = document.ok_or_else(|| error(top, "the file is empty".to_owned()))?;
        let manifest: PluginManifest = yaml::from_str(&text).map_err(|mut error| {
            if error.reason.starts_with("invalid type: map, expected a string") {
                error.reason.push_str("; a placeholder needs quotes, as in \"{site}\"");
            } else if error.reason.ends_with("expected a sequence") {
                error.reason.push_str(", such as [first, second]");
            }
            error
        })?;
        let checked = manifest.check(&file);
        checked.map_err(|PluginManifestViolation { at, why }| {
            error(find_key_position(&document, &at, top), why)
        })?;
        Ok(manifest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "name: wiki\nversion: 1.10\njobs:\n  wiki_put:\n    kind: act\n    \
        summary: Publish\n    run: [put, \"{site}\", \"{print $1}\"]\n    params:\n    \
        - {name: site}\n    - {name: token, secret: true}\n";

    fn parse(text: &str) -> Result<PluginManifest, YamlError> {
        PluginManifest::parse(text.as_bytes(), |path| match path {
            "put" => Some(PluginProgramFileProperties::new(0o755, b"#!/bin/sh\n\r\n")),
            "plain" => Some(PluginProgramFileProperties::new(0o644, b"#!/bin/sh\n")),
            "dos" => Some(PluginProgramFileProperties::new(0o755, b"#!/bin/sh\r\n")),
            _ => None,
        })
    }

    #[test]
    fn a_declaration_keeps_its_spelling_and_survives_the_configuration() {
        let manifest = parse(VALID).unwrap();
        assert_eq!(manifest.version, "1.10");
        assert_eq!(parse(&format!("\u{feff}{}", VALID.replace('\n', "\r\n"))).unwrap(), manifest);
        assert_eq!(
            serde_json::from_value::<PluginManifest>(serde_json::json!(manifest)).unwrap(),
            manifest
        );
    }

    #[test]
    fn a_bad_declaration_is_refused_with_its_line() {
        for (old, new, line, words) in [
            ("name: wiki", "name: node", 1, "own jobs"),
            ("name: wiki", "name: My_Wiki", 1, "lower-case"),
            ("1.10", "../1", 2, "a version"),
            ("wiki_put", "put", 4, "is wiki_"),
            ("kind: act", "kind: do", 5, "unknown variant"),
            ("summary:", "sumary:", 6, "unknown field `sumary`"),
            ("\"{site}\"", "{site}", 7, "needs quotes"),
            ("{site}", "{token}", 7, "is secret"),
            ("{site}", "{sight}", 7, "names no parameter"),
            ("[put,", "[../put,", 7, "a path in the folder"),
            ("[put,", "[uptime,", 7, "full path"),
            ("[put,", "[plain,", 7, "chmod +x"),
            ("[put,", "[dos,", 7, "CRLF"),
            ("{name: site}", "{name: site, type: dict}", 7, "no single value"),
            ("{name: site}", "{name: site, default: 1.10}", 9, "needs quotes"),
            ("{name: site}", "{name: site, type: int, choices: [a]}", 9, "does not fit"),
            ("{name: site}", "{name: site, choices: [a], default: b}", 9, "one of `choices`"),
            ("{name: site}", "{name: site, type: bool, choices: [true]}", 9, "only the types"),
            ("secret: true", "secret: true, default: a", 10, "a secret has no"),
            ("name: token", "name: site", 10, "twice"),
            ("name: token", "name: batch", 10, "adds `batch`"),
            ("true}\n", "true}\n    locks: [\"a/{token}\"]\n", 11, "is secret"),
            ("true}\n", "true}\n    writes: [srv]\n", 11, "absolute"),
            ("true}\n", "true}\n    groups: editors\n", 11, "[first, second]"),
            ("true}\n", "true}\n    timeout_s: 0\n", 11, "1 to 86400"),
            ("kind: act", "kind: read\n    writes: [/srv]", 6, "kind act"),
        ] {
            let error = parse(&VALID.replace(old, new)).unwrap_err();
            assert!(error.line == line && error.reason.contains(words), "{new}: {error}");
        }
    }
}
