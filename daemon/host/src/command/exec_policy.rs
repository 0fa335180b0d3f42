//! The exec policy: the programs that this node may run, and the OS users for them.
//!
//! [`ExecPolicy`] is the `exec` section of the node settings. It is not replicated, so each
//! node's root user controls it. This module reads the file system and the user database, and
//! starts no process.

use super::spec::{LaunchSpec, OsAccount, ProgramOrigin, SpawnSpec};
use crate::{CommandRunnerError, open_file_limit};
use nix::unistd::{Uid, User};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// Environment variables that are refused, because they can make an allowed program load or run
/// other code.
const ENV_REFUSED: &[&str] = &[
    "BASHOPTS",
    "BASH_ENV",
    "CDPATH",
    "ENV",
    "FPATH",
    "GCONV_PATH",
    "GETCONF_DIR",
    "GLIBC_TUNABLES",
    "GLOBIGNORE",
    "HOSTALIASES",
    "IFS",
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "LOCALDOMAIN",
    "LOCPATH",
    "MALLOC_TRACE",
    "NIS_PATH",
    "NLSPATH",
    "NODE_OPTIONS",
    "NULLCMD",
    "PATH",
    "PS4",
    "READNULLCMD",
    "RESOLV_HOST_CONF",
    "RES_OPTIONS",
    "RUBYLIB",
    "RUBYOPT",
    "SHELLOPTS",
    "TERMCAP",
    "TERMINFO",
    "TERMINFO_DIRS",
    "TERMPATH",
    "TMPPREFIX",
    "ZDOTDIR",
];
/// Name prefixes of further environment variables that are refused because they can inject code.
const ENV_REFUSED_PREFIXES: &[&str] = &["BASH_FUNC_", "LD_", "PERL", "PYTHON", "_RLD"];

/// The `exec` part of a node's own settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ExecPolicy {
    /// Whether this node runs commands at all.
    pub enabled: bool,
    /// Programs that callers may run: absolute paths.
    pub allow: Vec<PathBuf>,
    /// OS users that callers' commands may run as; the first one is the default.
    pub users: Vec<String>,
    /// The directories that are searched for a program given by name. This is also every command's
    /// PATH.
    pub search: Vec<PathBuf>,
}

impl Default for ExecPolicy {
    fn default() -> ExecPolicy {
        let search =
            ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];
        ExecPolicy {
            enabled: true,
            allow: Vec::new(),
            users: vec!["nobody".to_owned()],
            search: search.map(PathBuf::from).to_vec(),
        }
    }
}

impl ExecPolicy {
    /// Checks that command execution is enabled on this node.
    ///
    /// # Errors
    /// [`CommandRunnerError::NotAllowed`].
    pub fn check_enabled(&self) -> Result<(), CommandRunnerError> {
        if self.enabled {
            return Ok(());
        }
        let reason = "this node runs no commands".to_owned();
        Err(CommandRunnerError::NotAllowed { setting: "exec.enabled", reason })
    }

    /// Authorizes the program of a custom device health check, under the same rules as a user's
    /// command. Returns the program's path, and the uid and gid to switch to, if any.
    ///
    /// # Errors
    /// If the policy forbids the program, or the program does not exist.
    pub fn authorize_health_check_program(
        &self,
        argv: &[String],
    ) -> Result<(PathBuf, Option<(u32, u32)>), CommandRunnerError> {
        self.authorize_program_as(argv, None)
    }

    /// Authorizes running `argv` as the OS user `user`, under the rules for a caller's command.
    /// Returns the program's path, and the uid and gid to switch to, if any.
    ///
    /// # Errors
    /// The policy forbids the program or the user, or one of them does not exist.
    pub fn authorize_program_as(
        &self,
        argv: &[String],
        user: Option<String>,
    ) -> Result<(PathBuf, Option<(u32, u32)>), CommandRunnerError> {
        let spec = SpawnSpec { user, ..SpawnSpec::new(argv) };
        let LaunchSpec { program, account, .. } =
            self.authorize_command(&spec, ProgramOrigin::Caller)?;
        Ok((program, account.change.then_some((account.uid, account.gid))))
    }

