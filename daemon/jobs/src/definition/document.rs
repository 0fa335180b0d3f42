//! The shape of a definition: its sections, and the job behind each entry.

use super::Args;
use super::ownership::Owners;
use crate::{Job, JobError};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::config::path::path;
use tiebeam_core::config::sections::{DEFINITIONS, device_sections};
use tiebeam_core::job::declaration::Params;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{ConfigPath, State};
use tiebeam_devices::network_address::is_valid_identifier;
use tiebeam_proto::RpcError;
use tiebeam_proto::error::shown;

pub(super) const CLUSTER_KEY: &str = "cluster";
pub(super) const NAME_KEY: &str = "name";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Section {
    Settings,
    Groups,
    Users,
    Schemas,
    Values,
    Credentials,
    Programs,
    Profiles,
    Advice,
    Devices,
    Templates,
    Feeds,
    Schedules,
    Permits,
}

/// Each section with its name and its job. An entry may refer to the sections above it.
const SECTIONS: [(Section, &str, &str); 14] = [
    (Section::Settings, "settings", "general_settings"),
    (Section::Groups, "groups", "group_create"),
    (Section::Users, "users", "user_create"),
    (Section::Schemas, "schemas", "config_schema_set"),
    (Section::Values, "values", "config_set"),
    (Section::Credentials, "credentials", "credential_set"),
    (Section::Programs, "programs", "device_define"),
    (Section::Profiles, "profiles", "device_define"),
    (Section::Advice, "advice", "device_define"),
    (Section::Devices, "devices", "device_set"),
    (Section::Templates, "templates", "template_set"),
    (Section::Feeds, "feeds", "feed_set"),
    (Section::Schedules, "schedules", "schedule_add"),
    (Section::Permits, "permits", "permit_issue"),
];

impl Section {
    pub fn all() -> impl Iterator<Item = Section> {
        SECTIONS.iter().map(|(section, ..)| *section)
    }

    pub fn name(self) -> &'static str {
        SECTIONS[self as usize].1
    }

    pub fn job(self) -> &'static Job {
        crate::find_job(SECTIONS[self as usize].2).expect("the table names built-in jobs")
    }

    pub fn stored_path(self, name: &str) -> ConfigPath {
        match self {
            Section::Values => ConfigPath::from_unchecked(name),
            section => path(&[section.name(), name]),
        }
    }

    pub fn is_in_registry(self) -> bool {
        (Section::Credentials..=Section::Devices).contains(&self)
    }

    /// The beginning of each message about an entry. The command line finds the line by it.
    pub fn label(self, name: &str) -> String {
        let name = String::from_iter(name.chars().filter(|c| !c.is_control()).take(1024));
        if self == Section::Values { name } else { format!("{}/{name}", self.name()) }
    }

    /// The parameter that takes the entry's name, where the entry has the other parameters.
    fn name_param(self) -> Option<&'static str> {
        match self {
            Section::Groups => Some("groupname"),
            Section::Users => Some("username"),
            Section::Devices => Some("devices"),
            Section::Credentials | Section::Templates | Section::Feeds | Section::Schedules => {
                Some("name")
            }
            _ => None,
        }
    }

    /// The job's parameters that change operating state, or that act differently in each run.
    fn excluded_params(self) -> &'static [&'static str] {
        match self {
            Section::Users => &["password", "encode_passwd"],
            Section::Devices => &["unset"],
            Section::Feeds => &["skip", "team"],
            Section::Permits => &["ttl_s", "uses"],
            _ => &[],
        }
    }
}

/// A permit's name is its place in the list, from 1.
#[derive(Clone, Debug)]
pub(super) struct Entry<'a> {
    pub section: Section,
    pub name: String,
    pub fields: &'a Value,
}

