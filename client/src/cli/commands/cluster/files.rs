//! Joins files into one definition, and remembers the file and line of each entry.

use super::Sources;
use super::unread::{self, UnreadFile};
use crate::Error;
use crate::cli::args::file_placeholders::read_file_limited;
use crate::cli::args::job_words;
use crate::cli::commands::template_file;
use crate::cli::output::cli_error::CliError;
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use tiebeam_inventory::device_fields::STRING_FIELDS;
use tiebeam_inventory::hostlist;
use tiebeam_proto::limits::CALL_BYTES_MAX;
use tiebeam_proto::nearest::nearest;
use tiebeam_proto::yaml::{self, Content, Name, Node, YamlError};

const SUFFIXES: [&str; 2] = ["yaml", "yml"];
/// Comments and indentation make a file larger than the call that it becomes.
const FILE_BYTES_MAX: usize = 4 * CALL_BYTES_MAX;

pub(super) struct Definition {
    pub content: Value,
    /// `FILE:LINE`, by the label with which the daemon's messages begin.
    places: BTreeMap<String, String>,
    /// The JSON Schemas of the parameters of scheduled jobs.
    job_schemas: BTreeMap<String, Value>,
    /// The real paths of the files that were read, also as a template's `source`.
    used: std::cell::RefCell<BTreeSet<PathBuf>>,
}

fn unusable(place: impl std::fmt::Display, why: impl std::fmt::Display) -> CliError {
    CliError::usage(format!("{place}: {why}"))
}

/// An empty file is refused, because it may have been cut off, and would then prune its entries.
fn read_map(file: &Path, explain: fn(YamlError) -> String) -> Result<(String, Node), CliError> {
    let bytes = read_file_limited(&file.to_string_lossy(), FILE_BYTES_MAX, "a definition's file")?;
    let invalid = |error| unusable(file.display(), explain(error));
    let text = tiebeam_proto::text::decode(&bytes).map_err(|error| invalid(error.into()))?;
    match yaml::read(&text).map_err(invalid)? {
        Some(node) if matches!(node.content, Content::Map(_)) => Ok((text, node)),
        Some(Node { content: Content::Scalar { value: Ok(Value::Null), .. }, .. }) | None => {
            Err(unusable(file.display(), "it is empty; fill it, or delete it"))
        }
        Some(_) => Err(unusable(file.display(), "it holds no map (`name: value`)")),
    }
}

/// A secret keeps its spelling: `0123` and `no` are strings.
pub(super) fn read_secrets(file: &Path) -> Result<Value, CliError> {
    // The parser's own message may quote a secret.
    let explain = |YamlError { line, column, .. }| {
        format!(
            "line {line}, column {column}: give each name once, and its secret in single quotes"
        )
    };
    let (_, mut node) = read_map(file, explain)?;
    if let Content::Map(members) = &mut node.content {
        for (_, secret) in members {
            if matches!(secret.content, Content::Scalar { .. }) {
                secret.stringify_scalars_at(&[""]);
            }
        }
    }
    node.to_value().map_err(|error| unusable(file.display(), explain(error)))
}

fn files_in(directory: &Path, sources: &Sources) -> Result<Vec<PathBuf>, CliError> {
    let failed = |source| CliError::File { what: "read", path: directory.to_owned(), source };
    let secrets = sources.secrets.as_ref().and_then(|file| file.canonicalize().ok());
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(failed)? {
        let file = entry.map_err(failed)?.path();
        let is_hidden = file.file_name().is_some_and(|name| name.as_encoded_bytes()[0] == b'.');
        let suffix = file.extension().unwrap_or_default().to_string_lossy().to_lowercase();
        if is_hidden || file.is_dir() || secrets.is_some() && file.canonicalize().ok() == secrets {
            continue;
        }
        let stem = Path::new(file.file_stem().unwrap_or_default());
        let is_saved_as_text =
            suffix == "txt" && SUFFIXES.iter().any(|it| stem.extension() == Some(it.as_ref()));
        let is_misspelt = suffix.starts_with('y') && nearest(&suffix, SUFFIXES).is_some();
        if SUFFIXES.contains(&suffix.as_str()) {
            files.push(file);
        } else if sources.prune && (is_misspelt || is_saved_as_text) {
            let why = "it would not be read, and its entries would be pruned; name it *.yaml";
            return Err(unusable(file.display(), why));
        }
    }
    files.sort();
    match files.is_empty() {
        true => Err(unusable(directory.display(), "it has no *.yaml or *.yml")),
        false => Ok(files),
    }
}

