//! Rolling reboots that meet a machine whose state no job has caused, and what a job promises for
//! its machines together.

use super::clock::SECOND;
use super::machine::{Machine, Phase};
use super::promises::LAG_US;
use super::quirks::{DOWN_S, Quirks};
use super::site::SimulatedSite;
use serde_json::{Value, json};
use tiebeam_devices::slurm_node_state::{is_still_dead, parse_drain_job_id};
use tiebeam_proto::Outcome;

pub const MACHINES: [&str; 3] = ["d1", "d2", "d3"];
pub const BAD_DIMM: &str = "bad DIMM";

#[derive(Clone, Copy, Debug)]
enum Bystander {
    Dead,
    DrainedByPerson,
    SlowButHealthy,
}

/// Makes one machine a bystander, and returns the call. Any six consecutive numbers have each kind
/// of bystander, once beside healthy machines and once beside ones that the health check rejects.
pub fn generate_rollout(site: &mut SimulatedSite, number: u64) -> Value {
    let kinds = [Bystander::Dead, Bystander::DrainedByPerson, Bystander::SlowButHealthy];
    let kind = kinds[(number % 3) as usize];
    let bystander = site.pick(&MACHINES);
    // On a full cluster, only the machines that are out of service have no jobs.
    let busy_until_us = site.now_us() + site.pick(&[0, 20 * SECOND, 20 * SECOND]);
    for name in MACHINES {
        let generated = site.machines[name].quirks.unwrap();
        let healthy = generated.healthy();
        let quirks = match kind {
            _ if name != bystander => {
                site.machine(name).busy_until_us = busy_until_us;
                Quirks { fails_health_check: number % 2 == 1, ..healthy }
            }
            Bystander::Dead => {
                site.set_phase(name, Phase::Off);
                Quirks { is_dead: true, ..healthy }
            }
            Bystander::DrainedByPerson => {
                let reason = site.pick(&[BAD_DIMM, "tiebeam job 1.5 failed twice, bad DIMM"]);
                site.machine(name).drain = Some(reason.to_owned());
                generated
            }
            // Only the power button reaches it, and it obeys.
            Bystander::SlowButHealthy => Quirks {
                reboot_fails: true,
                ignores_button: false,
                lacks_soft_off: false,
                breaks_cycle: false,
                stops_s: Some(site.pick(&[2 * DOWN_S, 3 * DOWN_S])),
                ..healthy
            },
        };
        site.trace(format!("{name} now has {quirks:?}"));
        site.machine(name).quirks = Some(quirks);
    }
    site.trace(format!("{bystander} is the bystander: {kind:?}"));
    let batch = site.pick(&["1", "1", "1", "3"]);
    json!({"devices": MACHINES, "drain": true, "resume": true, "batch": batch,
        "stop_after_failures": 1})
}

/// How Slurm had the machines when a job was called.
pub struct Outset {
    called_us: u64,
    is_rollout: bool,
    drains: bool,
    healthy: Vec<&'static str>,
    /// The manual's exception: a machine with an earlier job's drain goes first, and is not listed.
    out_of_service: Vec<&'static str>,
    drained_by_person: Vec<&'static str>,
    /// The machines with a reason that no job may lift, and their requests so far.
    put_aside: Vec<(&'static str, u64)>,
}

impl Outset {
    pub fn new(site: &SimulatedSite, params: &Value) -> Outset {
        let called_us = site.now_us();
        let those = |matches: &dyn Fn(&Machine) -> bool| {
            Vec::from_iter(MACHINES.into_iter().filter(|name| matches(&site.machines[*name])))
        };
        Outset {
            called_us,
            is_rollout: params["devices"].is_array(),
            drains: params["drain"] == true,
            healthy: those(&|one: &Machine| {
                one.is_in_service(called_us) && one.quirks.is_some_and(Quirks::recovers)
            }),
            out_of_service: those(&|one: &Machine| {
                !one.has_lasting_reason()
                    && one.drain.as_deref().is_some_and(|it| {
                        parse_drain_job_id(it).is_none()
                            || one.is_silent && is_still_dead("down*", it)
                    })
            }),
            drained_by_person: those(&|one: &Machine| {
                one.drain.as_deref().is_some_and(|it| it.ends_with(BAD_DIMM))
            }),
            put_aside: those(&|one: &Machine| one.has_lasting_reason())
                .into_iter()
                .map(|name| (name, site.machines[name].requests))
                .collect(),
        }
    }

    /// Checks the machines when the job has ended.
    pub fn check(&self, site: &mut SimulatedSite, job: u64, is_cancelled: bool) {
        for name in &self.drained_by_person {
            let machine = &site.machines[*name];
            let is_kept = machine.has_lasting_reason();
            if self.is_rollout || machine.visit.is_some() {
                site.count("a person's drain is met");
            }
            site.promise(is_kept, "a person's drain is lifted");
        }
        for &(name, requests) in self.put_aside.iter().filter(|_| self.is_rollout) {
            let is_spared = site.machines[name].requests == requests;
            site.count("a rollout meets a machine that is put aside");
            site.promise(is_spared, "a rollout sends a request to a machine that is put aside");
        }
        if self.is_rollout && !is_cancelled {
            self.check_rollout(site, job);
        }
    }

    fn check_rollout(&self, site: &mut SimulatedSite, job: u64) {
        let Some(&ended_us) = site.ledger.ended_us.get(&job) else { return };
        let is_ok = site.ledger.history[&job].outcome == Some(Outcome::Ok);
        let visit =
            |name: &&str| site.machines[*name].visit.filter(|it| it.began_us >= self.called_us);
        let visits = Vec::from_iter(MACHINES.iter().filter_map(visit));
        let visits_of_out = Vec::from_iter(self.out_of_service.iter().filter_map(visit));
        let has_begun_healthy = self.healthy.iter().all(|name| visit(name).is_some());
        // The manual's exception: without `drain`, a rollout keeps the order of the names.
        if self.drains && !visits_of_out.is_empty() {
            site.count("a rollout begins a machine that is out of service");
            site.promise(
                has_begun_healthy || visits_of_out.iter().all(|it| !it.has_failed),
                "a machine that was out of service leaves healthy ones unstarted",
            );
        }
        // The manual's exception: the health check has no effect before its next run.
        let known_us = visits.iter().filter_map(|it| it.rejected_us).min().map(|us| us + LAG_US);
        if let Some(known_us) = known_us.filter(|us| *us < ended_us) {
            site.count("the health check rejects a rollout's machine");
            site.promise(!is_ok, "a rollout is ok although the health check rejects its machine");
            site.promise(
                visits.iter().all(|it| it.began_us <= known_us),
                "a rollout goes on although the health check rejects its machine",
            );
        }
    }
}