impl Entry<'_> {
    pub fn label(&self) -> String {
        self.section.label(&self.name)
    }

    pub fn stored_path(&self) -> ConfigPath {
        self.section.stored_path(&self.name)
    }

    /// The parameters of the section's job, with these fields in place of the entry's own.
    pub fn params(&self, fields: Value) -> Params {
        let name = &self.name;
        let define = |what| json!({"what": what, "name": name, "as": fields});
        let mut params = match self.section {
            Section::Settings => json!({"changes": {name: fields}}),
            Section::Schemas => json!({"path": name, "schema": fields}),
            Section::Values => json!({"path": name, "value": fields}),
            Section::Programs => define("program"),
            Section::Profiles => define("profile"),
            Section::Advice => define("advice"),
            _ => fields,
        };
        // An entry replaces the stored one, so its job must keep no field of that.
        for param in self.section.job().declaration.params.iter().filter(|it| it.is_resettable) {
            params.as_object_mut().map(|all| all.entry(param.name).or_insert(Value::Null));
        }
        if let Some(param) = self.section.name_param() {
            params[param] = json!(name);
        }
        if self.section == Section::Users {
            // Without this, `user_create` would issue a one-time secret.
            params["password"] = json!("");
        }
        if let Value::Object(params) = params { params } else { Params::new() }
    }

    pub fn refusal(&self, error: RpcError) -> RpcError {
        refusal(&self.label(), error)
    }

    pub fn failure(&self, error: impl Into<JobError>) -> JobError {
        let text = |why: String| format!("{}: {why}", self.label());
        match error.into() {
            JobError::Declined(why) => JobError::Declined(text(why)),
            JobError::Caused { cause, text: why, .. } => JobError::caused(cause, text(why)),
            other => JobError::Failed(text(other.to_string())),
        }
    }

    fn check_shape(&self) -> Result<(), RpcError> {
        match (self.section, self.fields) {
            (Section::Values, _) | (Section::Schemas, Value::Bool(_)) => Ok(()),
            (section, Value::Object(fields)) => {
                let excluded = section.excluded_params().iter().copied();
                match excluded.chain(section.name_param()).find(|it| fields.contains_key(*it)) {
                    Some(field) => Err(RpcError::invalid(field, "a definition does not have it")
                        .hint("leave it out, and use the entry's own jobs for it")),
                    None => Ok(()),
                }
            }
            _ => Err(problem("give a map of fields, or {} for none")),
        }
    }
}

pub(super) fn problem(why: impl Into<String>) -> RpcError {
    crate::framework::error::invalid_param(Args::definition.name, why)
}

pub(super) fn refusal(label: &str, error: RpcError) -> RpcError {
    RpcError {
        hint: error.hint,
        paths: error.paths,
        ..problem(format!("{label}: {}", error.message))
    }
}

pub(super) fn check_name(name: Option<&str>) -> Result<&str, RpcError> {
    let wrong = || RpcError::invalid(NAME_KEY, "give up to 63 letters, digits, `.`, `_` and `-`");
    name.filter(|name| is_valid_identifier(name, 63)).ok_or_else(wrong)
}

#[derive(Default)]
pub(super) struct Definition<'a> {
    pub cluster: Option<&'a str>,
    pub name: Option<&'a str>,
    /// A definition that prunes also has each section in which its name has applied entries.
    pub sections: BTreeMap<Section, Vec<Entry<'a>>>,
    /// The paths of `values` that it may have to prune.
    pub applied_paths: Vec<String>,
    pub secrets: Option<&'a Params>,
    pub prune: bool,
}