/// A pull request's check must not print other files of its machine.
fn source_path(file: &Path, source: &str, place: &str) -> Result<PathBuf, CliError> {
    let directory = file.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(".".as_ref());
    let real = |path: &Path| {
        path.canonicalize()
            .map_err(|error| unusable(place, format!("cannot read {source}: {error}")))
    };
    let path = real(&directory.join(source))?;
    match path.starts_with(real(directory)?) {
        true => Ok(path),
        false => Err(unusable(
            place,
            format!(
                "{source}: a `source` must lie below the directory of its file, and so must what \
                 it includes"
            ),
        )),
    }
}

impl Definition {
    pub fn read(sources: &Sources, session: &mut CliSession) -> Result<Definition, CliError> {
        let mut joined = Definition {
            content: json!({}),
            places: BTreeMap::new(),
            job_schemas: BTreeMap::new(),
            used: BTreeSet::from_iter(sources.secrets.iter().flat_map(|it| it.canonicalize()))
                .into(),
        };
        for path in &sources.paths {
            let files = if path.is_dir() { files_in(path, sources)? } else { vec![path.clone()] };
            for file in files {
                joined.add_file(&file, session)?;
                joined.used.get_mut().extend(file.canonicalize());
            }
        }
        let mut unread = Vec::new();
        for file in sources.paths.iter().flat_map(|path| unread::candidates(path)) {
            if file.canonicalize().is_ok_and(|real| joined.used.get_mut().insert(real))
                && let Ok((_, node)) = read_map(&file, |_| String::new())
            {
                unread.extend(UnreadFile::new(file, &node));
            }
        }
        unread::refuse(session, &unread, &joined.content)?;
        Ok(joined)
    }

    fn add_file(&mut self, file: &Path, session: &mut CliSession) -> Result<(), CliError> {
        let (text, node) = read_map(file, |error| error.to_string())?;
        let Content::Map(sections) = node.content else { return Ok(()) };
        if sections.is_empty() {
            return Err(unusable(file.display(), "it is empty; fill it, or delete it"));
        }
        // The numbers of all entries are checked together, so that one error names them all.
        let mut entries = Vec::new();
        for (name, node) in sections {
            entries.extend(self.add_section(file, &name, node, session)?);
        }
        let all = Node { place: node.place, content: Content::Map(entries) };
        all.check_numbers(&text).map_err(|why| unusable(file.display(), why))
    }

    /// Returns the entries, with strings where the section expects them.
    fn add_section(
        &mut self,
        file: &Path,
        name: &Name,
        mut node: Node,
        session: &mut CliSession,
    ) -> Result<Vec<(Name, Node)>, CliError> {
        let section = name.text.as_str();
        let place = |line| format!("{}:{line}", file.display());
        let own = place(name.place.line);
        let first = self.places.entry(section.to_owned()).or_insert(own.clone()).clone();
        let is_word = ["cluster", "name"].contains(&section);
        let (empty, entries) = match node.content {
            Content::Map(entries) if section != "permits" && !is_word => {
                let named = entries.into_iter().map(|(it, node)| (it.text, it.place.line, node));
                (json!({}), Vec::from_iter(named))
            }
            Content::List(items) if section == "permits" => {
                let before = self.content[section].as_array().map_or(0, Vec::len);
                let numbered = items.into_iter().zip(before + 1..);
                (json!([]), numbered.map(|(it, n)| (n.to_string(), it.place.line, it)).collect())
            }
            Content::Scalar { .. } if is_word => {
                node.stringify_scalars_at(&[""]);
                (node.to_value().unwrap_or_default(), Vec::new())
            }
            _ if is_word => {
                return Err(unusable(own, format!("{section}: give the name as a string")));
            }
            _ if section == "permits" => return Err(unusable(own, "permits: give a list, or []")),
            _ => return Err(unusable(own, format!("{section}: give a map of entries, or {{}}"))),
        };
        match self.content.get(section) {
            None => self.content[section] = empty,
            Some(other) if is_word && *other != empty => {
                return Err(unusable(own, format!("{section}: {first} names another one")));
            }
            Some(_) => {}
        }
        let mut added = Vec::new();
        for (text, line, mut node) in entries {
            node.stringify_scalars_at(&self.string_pointers(section, &node, session));
            self.add_entry(file, (section, &text), &place(line), &node)?;
            added.push((Name { place: node.place, text }, node));
        }
        Ok(added)
    }

