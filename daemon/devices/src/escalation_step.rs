//! The steps of a reboot escalation, and their names in the configuration and in job parameters.

use serde::Deserialize;
use std::fmt;

/// The name of the program that notifies an operator.
pub(crate) const NOTIFY_PROGRAM: &str = "tell";

/// A step of the reboot escalation. `daemon/docs/acts.md` describes the request that each step
/// sends.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum LadderStep {
    Ssh,
    Reset,
    Cycle,
    Outlet,
    Program(String),
    Tell,
}

/// The default reboot escalation steps, for a device that configures none.
pub const DEFAULT_LADDER: [LadderStep; 5] =
    [LadderStep::Ssh, LadderStep::Reset, LadderStep::Cycle, LadderStep::Outlet, LadderStep::Tell];

impl TryFrom<String> for LadderStep {
    type Error = &'static str;

    fn try_from(name: String) -> Result<LadderStep, &'static str> {
        let program =
            name.strip_prefix("program:").map(|name| LadderStep::Program(name.to_owned()));
        let known =
            program.or_else(|| DEFAULT_LADDER.into_iter().find(|rung| rung.to_string() == name));
        known.ok_or("an escalation step is ssh, reset, cycle, outlet, program:NAME or tell")
    }
}

impl fmt::Display for LadderStep {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LadderStep::Ssh => out.write_str("ssh"),
            LadderStep::Reset => out.write_str("reset"),
            LadderStep::Cycle => out.write_str("cycle"),
            LadderStep::Outlet => out.write_str("outlet"),
            LadderStep::Program(name) => write!(out, "program:{name}"),
            LadderStep::Tell => out.write_str(NOTIFY_PROGRAM),
        }
    }
}
