//! The checks that can run on a device. Each is a column of the device table.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A check on a device. `daemon/docs/devices.md` describes the result of each one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Check {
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
pub const SIMPLE_CHECKS: [(&str, Check); 14] = [
    ("state", Check::State),
    ("echo", Check::Echo),
    ("bmc", Check::Bmc),
    ("power", Check::Power),
    ("health", Check::Health),
    ("ssh", Check::Ssh),
    ("boot", Check::Boot),
    ("uptime", Check::Uptime),
    ("load", Check::Load),
    ("users", Check::Users),
    ("jobs", Check::Jobs),
    ("slurm", Check::Slurm),
    ("reason", Check::Reason),
    ("since", Check::Since),
];

/// Alternative check names that existing dashboards use.
const ALIASES: [(&str, Check); 4] = [
    ("ping", Check::Echo),
    ("ipmi", Check::Power),
    ("ipmi-state", Check::Power),
    ("ipmi-reachable", Check::Bmc),
];

impl Check {
    /// The check of this name.
    pub fn from_name(name: &str) -> Check {
        let plain = SIMPLE_CHECKS.into_iter().chain(ALIASES).find(|(known, _)| *known == name);
        let is_path = |path: &str| {
            // Read-only users can supply these paths, so reject unsafe characters in addition to
            // quoting.
            let is_odd = |c: char| c.is_control() || "'\"\\".contains(c);
            path.starts_with('/') && path.len() <= 255 && !path.contains(is_odd)
        };
        let with_argument = || match name.split_once(':') {
            Some(("port", port)) => port.parse().ok().filter(|port| *port > 0).map(Check::Port),
            Some(("df", path)) if is_path(path) => Some(Check::Df(path.to_owned())),
            Some(("mount", path)) if is_path(path) => Some(Check::Mount(path.to_owned())),
            _ => Some(format!("/{}", name.strip_prefix("df_")?))
                .filter(|p| is_path(p))
                .map(Check::Df),
        };
        let built_in = plain.map(|(_, check)| check).or_else(with_argument);
        built_in.unwrap_or_else(|| Check::Program(name.to_owned()))
    }

    /// Whether this check runs in the device's shared SSH session.
    pub const fn uses_ssh(&self) -> bool {
        use Check::{Boot, Df, Jobs, Load, Mount, Ssh, Uptime, Users};
        matches!(self, Ssh | Boot | Uptime | Load | Users | Jobs | Df(_) | Mount(_))
    }

    /// Whether this check reads the output of the shared `sinfo` call.
    pub const fn uses_slurm(&self) -> bool {
        matches!(self, Check::Slurm | Check::Reason | Check::Since)
    }
}

impl fmt::Display for Check {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Check::Port(port) => write!(out, "port:{port}"),
            Check::Df(path) => write!(out, "df:{path}"),
            Check::Mount(path) => write!(out, "mount:{path}"),
            Check::Program(name) => out.write_str(name),
            plain => {
                let found = SIMPLE_CHECKS.into_iter().find(|(_, check)| check == plain);
                out.write_str(found.map_or("", |(name, _)| name))
            }
        }
    }
}

impl From<String> for Check {
    fn from(name: String) -> Check {
        Check::from_name(&name)
    }
}

impl From<Check> for String {
    fn from(check: Check) -> String {
        check.to_string()
    }
}