    /// Checks a command against the policy, and resolves its program and user.
    ///
    /// # Errors
    /// [`CommandRunnerError::NotAllowed`] with the setting that forbids it;
    /// [`CommandRunnerError::BadSpec`] if there is no such program or user.
    pub(crate) fn authorize_command(
        &self,
        spec: &SpawnSpec,
        origin: ProgramOrigin,
    ) -> Result<LaunchSpec, CommandRunnerError> {
        if origin != ProgramOrigin::BuiltIn {
            self.check_enabled()?;
        }
        let program = self.resolve_allowed_program(spec, origin)?;
        let account = self.resolve_os_account(spec, origin)?;
        if origin == ProgramOrigin::Caller {
            reject_unsafe_env(spec)?;
        }
        let path: Vec<&str> = self.search.iter().filter_map(|folder| folder.to_str()).collect();
        Ok(LaunchSpec {
            program,
            argv: spec.argv.clone(),
            env: spec.env.clone(),
            cwd: spec.cwd.clone(),
            account,
            path: path.join(":"),
            cgroup: None,
            parent: 0,
            open_files_max: open_file_limit::original_limit(),
            sandbox: spec.sandbox.clone(),
        })
    }

    fn resolve_allowed_program(
        &self,
        spec: &SpawnSpec,
        origin: ProgramOrigin,
    ) -> Result<PathBuf, CommandRunnerError> {
        let named = spec.argv.first().map(String::as_str).unwrap_or_default();
        let found = self.find_program(named)?;
        if origin != ProgramOrigin::Caller {
            return Ok(found);
        }
        if self.allow.iter().filter_map(|path| canonicalize_parent(path)).any(|path| path == found)
        {
            return Ok(found);
        }
        let reason = format!("this node does not allow the program {}", found.display());
        Err(CommandRunnerError::NotAllowed { setting: "exec.allow", reason })
    }

    /// Resolves a program's name or absolute path to its file.
    fn find_program(&self, named: &str) -> Result<PathBuf, CommandRunnerError> {
        let absent =
            || CommandRunnerError::BadSpec { reason: format!("there is no program {named:?}") };
        if named.contains('/') {
            let path = Path::new(named);
            if !path.is_absolute() {
                let reason = format!("the program {named:?} is neither a name nor absolute");
                return Err(CommandRunnerError::BadSpec { reason });
            }
            return canonicalize_parent(path).filter(|path| path.is_file()).ok_or_else(absent);
        }
        self.search
            .iter()
            .map(|folder| folder.join(named))
            .filter_map(|path| canonicalize_parent(&path))
            .find(|path| path.is_file())
            .ok_or_else(absent)
    }

    fn resolve_os_account(
        &self,
        spec: &SpawnSpec,
        origin: ProgramOrigin,
    ) -> Result<OsAccount, CommandRunnerError> {
        let own = Uid::effective();
        let name = match (&spec.user, origin) {
            (Some(name), _) => Some(name.as_str()),
            (None, ProgramOrigin::Caller) => self.users.first().map(String::as_str),
            (None, ProgramOrigin::Declared | ProgramOrigin::BuiltIn) => None,
        };
        let Some(user) = lookup_user(name, own)? else {
            let reason = format!("this node has no user {:?}", name.unwrap_or_default());
            return Err(CommandRunnerError::BadSpec { reason });
        };
        let refused =
            |reason: String| CommandRunnerError::NotAllowed { setting: "exec.users", reason };
        if origin == ProgramOrigin::Caller {
            // The user's name must be listed in `exec.users`. A user with uid 0 has root's rights
            // under any name, so for such a user `root` must be listed too.
            let is_listed = |wanted: &str| self.users.iter().any(|allowed| allowed == wanted);
            if !is_listed(&user.name) || (user.uid.is_root() && !is_listed("root")) {
                return Err(refused(format!("this node runs no commands as {}", user.name)));
            }
        }
        if user.uid != own && !own.is_root() {
            return Err(refused(format!(
                "the daemon runs as uid {own} and cannot run a command as {}",
                user.name
            )));
        }
        Ok(OsAccount {
            change: own.is_root() && !user.uid.is_root(),
            uid: user.uid.as_raw(),
            gid: user.gid.as_raw(),
            home: user.dir,
            name: user.name,
        })
    }
}

fn lookup_user(name: Option<&str>, own: Uid) -> Result<Option<User>, CommandRunnerError> {
    let found = match name {
        Some(name) => User::from_name(name),
        None => User::from_uid(own),
    };
    found.map_err(|error| CommandRunnerError::BadSpec {
        reason: format!("the user database: {error}"),
    })
}

/// Canonicalizes a path's directory but leaves its file name unresolved.
///
/// `/bin/ls` and `/usr/bin/ls` are then the same program if one directory links to the other. Two
/// links to a multi-call binary such as busybox remain different programs.
fn canonicalize_parent(path: &Path) -> Option<PathBuf> {
    if !path.is_absolute() {
        return None;
    }
    Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?))
}

