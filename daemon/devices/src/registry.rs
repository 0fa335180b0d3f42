//! The sections of the configuration that describe devices, and the rules among them.
//!
//! A job reads a [`Registry`], edits the copy, has [`Registry::check`] look at the whole, and
//! writes the difference.

use crate::advice::Rule;
use crate::check::{self, Check};
use crate::entry::{Device, Entry, OWN_FIELDS, Protocol, check_name, read_fields};
use crate::ladder::Rung;
use crate::order::{Login, Logins};
use crate::outlet::Pdu;
use crate::program::Program;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::Tree;
use tiebeam_core::tree::{merge_patch, sealed_text};
use tiebeam_proto::RpcError;

/// Entries by name, as they are stored.
pub type Section = BTreeMap<String, Value>;

/// The profile that lies under all others.
const DEFAULT_PROFILE: &str = "default";
/// Keys of a row and words of `checks`, which no program may have as its name.
const TAKEN: [&str; 8] =
    ["acts", "advice", "bad", "device", "df", "last_act", "state_age_s", "why"];

/// The registry at one revision.
#[derive(Clone, Debug, Default)]
pub struct Registry {
    /// Each device's own fields.
    pub devices: Section,
    /// Fields that devices share.
    pub profiles: Section,
    /// The site's own checks and tasks.
    pub programs: Section,
    /// Rules that name an act for a row.
    pub advice: Section,
    /// With sealed secrets.
    pub credentials: Logins,
}

/// The entry of this name, or the refusal with the nearest name.
///
/// # Errors
/// Names `field`.
pub fn find<'a, T>(
    entries: &'a BTreeMap<String, T>,
    (field, kind): (&str, &str),
    name: &str,
) -> Result<&'a T, RpcError> {
    let known = entries.keys().map(String::as_str);
    entries.get(name).ok_or_else(|| RpcError::no_such(field, kind, name, known))
}

/// An error that says which entry it is about.
fn of(name: &str) -> impl Fn(RpcError) -> RpcError {
    move |error| RpcError { message: format!("{name}: {}", error.message), ..error }
}

impl Registry {
    /// Reads the sections.
    pub fn of(config: &Tree) -> Registry {
        let nodes = |section: &str| {
            let map = config.at(&[section]).and_then(|node| node.as_map());
            map.into_iter().flat_map(|map| map.iter()).map(|(name, node)| (name.to_string(), node))
        };
        let values = |section| nodes(section).map(|(name, node)| (name, node.to_value())).collect();
        let credentials = nodes("credentials").map(|(name, node)| {
            let entry = node.to_sealed_value();
            let login = Login {
                user: node.text("user").unwrap_or_default().to_owned(),
                // A restore without keys takes the secrets out.
                secret: sealed_text(&entry["secret"]).unwrap_or_default().to_owned(),
                ipmi: entry["ipmi"] == true,
                revision: node.revision(),
            };
            (name, login)
        });
        Registry {
            devices: values("devices"),
            profiles: values("profiles"),
            programs: values("programs"),
            advice: values("advice"),
            credentials: credentials.collect(),
        }
    }

    /// The device of this name, with its profiles filled in.
    ///
    /// # Errors
    /// There is no such device, or its fields do not fit together.
    pub fn device(&self, name: &str) -> Result<Device, RpcError> {
        let own = find(&self.devices, ("devices", "device"), name)?;
        let profile = own["profile"].as_str();
        let profile = profile.map(|name| find(&self.profiles, ("profile", "profile"), name));
        let layers = [self.profiles.get(DEFAULT_PROFILE), profile.transpose()?, Some(own)];
        let merge = |below, layer| merge_patch(Some(below), layer);
        read_fields::<Entry>(&layers.into_iter().flatten().fold(json!({}), merge))?
            .into_device(name)
    }

    /// The program of this name.
    pub fn program(&self, name: &str) -> Option<Program> {
        read_fields(self.programs.get(name)?).ok()
    }

    /// The names of the programs that act, or of those that do not.
    fn program_names(&self, act: bool) -> impl Iterator<Item = &str> {
        let fitting =
            self.programs.iter().filter(move |(_, fields)| (fields["acts"] == true) == act);
        fitting.map(|(name, _)| name.as_str())
    }

    /// The program of this name, which acts.
    ///
    /// # Errors
    /// Names `field`.
    pub fn task(&self, field: &str, name: &str) -> Result<Program, RpcError> {
        let none = || RpcError::no_such(field, "acting program", name, self.program_names(true));
        self.program(name).filter(|program| program.acts).ok_or_else(none)
    }

    /// Refuses a ladder that restarts nothing, repeats a rung, or names an unknown program.
    ///
    /// # Errors
    /// Names the field `ladder`.
    pub fn check_ladder(&self, rungs: &[Rung]) -> Result<(), RpcError> {
        let restarts = rungs.strip_suffix(&[Rung::Tell]).unwrap_or(rungs);
        let form =
            || RpcError::invalid("ladder", "name some rungs, each once, and tell as the last");
        for (at, rung) in restarts.iter().enumerate() {
            match rung {
                _ if *rung == Rung::Tell || restarts[..at].contains(rung) => return Err(form()),
                Rung::Program(name) => drop(self.task("ladder", name)?),
                _ => {}
            }
        }
        if restarts.is_empty() { Err(form()) } else { Ok(()) }
    }

