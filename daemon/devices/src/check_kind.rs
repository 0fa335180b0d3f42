//! The checks that can run on a device. Each is a column of the device table.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A check on a device. `daemon/docs/devices.md` describes the result of each one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum DeviceCheck {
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
pub const SIMPLE_CHECKS: [(&str, DeviceCheck); 14] = [
    ("state", DeviceCheck::State),
    ("echo", DeviceCheck::Echo),
    ("bmc", DeviceCheck::Bmc),
    ("power", DeviceCheck::Power),
    ("health", DeviceCheck::Health),
    ("ssh", DeviceCheck::Ssh),
    ("boot", DeviceCheck::Boot),
    ("uptime", DeviceCheck::Uptime),
    ("load", DeviceCheck::Load),
    ("users", DeviceCheck::Users),
    ("jobs", DeviceCheck::Jobs),
    ("slurm", DeviceCheck::Slurm),
    ("reason", DeviceCheck::Reason),
    ("since", DeviceCheck::Since),
];

/// Alternative check names that existing dashboards use.
const ALIASES: [(&str, DeviceCheck); 4] = [
    ("ping", DeviceCheck::Echo),
    ("ipmi", DeviceCheck::Power),
    ("ipmi-state", DeviceCheck::Power),
    ("ipmi-reachable", DeviceCheck::Bmc),
];

impl DeviceCheck {
    /// The check of this name.
    pub fn from_name(name: &str) -> DeviceCheck {
        let plain = SIMPLE_CHECKS.into_iter().chain(ALIASES).find(|(known, _)| *known == name);
        let is_path = |path: &str| {
            // The path of a `df:` or `mount:` check becomes part of a shell command on the device,
            // and read-only users can supply it. So reject unsafe characters, even though the path
            // is also quoted.
            let is_odd = |c: char| c.is_control() || "'\"\\".contains(c);
            path.starts_with('/') && path.len() <= 255 && !path.contains(is_odd)
        };
        let with_argument = || match name.split_once(':') {
            Some(("port", port)) => {
                port.parse().ok().filter(|port| *port > 0).map(DeviceCheck::Port)
            }
            Some(("df", path)) if is_path(path) => Some(DeviceCheck::Df(path.to_owned())),
            Some(("mount", path)) if is_path(path) => Some(DeviceCheck::Mount(path.to_owned())),
            _ => Some(format!("/{}", name.strip_prefix("df_")?))
                .filter(|p| is_path(p))
                .map(DeviceCheck::Df),
        };
        let built_in = plain.map(|(_, check)| check).or_else(with_argument);
        built_in.unwrap_or_else(|| DeviceCheck::Program(name.to_owned()))
    }

    /// Whether this check runs in the device's shared SSH session.
    pub const fn uses_ssh(&self) -> bool {
        use DeviceCheck::{Boot, Df, Jobs, Load, Mount, Ssh, Uptime, Users};
        matches!(self, Ssh | Boot | Uptime | Load | Users | Jobs | Df(_) | Mount(_))
    }

    /// Whether this check reads the output of the shared `sinfo` call.
    pub const fn uses_slurm(&self) -> bool {
        matches!(self, DeviceCheck::Slurm | DeviceCheck::Reason | DeviceCheck::Since)
    }
}

impl fmt::Display for DeviceCheck {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DeviceCheck::Port(port) => write!(out, "port:{port}"),
            DeviceCheck::Df(path) => write!(out, "df:{path}"),
            DeviceCheck::Mount(path) => write!(out, "mount:{path}"),
            DeviceCheck::Program(name) => out.write_str(name),
            plain => {
                let found = SIMPLE_CHECKS.into_iter().find(|(_, check)| check == plain);
                out.write_str(found.map_or("", |(name, _)| name))
            }
        }
    }
}

impl From<String> for DeviceCheck {
    fn from(name: String) -> DeviceCheck {
        DeviceCheck::from_name(&name)
    }
}

impl From<DeviceCheck> for String {
    fn from(check: DeviceCheck) -> String {
        check.to_string()
    }
}