fn reject_unsafe_env(spec: &SpawnSpec) -> Result<(), CommandRunnerError> {
    let refused = |name: &str| {
        ENV_REFUSED.contains(&name)
            || ENV_REFUSED_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    };
    match spec.env.keys().find(|name| refused(name)) {
        Some(name) => Err(CommandRunnerError::NotAllowed {
            setting: "exec.allow",
            reason: format!("the variable {name} could make an allowed program run another"),
        }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy() -> ExecPolicy {
        ExecPolicy { allow: vec!["/bin/ls".into()], ..ExecPolicy::default() }
    }

    fn setting(result: Result<LaunchSpec, CommandRunnerError>) -> &'static str {
        match result {
            Err(CommandRunnerError::NotAllowed { setting, .. }) => setting,
            Err(other) => panic!("{other}"),
            Ok(_) => "",
        }
    }

    #[test]
    fn only_named_programs_run_however_they_are_spelled() {
        let own = User::from_uid(Uid::effective()).unwrap().unwrap().name;
        let policy = ExecPolicy { users: vec![own], ..policy() };
        let ask =
            |argv0: &str| policy.authorize_command(&SpawnSpec::new([argv0]), ProgramOrigin::Caller);
        assert_eq!(setting(ask("/bin/ls")), "");
        assert_eq!(setting(ask("ls")), "");
        assert_eq!(setting(ask("/bin/../bin/ls")), "");
        assert_eq!(setting(ask("/bin/sh")), "exec.allow");
        assert_eq!(setting(ask("sh")), "exec.allow");
        assert!(matches!(ask("bin/ls"), Err(CommandRunnerError::BadSpec { .. })));
        assert!(matches!(ask("no-such-program"), Err(CommandRunnerError::BadSpec { .. })));
        let declared = policy.authorize_command(&SpawnSpec::new(["sh"]), ProgramOrigin::Declared);
        assert_eq!(setting(declared), "");
        let off = ExecPolicy { enabled: false, ..policy.clone() };
        let declared = off.authorize_command(&SpawnSpec::new(["sh"]), ProgramOrigin::Declared);
        assert_eq!(setting(declared), "exec.enabled");
    }

    #[test]
    fn two_links_to_one_file_are_two_programs() {
        let folder = std::env::temp_dir().join(format!("tiebeam-policy-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&folder);
        std::fs::create_dir_all(&folder).unwrap();
        for name in ["allowed", "other"] {
            std::os::unix::fs::symlink("/bin/sh", folder.join(name)).unwrap();
        }
        let own = User::from_uid(Uid::effective()).unwrap().unwrap().name;
        let allow = vec![folder.join("allowed")];
        let policy = ExecPolicy { allow, users: vec![own], ..ExecPolicy::default() };
        let ask = |name: &str| {
            let argv0 = folder.join(name).to_string_lossy().into_owned();
            policy.authorize_command(&SpawnSpec::new([argv0]), ProgramOrigin::Caller)
        };
        assert_eq!(setting(ask("allowed")), "");
        assert_eq!(setting(ask("other")), "exec.allow");
        std::fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn root_must_be_named() {
        let ask = |users: &[&str], user: Option<&str>| {
            let users = users.iter().map(ToString::to_string).collect();
            let spec = SpawnSpec { user: user.map(str::to_owned), ..SpawnSpec::new(["/bin/ls"]) };
            ExecPolicy { users, ..policy() }.authorize_command(&spec, ProgramOrigin::Caller)
        };
        assert_eq!(setting(ask(&["nobody"], Some("root"))), "exec.users");
        assert!(
            matches!(ask(&[], None), Err(CommandRunnerError::NotAllowed { .. }))
                || !Uid::effective().is_root()
        );
        assert!(matches!(
            ask(&["nobody"], Some("no-such-user")),
            Err(CommandRunnerError::BadSpec { .. })
        ));
        if Uid::effective().is_root() {
            assert_eq!(ask(&["root"], None).ok().unwrap().account.uid, 0);
            assert!(ask(&["nobody"], None).ok().unwrap().account.change);
        }
    }

    #[test]
    fn the_environment_is_no_way_around_the_list() {
        for name in ["LD_PRELOAD", "PATH", "PYTHONPATH", "PERL5LIB", "BASH_ENV", "BASH_FUNC_ls%%"] {
            let mut spec = SpawnSpec::new(["/bin/ls"]);
            spec.env.insert(name.into(), "x".into());
            assert!(reject_unsafe_env(&spec).is_err(), "{name}");
        }
        let mut spec = SpawnSpec::new(["/bin/ls"]);
        spec.env.insert("BACKUP_TARGET".into(), "x".into());
        assert!(reject_unsafe_env(&spec).is_ok());
    }
}
