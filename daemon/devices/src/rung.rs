//! The names of the steps of a restart's escalation, as entries and calls spell them.

use serde::Deserialize;
use std::fmt;

/// The name of the program that tells a person.
pub(crate) const TELL: &str = "tell";

/// One way to restart a machine. `daemon/docs/acts.md` says what each one sends.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum Rung {
    Ssh,
    Reset,
    Cycle,
    Outlet,
    Program(String),
    Tell,
}

/// The ladder of a device that names none.
pub const USUAL: [Rung; 5] = [Rung::Ssh, Rung::Reset, Rung::Cycle, Rung::Outlet, Rung::Tell];

impl TryFrom<String> for Rung {
    type Error = &'static str;

    fn try_from(name: String) -> Result<Rung, &'static str> {
        let program = name.strip_prefix("program:").map(|name| Rung::Program(name.to_owned()));
        let known = program.or_else(|| USUAL.into_iter().find(|rung| rung.to_string() == name));
        known.ok_or("a rung is ssh, reset, cycle, outlet, program:NAME or tell")
    }
}

impl fmt::Display for Rung {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Rung::Ssh => out.write_str("ssh"),
            Rung::Reset => out.write_str("reset"),
            Rung::Cycle => out.write_str("cycle"),
            Rung::Outlet => out.write_str("outlet"),
            Rung::Program(name) => write!(out, "program:{name}"),
            Rung::Tell => out.write_str(TELL),
        }
    }
}