    fn add_entry(
        &mut self,
        file: &Path,
        (section, name): (&str, &str),
        place: &str,
        node: &Node,
    ) -> Result<(), CliError> {
        let label = if section == "values" { name.to_owned() } else { format!("{section}/{name}") };
        let refuse = |why: String| unusable(place, format!("{label}: {why}"));
        if self.content[section].get(name).is_some() {
            let first = self.places.get(&label).map_or("", String::as_str);
            return Err(refuse(format!("it is listed twice, first at {first}")));
        }
        let mut fields = node.to_value().map_err(|error| unusable(file.display(), error))?;
        if section == "templates" {
            let place = format!("{place}: {label}");
            let note = |path: &PathBuf| self.used.borrow_mut().extend([path.clone()]);
            template_file::read_sources(
                &mut fields,
                file.parent().unwrap_or(file),
                &refuse,
                |it| source_path(file, it, &place).inspect(note),
            )?;
        }
        if section == "devices" {
            let names = hostlist::split_outside_brackets(name).flat_map(hostlist::expand).flatten();
            self.places.extend(names.map(|name| (format!("{section}/{name}"), place.to_owned())));
        }
        self.places.insert(label, place.to_owned());
        match &mut self.content[section] {
            Value::Array(list) => list.push(fields),
            entries => entries[name] = fields,
        }
        Ok(())
    }

    /// The parts of an entry in which `0644` or `8.10` keeps its spelling.
    fn string_pointers(
        &mut self,
        section: &str,
        node: &Node,
        session: &mut CliSession,
    ) -> Vec<String> {
        let fixed: &[&str] = match section {
            "devices" | "profiles" | "programs" | "advice" => &STRING_FIELDS,
            "templates" => &template_file::STRING_POINTERS,
            "credentials" => &["/user"],
            "feeds" => &["/what/users"],
            "permits" => &["/to", "/devices"],
            "users" => &["/additional_groups"],
            _ => &[],
        };
        let fields = (section == "schedules").then(|| node.to_value().ok()).flatten();
        let Some(job) = fields.as_ref().and_then(|fields| fields["job"].as_str()) else {
            return fixed.iter().map(|pointer| (*pointer).to_owned()).collect();
        };
        // An unknown job is left to the daemon, whose error names the entry.
        let schema = self.job_schemas.entry(job.to_owned()).or_insert_with(|| {
            let description = session.client().ok().and_then(|client| client.job_desc(job).ok());
            description.map(|it| job_words::schema(&it).clone()).unwrap_or_default()
        });
        let mut pointers = Vec::new();
        for (name, param) in schema["properties"].as_object().into_iter().flatten() {
            let inner =
                param["x-strings"].as_array().into_iter().flatten().filter_map(Value::as_str);
            let whole = (param["type"] == "string").then_some("");
            pointers.extend(inner.chain(whole).map(|pointer| format!("/params/{name}{pointer}")));
        }
        pointers
    }

    /// Puts file and line before a message that begins with an entry, or with a path inside one.
    pub fn locate(&self, message: &mut String) {
        let Some((path, _)) = message.split_once(": ") else { return };
        let parents = path.rmatch_indices('/').map(|(end, _)| &path[..end]);
        let labels = Vec::from_iter([path].into_iter().chain(parents));
        let below =
            || self.places.range(format!("{path}/")..).next().filter(|it| it.0.starts_with(path));
        let schema = || labels.iter().find_map(|it| self.places.get(&format!("schemas/{it}")));
        let found = labels.iter().find_map(|label| self.places.get(*label)).or_else(schema);
        if let Some(place) = found.or_else(|| Some(below()?.1)) {
            *message = format!("{place}: {message}");
        }
    }

    pub fn locate_error(&self, mut error: Error) -> CliError {
        match &mut error {
            Error::Rpc(error) => self.locate(&mut error.message),
            Error::Job(result) => self.locate(&mut result.result_desc),
            _ => {}
        }
        CliError::Call(error)
    }
}