    /// The check of this name.
    ///
    /// # Errors
    /// The name is neither built in nor a program's.
    pub fn check_named(&self, field: &str, name: &str) -> Result<Check, RpcError> {
        let check = Check::named(name);
        if matches!(check, Check::Program(_)) && !self.program_names(false).any(|own| own == name) {
            let built_in = check::NAMED.map(|(name, _)| name).into_iter();
            let known = built_in.chain(["port:N", "df:/PATH", "mount:/PATH"]);
            let own = self.program_names(false);
            return Err(RpcError::no_such(field, "check", name, known.chain(own)));
        }
        Ok(check)
    }

    /// The credentials of these names.
    pub fn logins<'a>(&self, names: impl IntoIterator<Item = &'a String>) -> Logins {
        let found = names.into_iter().filter_map(|name| self.credentials.get_key_value(name));
        found.map(|(name, login)| (name.clone(), login.clone())).collect()
    }

    /// Checks every entry, and that no two devices are one machine.
    ///
    /// # Errors
    /// Names the entry and its field.
    pub fn check(&self) -> Result<(), RpcError> {
        for (name, fields) in &self.programs {
            self.check_program(name, fields).map_err(of(name))?;
        }
        for (name, fields) in &self.profiles {
            self.check_profile(fields).map_err(of(name))?;
        }
        for (name, fields) in &self.advice {
            Rule::read(self, name, fields).map_err(of(name))?;
        }
        self.check_devices()
    }

    fn check_devices(&self) -> Result<(), RpcError> {
        let mut names = BTreeMap::new();
        let mut bmcs: BTreeMap<_, Vec<(Option<String>, &String)>> = BTreeMap::new();
        for name in self.devices.keys() {
            check_name("devices", name)?;
            let Device { entry, target } = self.device(name).map_err(of(name))?;
            self.check_entry(&entry).map_err(of(name))?;
            entry.pdu.iter().try_for_each(Pdu::check).map_err(of(name))?;
            for alias in entry.also.iter().chain([name]) {
                let other = names.insert(alias.to_ascii_lowercase(), name);
                if let Some(other) = other.filter(|other| *other != name) {
                    let why = format!("{name} and {other} are both called {alias}, case aside");
                    return Err(RpcError::invalid("devices", why));
                }
            }
            let Some(bmc) = target.bmc else { continue };
            let login = bmc.credential.and_then(|name| self.credentials.get(&name));
            if bmc.kind == Protocol::Ipmi && login.is_some_and(|login| !login.ipmi) {
                let why = "IPMI lets others guess a password; the credential must say `ipmi: true`";
                return Err(of(name)(RpcError::invalid("bmc", why)));
            }
            let system = bmc.system.filter(|_| bmc.kind == Protocol::Redfish);
            let behind = bmcs.entry(bmc.address).or_default();
            let same =
                |other: &Option<String>| other.is_none() || system.is_none() || *other == system;
            if let Some((_, other)) = behind.iter().find(|(other, _)| same(other)) {
                let why = format!("{name} and {other} have one BMC; give each its own `system`");
                return Err(RpcError::invalid("bmc", why));
            }
            behind.push((system, name));
        }
        Ok(())
    }

    fn check_program(&self, name: &str, fields: &Value) -> Result<(), RpcError> {
        let is_built_in = !matches!(Check::named(name), Check::Program(_));
        if is_built_in || TAKEN.contains(&name) || name.contains('.') {
            return Err(RpcError::invalid("name", "take a name without `.` that no column has"));
        }
        let program: Program = read_fields(fields)?;
        program.check()?;
        self.check_credential("credential", program.credential.as_ref())
    }

    fn check_profile(&self, fields: &Value) -> Result<(), RpcError> {
        match OWN_FIELDS.iter().find(|field| fields.get(field).is_some()) {
            Some(field) => Err(RpcError::invalid(field, "set this on devices, not in a profile")),
            None => self.check_entry(&read_fields(fields)?),
        }
    }

    fn check_entry(&self, entry: &Entry) -> Result<(), RpcError> {
        entry.check()?;
        entry.ladder.iter().try_for_each(|rungs| self.check_ladder(rungs))?;
        entry.outlets.iter().try_for_each(|name| self.feed(name).map(drop))?;
        self.check_credential("pdu", entry.pdu.as_ref().and_then(|pdu| pdu.credential.as_ref()))?;
        entry.checks.iter().try_for_each(|name| self.check_named("checks", name).map(drop))?;
        entry.want.keys().try_for_each(|name| self.check_named("want", name).map(drop))?;
        self.check_credential("bmc", entry.bmc.as_ref().and_then(|bmc| bmc.credential.as_ref()))?;
        self.check_credential("ssh", entry.ssh.as_ref().and_then(|ssh| ssh.credential.as_ref()))
    }

    fn check_credential(&self, field: &str, name: Option<&String>) -> Result<(), RpcError> {
        name.map_or(Ok(()), |name| find(&self.credentials, (field, "credential"), name).map(drop))
    }
}

/// Makes texts of the numbers that stand where fields want texts: `labels: {rack: 7}`, `system: 1`
/// and `argv: [check_tcp, -p, 22]` are how people write YAML.
pub fn numbers_as_texts(fields: &mut Value) {
    fn convert(value: &mut Value) {
        match value {
            Value::Number(_) | Value::Bool(_) => *value = value.to_string().into(),
            Value::Array(list) => list.iter_mut().for_each(convert),
            Value::Object(map) => map.values_mut().for_each(convert),
            Value::Null | Value::String(_) => {}
        }
    }
    for place in ["/labels", "/groups", "/argv", "/bmc/system", "/ssh/reboot", "/ssh/boot_id"] {
        fields.pointer_mut(place).into_iter().for_each(convert);
    }
}
