//! Generated machines. Each behaves the same in every boot, so a repeated job meets the same fault.

use super::clock::SECOND;
use super::machine::{Machine, Phase};
use super::site::SimulatedSite;

pub const DOWN_S: u64 = 30;
pub const UP_S: u64 = 120;

/// A machine with quirks has no other faults: it boots in time or never, and no request is lost.
#[derive(Clone, Copy, Debug, Default)]
pub struct Quirks {
    /// Seconds from the end of a boot until slurmd answers. `None` is never.
    pub slurmd_s: Option<u64>,
    /// Likewise, until its own check passes.
    pub check_s: Option<u64>,
    pub has_check: bool,
    /// Whether its own check fails already before the first restart.
    pub is_sick: bool,
    /// Whether slurmd reports too little memory after a boot.
    pub loses_memory: bool,
    /// Whether Slurm's health check fails after a boot.
    pub fails_health_check: bool,
    /// Whether every boot hangs.
    pub is_dead: bool,
    pub reboot_fails: bool,
    pub ignores_button: bool,
    pub lacks_soft_off: bool,
    /// Whether its BMC accepts `off`, and leaves the power on.
    pub ignores_off: bool,
    /// Whether the sender of a cycle or a shutdown dies before it switches the power on.
    pub breaks_cycle: bool,
    /// Seconds of a shutdown during which it still answers.
    pub lingers_s: u64,
    /// Further seconds until the shutdown is complete. With `None` it hangs.
    pub stops_s: Option<u64>,
}

impl Quirks {
    pub fn generate(site: &mut SimulatedSite, has_check: bool) -> Quirks {
        let starts = [Some(0), Some(0), Some(0), Some(10), Some(UP_S - 20), None];
        let slow_s = DOWN_S - 10 + site.dice.below(25);
        Quirks {
            slurmd_s: site.pick(&starts),
            check_s: if has_check { site.pick(&starts[2..]) } else { Some(0) },
            has_check,
            is_sick: has_check && site.one_in(8),
            loses_memory: site.one_in(12),
            fails_health_check: site.one_in(12),
            is_dead: false,
            reboot_fails: site.one_in(2),
            ignores_button: site.one_in(4),
            lacks_soft_off: site.one_in(10),
            ignores_off: false,
            breaks_cycle: site.one_in(4),
            lingers_s: site.pick(&[0, 1, 8]),
            stops_s: site.pick(&[Some(1), Some(5), Some(15), Some(slow_s), None]),
        }
    }

    /// The same machine without the faults that show once it is up.
    pub fn healthy(self) -> Quirks {
        Quirks {
            slurmd_s: Some(0),
            check_s: Some(0),
            is_sick: false,
            loses_memory: false,
            fails_health_check: false,
            ..self
        }
    }

    /// Whether its shutdown outlasts the step `shutdown` and the power-ons that follow a cancel.
    pub fn is_slow(self) -> bool {
        self.stops_s >= Some(2 * DOWN_S)
    }

    /// Whether a restart leaves it fit for Slurm's jobs.
    pub fn recovers(self) -> bool {
        let is_broken = self.loses_memory || self.fails_health_check || self.is_dead;
        self.slurmd_s.and(self.check_s).is_some() && !is_broken
    }
}

impl Machine {
    fn has_started(&self, after_s: Option<u64>, now_us: u64) -> bool {
        let is_due = after_s.is_some_and(|after_s| now_us >= self.since_us + after_s * SECOND);
        self.phase == Phase::Up && (self.boots == 0 || is_due)
    }

    pub fn runs_slurmd(&self, now_us: u64) -> bool {
        self.has_started(self.quirks.map_or(Some(0), |quirks| quirks.slurmd_s), now_us)
    }

    pub fn passes_check(&self, now_us: u64) -> bool {
        let quirks = self.quirks.unwrap_or_default();
        !quirks.has_check
            || self.has_started(quirks.check_s, now_us) && !(quirks.is_sick && self.boots == 0)
    }
}
