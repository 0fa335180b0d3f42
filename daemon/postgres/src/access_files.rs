//! Writes the files that decide who may connect to an instance.

use crate::import;
use crate::instance_directory::PostgresInstanceDirectory;
use crate::server_config::replace_if_different;
use std::fs;
use std::path::PathBuf;
use tiebeam_databases::access_rules::only_for_owner;
use tiebeam_databases::agent_protocol::DesiredState;
use tiebeam_databases::config::{OWNER_ROLE, SUPERUSER_ROLE};
use tiebeam_databases::disk_space::Lockout;

/// The rules as the agent last wrote them. They tell a new configuration from an edit by hand.
const WRITTEN_RULES: &str = "pg_hba.written";

/// A file that decides who may log in.
struct AccessFile {
    path: PathBuf,
    text: String,
    /// The lines that let agents and standbys in, and nobody else.
    superuser_lines: String,
}

pub(crate) struct AccessFiles<'a> {
    pub directory: &'a PostgresInstanceDirectory,
    pub input: &'a DesiredState,
    pub system_user: &'a str,
    pub lockout: Lockout,
}

/// The last line of the rules during a lockout, from which the next agent learns of it.
fn lockout_line(lockout: Lockout) -> &'static str {
    match lockout {
        Lockout::Nobody => "",
        Lockout::OtherRoles => "host all all all reject # The disk is nearly full.\n",
        Lockout::AllRoles => "host all all all reject # The disk is full.\n",
    }
}

pub(crate) fn written_lockout(directory: &PostgresInstanceDirectory) -> Lockout {
    let rules = fs::read_to_string(directory.root.join(WRITTEN_RULES)).unwrap_or_default();
    let mut lockouts = [Lockout::OtherRoles, Lockout::AllRoles].into_iter();
    lockouts.find(|lockout| rules.ends_with(lockout_line(*lockout))).unwrap_or_default()
}

impl AccessFiles<'_> {
    fn files(&self) -> [AccessFile; 2] {
        let mut local = format!("local all {SUPERUSER_ROLE} peer map=agent\n");
        let mut map = format!("agent \"{}\" {SUPERUSER_ROLE}\n", self.system_user);
        if let Some(role) = import::bootstrap_role(&self.directory.data) {
            local.push_str(&format!("local all \"{role}\" peer map=agent\n"));
            map.push_str(&format!("agent \"{}\" \"{role}\"\n", self.system_user));
        }
        let open = |roles: &str| {
            format!(
                "{local}hostssl all {roles} all scram-sha-256\n\
                 hostssl replication {SUPERUSER_ROLE} all scram-sha-256\n"
            )
        };
        let superuser_lines = match &self.input.access {
            None => open(SUPERUSER_ROLE),
            Some(access) => format!("{local}{}", access.superuser_lines()),
        };
        let with_superuser = |rules: &[String]| format!("{superuser_lines}{}\n", rules.join("\n"));
        let rules = match (&self.input.access, self.lockout) {
            (None, Lockout::Nobody) => open("all"),
            (None, Lockout::OtherRoles) => open(&format!("{SUPERUSER_ROLE},{OWNER_ROLE}")),
            (Some(access), Lockout::Nobody) => with_superuser(&access.rules),
            (Some(access), Lockout::OtherRoles) => with_superuser(&only_for_owner(&access.rules)),
            (_, Lockout::AllRoles) => superuser_lines.clone(),
        } + lockout_line(self.lockout);
        let file = |name, text, superuser_lines| AccessFile {
            path: self.directory.root.join(name),
            text,
            superuser_lines,
        };
        [file("pg_hba.conf", rules, superuser_lines), file("pg_ident.conf", map.clone(), map)]
    }

    pub(crate) fn are_edited(&self) -> bool {
        let is_edited = |file: AccessFile| fs::read_to_string(file.path).ok() != Some(file.text);
        self.files().into_iter().any(is_edited)
    }

    /// Puts the superuser's lines before those that somebody has written by hand, which stay.
    /// Returns whether a file changed.
    pub(crate) fn readmit_superuser(&self) -> Result<bool, String> {
        let mut has_changed = false;
        for AccessFile { path, text, superuser_lines } in self.files() {
            let found = fs::read_to_string(&path).unwrap_or_else(|_| text.clone());
            let admits = found.starts_with(&text) || found.starts_with(&superuser_lines);
            let repaired = if admits { found } else { superuser_lines + &found };
            has_changed |= replace_if_different(&path, &repaired)?;
        }
        Ok(has_changed)
    }

    pub(crate) fn write_rules(&self) -> Result<(), String> {
        let files = self.files();
        files.iter().try_for_each(|file| replace_if_different(&file.path, &file.text).map(drop))?;
        replace_if_different(&self.directory.root.join(WRITTEN_RULES), &files[0].text).map(drop)
    }

    /// Writes the rules if they are not those that were last written. Returns whether it did.
    pub(crate) fn update_rules(&self) -> Result<bool, String> {
        let [rules, _] = self.files();
        let is_current = match fs::read_to_string(self.directory.root.join(WRITTEN_RULES)) {
            Ok(written) => written == rules.text,
            // An older version has started this server, with the rules that admit everybody.
            Err(_) => self.input.access.is_none() && self.lockout == Lockout::Nobody,
        };
        if is_current { Ok(false) } else { self.write_rules().map(|()| true) }
    }
}
