//! The order of an apply, and the way in which it runs other jobs inside its transaction.

use super::document::{CLUSTER_KEY, Definition, Entry, Section};
use super::ownership::{self, Listed};
use super::{devices, entries, export, permits, prune, secrets, team, values};
use crate::shared::template_changes::with_config;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::config::general_settings::SETTINGS;
use tiebeam_core::config::path::path;
use tiebeam_core::config::sections::DEFINITIONS;
use tiebeam_core::job::call_validation::{check_params, non_string_value_warnings};
use tiebeam_core::job::declaration::Params;
use tiebeam_core::leases::PREFIXES_PATH;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_core::{ConfigTree, State};
use tiebeam_proto::record::ChangeOp;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Role {
    Administrator,
    Team,
}

pub(super) struct Apply<'a> {
    pub role: Role,
    pub run: &'a Run,
    pub definition: &'a Definition<'a>,
    /// Whether a missing secret is a change, and not an error.
    is_diff: bool,
    /// The stored entries of the definition's sections.
    exported: BTreeMap<Section, Params>,
}

impl<'a> Apply<'a> {
    pub fn new(
        run: &'a Run,
        definition: &'a Definition<'a>,
        role: Role,
        is_diff: bool,
    ) -> Apply<'a> {
        let config = run.config();
        let sections = definition.sections.keys().filter(|it| **it != Section::Values);
        let exported = sections.map(|it| (*it, export::entries(&config, *it))).collect();
        Apply { role, run, definition, is_diff, exported }
    }

    pub async fn run(&self) -> Result<Value, JobError> {
        self.check_cluster_name()?;
        if self.role == Role::Team {
            team::check_schemas(&self.run.state(), self.definition)?;
        }
        self.warn_of_unused_secrets();
        self.warn_of_empty_members();
        // The nested jobs read a staged State, whose revisions no other job can know.
        let sections = self.definition.sections.keys().map(|it| it.name());
        for section in sections.chain(["groups"]) {
            self.run.depend_on(&path(&[section]));
        }
        self.definition.name.inspect(|name| self.run.depend_on(&path(&[DEFINITIONS, name])));
        prune::remove_entries(self)?;
        self.set_settings()?;
        entries::set_all(self, Section::Groups).await?;
        entries::set_all(self, Section::Users).await?;
        if self.role == Role::Administrator && !self.staged().may_issue_permits(self.run.caller()) {
            return Err(JobError::Declined(format!(
                "{}: this would end your own rights; another administrator must apply it",
                Section::Users.label(self.run.caller())
            )));
        }
        values::set_all(self)?;
        let names = |entries: &[Entry<'_>]| entries.iter().map(|it| it.name.clone()).collect();
        let mut listed =
            Listed::from_iter(self.definition.sections.iter().map(|(it, all)| (*it, names(all))));
        listed.insert(Section::Devices, devices::set_all(self)?);
        for section in [Section::Templates, Section::Feeds, Section::Schedules] {
            entries::set_all(self, section).await?;
        }
        let permits::Applied { mut output, names, state } = permits::set_all(self).await?;
        listed.insert(Section::Permits, names);
        entries::take_over_stopped_schedules(self, &state)?;
        prune::warn_of_what_stays(self);
        let changes = self.run.shown_changes();
        if changes.iter().any(|change| change.op == ChangeOp::Remove) {
            // Another definition may take over what this one prunes.
            self.run.depend_on(&path(&[DEFINITIONS]));
        }
        ownership::record(self, listed)?;
        if self.is_diff && changes.is_empty() && !self.run.config_changes().is_empty() {
            self.run.warn("apply this definition, so that the cluster notes which entries it has");
        }
        output["changes"] = json!(changes);
        Ok(output)
    }

    fn check_cluster_name(&self) -> Result<(), JobError> {
        let own = &self.run.state().cluster.name;
        match self.definition.cluster.filter(|name| name != own) {
            None => Ok(()),
            Some(name) => Err(JobError::Declined(format!(
                "{CLUSTER_KEY}: the definition is for the cluster {:?}, and this is {own:?}",
                tiebeam_proto::error::shown(name)
            ))),
        }
    }

    /// A misspelt name would leave the stored secret in use.
    fn warn_of_unused_secrets(&self) {
        let Some(given) = self.definition.secrets else { return };
        let entries = self.definition.all_entries();
        let used = entries.flat_map(|entry| secrets::references(entry.fields).into_values());
        let used = BTreeSet::from_iter(used);
        let unused = given.keys().filter(|name| !used.contains(name.as_str())).count();
        // A name is not shown, because a secret may stand in its place by mistake.
        if unused > 0 {
            self.run.warn(format!("no `$secret` refers to {unused} of the names in `secrets`"));
        }
    }

    fn warn_of_empty_members(&self) {
        let Some(given) = self.definition.secrets else { return };
        for entry in self.definition.all_entries() {
            for name in secrets::references(entry.fields).into_values() {
                let members = given.get(name).and_then(Value::as_object);
                if members.is_some_and(|all| all.values().any(|it| it == "")) {
                    let name = tiebeam_proto::error::shown(name);
                    self.run.warn(format!(
                        "{}: the secret {name:?} has an empty member",
                        entry.label()
                    ));
                }
            }
        }
    }

    /// State with the changes so far.
    pub fn staged(&self) -> State {
        with_config(&self.run.state(), self.run.config())
    }

    pub fn given_secret(&self, name: &str) -> Option<&'a Value> {
        self.definition.secrets?.get(name)
    }

    /// Fails, unless this is a diff.
    pub fn missing_secret(&self, entry: &Entry<'_>, name: &str) -> Result<Value, JobError> {
        let name = tiebeam_proto::error::shown(name);
        let why = format!("the secret {name:?} is neither stored nor given in `secrets`");
        if !self.is_diff {
            return Err(entry.failure(JobError::Failed(why)));
        }
        self.run.warn(format!("{}: {why}", entry.label()));
        Ok(secrets::missing())
    }

    pub fn exported(&self, entry: &Entry<'_>) -> Option<&Value> {
        self.exported.get(&entry.section)?.get(&entry.name)
    }

    /// The stored entries that the definition prunes. `listed` has the names that stay.
    pub fn unlisted<'b>(
        &self,
        section: Section,
        listed: impl IntoIterator<Item = &'b String>,
    ) -> Vec<String> {
        let Some(stored) = self.exported.get(&section) else { return Vec::new() };
        let listed = BTreeSet::from_iter(listed);
        // Only the definition that has made a service user prunes it.
        let is_teams = |name: &str| section == Section::Users && stored[name].get("team").is_some();
        let is_kept = |name: &String| {
            listed.contains(name) || self.definition.name.is_none() && is_teams(name)
        };
        let unlisted = stored.keys().filter(|name| !is_kept(name));
        prune::select(self, section, unlisted.map(String::as_str))
    }

    /// Runs a job on `state`, with the checks of a call. Returns the job's configuration and its
    /// writes, of which this transaction has none yet.
    pub async fn call(
        &self,
        job: &Job,
        label: &str,
        given: &Params,
        state: State,
    ) -> Result<(ConfigTree, Vec<PlannedStateWrite>), JobError> {
        let params = check_params(&job.declaration, given)?;
        (job.declaration.state_check)(&state, self.run.caller_and_time(), &params)?;
        let mut warnings = non_string_value_warnings(&job.declaration, &params);
        let nested = self.run.fork(self.run.caller(), params, state);
        (job.run)(nested.clone()).await?;
        let config = nested.config();
        let (writes, own_warnings) = nested.take_writes_and_warnings();
        warnings.extend(own_warnings);
        warnings.iter().for_each(|warning| self.run.warn(format!("{label}: {warning}")));
        Ok((config, writes))
    }

    /// The call's own checks have run `general_settings`'s on each entry.
    fn set_settings(&self) -> Result<(), JobError> {
        let entries = self.definition.entries(Section::Settings);
        let pruned = self.unlisted(Section::Settings, entries.iter().map(|entry| &entry.name));
        for setting in &SETTINGS {
            let entry = entries.iter().find(|entry| entry.name == setting.section);
            if entry.is_none() && !pruned.iter().any(|name| name == setting.section) {
                continue;
            }
            let at = setting.config_path();
            let given = entry.map(|it| it.fields[setting.key].clone()).filter(|it| !it.is_null());
            let default = setting.default_in(&self.run.state());
            let present = self.run.get_config(&at).unwrap_or(default.clone());
            match given {
                Some(value) if value != present => self.run.set_config(&at, value)?,
                // Programs would write values in place of their lock keys.
                None if at.as_str() == PREFIXES_PATH => {}
                None if present != default => self.run.remove_config(&at)?,
                _ => {}
            }
        }
        Ok(())
    }
}
