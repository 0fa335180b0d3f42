//! The checks that can run on a device. Each is a column of the device table.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A check on a device. `daemon/docs/devices.md` describes the result of each one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum CheckKind {
    State,
    Echo,
    Port(u16),
    Bmc,
    Power,
    Health,
    Ssh,
    Boot,
    Uptime,
    Load,
    Users,
    Jobs,
    Df(String),
    Mount(String),
    Slurm,
    Reason,
    Since,
    /// A check that is not built in. The name refers to a configured site program, if such a
    /// program exists.
    Program(String),
}

/// The checks without an argument.
pub const SIMPLE_CHECKS: [(&str, CheckKind); 14] = [
    ("state", CheckKind::State),
    ("echo", CheckKind::Echo),
    ("bmc", CheckKind::Bmc),
    ("power", CheckKind::Power),
    ("health", CheckKind::Health),
    ("ssh", CheckKind::Ssh),
    ("boot", CheckKind::Boot),
    ("uptime", CheckKind::Uptime),
    ("load", CheckKind::Load),
    ("users", CheckKind::Users),
    ("jobs", CheckKind::Jobs),
    ("slurm", CheckKind::Slurm),
    ("reason", CheckKind::Reason),
    ("since", CheckKind::Since),
];

/// Alternative check names that existing dashboards use.
const ALIASES: [(&str, CheckKind); 4] = [
    ("ping", CheckKind::Echo),
    ("ipmi", CheckKind::Power),
    ("ipmi-state", CheckKind::Power),
    ("ipmi-reachable", CheckKind::Bmc),
];

impl CheckKind {
    /// The check of this name.
    pub fn from_name(name: &str) -> CheckKind {
        let plain = SIMPLE_CHECKS.into_iter().chain(ALIASES).find(|(known, _)| *known == name);
        let is_path = |path: &str| {
            // The path of a `df:` or `mount:` check becomes part of a shell command on the device,
            // and read-only users can supply it. So reject unsafe characters, even though the path
            // is also quoted.
            let is_odd = |c: char| c.is_control() || "'\"\\".contains(c);
            path.starts_with('/') && path.len() <= 255 && !path.contains(is_odd)
        };
        let with_argument = || match name.split_once(':') {
            Some(("port", port)) => port.parse().ok().filter(|port| *port > 0).map(CheckKind::Port),
            Some(("df", path)) if is_path(path) => Some(CheckKind::Df(path.to_owned())),
            Some(("mount", path)) if is_path(path) => Some(CheckKind::Mount(path.to_owned())),
            _ => Some(format!("/{}", name.strip_prefix("df_")?))
                .filter(|p| is_path(p))
                .map(CheckKind::Df),
        };
        let built_in = plain.map(|(_, check)| check).or_else(with_argument);
        built_in.unwrap_or_else(|| CheckKind::Program(name.to_owned()))
    }

    /// Whether this check runs in the device's shared SSH session.
    pub const fn uses_ssh(&self) -> bool {
        use CheckKind::{Boot, Df, Jobs, Load, Mount, Ssh, Uptime, Users};
        matches!(self, Ssh | Boot | Uptime | Load | Users | Jobs | Df(_) | Mount(_))
    }

    /// Whether this check reads the output of the shared `sinfo` call.
    pub const fn uses_slurm(&self) -> bool {
        matches!(self, CheckKind::Slurm | CheckKind::Reason | CheckKind::Since)
    }
}

impl fmt::Display for CheckKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CheckKind::Port(port) => write!(out, "port:{port}"),
            CheckKind::Df(path) => write!(out, "df:{path}"),
            CheckKind::Mount(path) => write!(out, "mount:{path}"),
            CheckKind::Program(name) => out.write_str(name),
            plain => {
                let found = SIMPLE_CHECKS.into_iter().find(|(_, check)| check == plain);
                out.write_str(found.map_or("", |(name, _)| name))
            }
        }
    }
}

impl From<String> for CheckKind {
    fn from(name: String) -> CheckKind {
        CheckKind::from_name(&name)
    }
}

impl From<CheckKind> for String {
    fn from(check: CheckKind) -> String {
        check.to_string()
    }
}