impl<'a> Definition<'a> {
    pub fn parse(state: &State, params: &'a Params) -> Result<Definition<'a>, RpcError> {
        let Args { definition, secrets, prune } = Args::read(params);
        let mut parsed = Definition { secrets, prune, ..Definition::default() };
        for (name, content) in definition.into_iter().flatten() {
            if name == NAME_KEY {
                parsed.name = Some(check_name(content.as_str()).map_err(|it| refusal(name, it))?);
                continue;
            }
            if name == CLUSTER_KEY {
                let wrong = || refusal(name, problem("give the cluster's name as a string"));
                parsed.cluster = Some(content.as_str().ok_or_else(wrong)?);
                continue;
            }
            let section = Section::all().find(|it| it.name() == name).ok_or_else(|| {
                let known = Section::all().map(Section::name).chain([CLUSTER_KEY, NAME_KEY]);
                refusal(&shown(name), RpcError::no_such("", "section", name, known))
            })?;
            parsed.sections.insert(section, parse_entries(section, content)?);
        }
        if let Some(name) = parsed.name.filter(|_| prune) {
            let has_applied = |it: &Section| {
                state.config.get_by_segments(&[DEFINITIONS, name, it.name()]).is_some()
            };
            for section in Section::all().filter(has_applied) {
                parsed.sections.entry(section).or_default();
            }
            let paths = Owners::read(&state.config, Some(name), Section::Values).own;
            parsed.applied_paths = paths.into_keys().map(str::to_owned).collect();
        }
        if parsed.sections.is_empty() && parsed.name.is_none() {
            return Err(problem("the definition has no section").hint("see cluster_export"));
        }
        Ok(parsed)
    }

    pub fn entries(&self, section: Section) -> &[Entry<'a>] {
        self.sections.get(&section).map_or(&[], Vec::as_slice)
    }

    pub fn all_entries(&self) -> impl Iterator<Item = &Entry<'a>> {
        self.sections.values().flatten()
    }

    pub fn prunes(&self, section: Section) -> bool {
        self.prune
            && (section != Section::Values || self.name.is_some())
            && self.sections.contains_key(&section)
    }

    pub fn locks(&self) -> Vec<PathLock> {
        let listed = self.entries(Section::Values).iter().map(|entry| &entry.name);
        let values = PathLock::covering(listed.chain(&self.applied_paths).map(String::as_str));
        let own = self.name.map(|name| path(&[DEFINITIONS, name]));
        let mut paths = BTreeSet::from_iter(own.as_ref().map(ConfigPath::as_str));
        for section in self.sections.keys() {
            match section {
                Section::Values => paths.extend(values.iter().map(|lock| &*lock.path)),
                Section::Settings => paths.extend(["settings", "ssl"]),
                _ if section.is_in_registry() => paths.extend(Vec::from_iter(device_sections())),
                _ => paths.extend([section.name()]),
            }
        }
        paths.into_iter().map(PathLock::write).collect()
    }
}

fn parse_entries(section: Section, content: &Value) -> Result<Vec<Entry<'_>>, RpcError> {
    let named: Vec<(String, &Value)> = match (section, content) {
        (Section::Permits, Value::Array(list)) => {
            list.iter().zip(1..).map(|(fields, place)| (format!("{place}"), fields)).collect()
        }
        (Section::Permits, _) => {
            return Err(refusal(section.name(), problem("give a list, or [] for none")));
        }
        (_, Value::Object(map)) => map.iter().map(|(name, it)| (name.clone(), it)).collect(),
        _ => return Err(refusal(section.name(), problem("give a map of entries, or {} for none"))),
    };
    let entry = |(name, fields): (String, _)| {
        let entry = Entry { section, name, fields };
        entry.check_shape().map_err(|error| entry.refusal(error))?;
        // A second spelling of a path would hide that an entry stands twice.
        let is_path = matches!(section, Section::Values | Section::Schemas);
        if is_path && !ConfigPath::parse(&entry.name).is_ok_and(|it| it.as_str() == entry.name) {
            return Err(entry.refusal(problem("give a path such as app/web")));
        }
        Ok(entry)
    };
    named.into_iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_in_the_order_of_the_sections() {
        for (place, section) in Section::all().enumerate() {
            assert_eq!(section as usize, place);
            assert!(section.job().declaration.kind == tiebeam_proto::Kind::Modify);
        }
    }
}
