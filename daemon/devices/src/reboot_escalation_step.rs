//! The steps of a reboot escalation, and their names in the configuration and in job parameters.

use serde::Deserialize;
use std::fmt;

/// The name of the program that notifies an operator.
pub(crate) const NOTIFY_PROGRAM: &str = "tell";

/// A step of the reboot escalation. `daemon/docs/acts.md` describes the request that each step
/// sends.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum RebootEscalationStep {
    Ssh,
    Shutdown,
    Reset,
    Cycle,
    Outlet,
    Program(String),
    Tell,
}

/// The default reboot escalation steps, for a device that configures none.
pub const DEFAULT_LADDER: [RebootEscalationStep; 6] = [
    RebootEscalationStep::Ssh,
    RebootEscalationStep::Shutdown,
    RebootEscalationStep::Reset,
    RebootEscalationStep::Cycle,
    RebootEscalationStep::Outlet,
    RebootEscalationStep::Tell,
];

impl TryFrom<String> for RebootEscalationStep {
    type Error = &'static str;

    fn try_from(name: String) -> Result<RebootEscalationStep, &'static str> {
        let program = name
            .strip_prefix("program:")
            .map(|name| RebootEscalationStep::Program(name.to_owned()));
        let known =
            program.or_else(|| DEFAULT_LADDER.into_iter().find(|rung| rung.to_string() == name));
        known.ok_or(
            "an escalation step is ssh, shutdown, reset, cycle, outlet, program:NAME or tell",
        )
    }
}

impl fmt::Display for RebootEscalationStep {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RebootEscalationStep::Ssh => out.write_str("ssh"),
            RebootEscalationStep::Shutdown => out.write_str("shutdown"),
            RebootEscalationStep::Reset => out.write_str("reset"),
            RebootEscalationStep::Cycle => out.write_str("cycle"),
            RebootEscalationStep::Outlet => out.write_str("outlet"),
            RebootEscalationStep::Program(name) => write!(out, "program:{name}"),
            RebootEscalationStep::Tell => out.write_str(NOTIFY_PROGRAM),
        }
    }
}
