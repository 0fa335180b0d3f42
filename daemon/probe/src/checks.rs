//! Runs the checks of one device, and derives its state.

use crate::bmc::{self, BmcOperation, Report};
use crate::cache::{ResultCache, lock};
use crate::ssh::facts::{self, Facts};
use crate::subprocess::Ended;
use crate::survey_context::SurveyContext;
use crate::{net, ping, program};
use futures_util::future::{FutureExt, join_all};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Instant;
use tiebeam_devices::cell::{self, Cell, CheckFailure, CheckFailureKind};
use tiebeam_devices::check::Check;
use tiebeam_devices::entry::ProbeTarget;
use tiebeam_devices::probe_protocol::{DeviceReport, System};
use tiebeam_devices::program::Reading;
use tiebeam_devices::state::{self, DeviceState};

static CELLS: ResultCache<Cell> = ResultCache::new();
static LOGINS: ResultCache<Facts> = ResultCache::new();
static BMCS: ResultCache<Result<Report, CheckFailure>> = ResultCache::new();
static READINGS: ResultCache<Reading> = ResultCache::new();
/// The last state of each device, for surveys that run out of time.
static STATES: Mutex<BTreeMap<String, (Instant, DeviceState)>> = Mutex::new(BTreeMap::new());

/// When the device's state was last known.
pub fn last_seen(device: &str) -> Option<Instant> {
    lock(&STATES).get(device).map(|(when, _)| *when)
}

/// One survey's look at one device.
pub struct DeviceChecker<'a> {
    /// The survey.
    pub scope: &'a SurveyContext,
    /// The device.
    pub target: &'a ProbeTarget,
    /// The checks that were asked for.
    pub checks: &'a [Check],
}

impl DeviceChecker<'_> {
    /// Runs all checks side by side.
    pub async fn finding(&self) -> DeviceReport {
        let readings = join_all(self.checks.iter().map(|check| self.reading(check)));
        let state = async {
            if self.checks.contains(&Check::State) { Some(self.state().await) } else { None }
        };
        let (readings, state) = tokio::join!(readings, state);
        let mut finding = DeviceReport::default();
        for (check, (cell, details)) in self.checks.iter().zip(readings) {
            finding.cells.insert(check.clone(), cell);
            finding
                .details
                .extend(details.into_iter().map(|(key, v)| (format!("{check}.{key}"), v)));
        }
        let mut states = lock(&STATES);
        match state {
            Some(Some(state)) => {
                states.insert(self.target.name.clone(), (Instant::now(), state));
                finding.state = Some(state);
            }
            Some(None) => {
                let last = states.get(&self.target.name);
                let age = last.map(|(when, _)| json!(when.elapsed().as_secs()));
                finding.details.extend(age.map(|age| ("state_age_s".to_owned(), age)));
                finding.state = Some(last.map_or(DeviceState::Unknown, |(_, state)| *state));
                finding.cells.insert(Check::State, Err(crate::survey_context::no_time()));
            }
            None => {}
        }
        finding
    }

    /// A device that is up costs no further look.
    async fn state(&self) -> Option<DeviceState> {
        let ports: Vec<Check> = self.target.ports.iter().copied().map(Check::Port).collect();
        let (proofs, hints) = match self.target.ssh {
            Some(_) => (vec![Check::Ssh], [ports, vec![Check::Echo]].concat()),
            None => (ports, vec![Check::Echo]),
        };
        let proofs = join_all(proofs.iter().map(|check| self.cell(check))).await;
        if proofs.iter().any(Result::is_ok) {
            return Some(DeviceState::Up);
        }
        let hints = join_all(hints.iter().map(|check| self.cell(check)));
        let (hints, power) = tokio::join!(hints, self.cell(&Check::Power));
        state::judge(&[proofs, hints].concat(), &power)
    }

    async fn reading(&self, check: &Check) -> Reading {
        let Check::Program(name) = check else { return (self.cell(check).await, Map::new()) };
        let reading = self.scope.in_time(self.program(name).boxed()).await;
        reading.unwrap_or_else(|failure| (Err(failure), Map::new()))
    }

    async fn cell(&self, check: &Check) -> Cell {
        let ProbeTarget { address, bmc, ssh, .. } = self.target;
        // Boxes keep the thousands of polls that wait for their turn small.
        let look = match (check, bmc) {
            (Check::Echo, _) => {
                self.shared(&CELLS, json!(check), ping::ping(&address.host)).boxed()
            }
            (Check::Port(port), _) => {
                self.shared(&CELLS, json!(check), net::port(&address.host, *port)).boxed()
            }
            (Check::Bmc, Some(bmc)) => {
                self.shared(&CELLS, json!(check), bmc::is_there(bmc)).boxed()
            }
            (Check::Power | Check::Health, Some(_)) => self.of_bmc(check).boxed(),
            _ if check.logs_in() && ssh.is_some() => self.of_login(check).boxed(),
            _ => return Ok(Value::Null),
        };
        self.scope.in_time(look).await
    }

    /// An answer is shared only while the device's entry and its credentials are the same.
    fn shared<'a, T: Clone + Send + Sync>(
        &'a self,
        memo: &'a ResultCache<T>,
        what: Value,
        look: impl Future<Output = T> + Send + 'a,
    ) -> impl Future<Output = T> + Send + 'a {
        let revisions = self.target.credentials().map(|name| self.scope.revision(name));
        let question = json!([what, self.target, Vec::from_iter(revisions)]).to_string();
        let look = look.boxed();
        async move { memo.get(&question, self.scope.fresh, look).await }
    }

    async fn of_bmc(&self, check: &Check) -> Cell {
        let talk = bmc::talk(self.target, &self.scope.survey.logins, BmcOperation::Glance);
        let report = self.shared(&BMCS, Value::Null, talk).await?;
        let System { power, health, .. } = report.systems.into_iter().next().unwrap_or_default();
        match (check, health.as_deref()) {
            (Check::Power, _) => power
                .map(Value::from)
                .ok_or_else(|| CheckFailureKind::Failed.because("the BMC names no power state")),
            (_, None) => Ok(Value::Null),
            (_, Some("OK")) => cell::ok(),
            (_, Some(word)) => Err(CheckFailureKind::Bad.because(format!("the BMC says {word}"))),
        }
    }

    async fn of_login(&self, check: &Check) -> Cell {
        let mut wanted = vec![&Check::Ssh];
        wanted.extend(self.checks.iter().filter(|check| check.logs_in() && **check != Check::Ssh));
        let login = facts::collect(self.target, &self.scope.survey.logins, &wanted);
        match self.shared(&LOGINS, json!(wanted), login).await {
            Ok(mut cells) => cells.remove(check).unwrap_or(Ok(Value::Null)),
            Err(failure) if *check == Check::Ssh => Err(failure),
            Err(failure) => Err(CheckFailure { fault: CheckFailureKind::Skipped, ..failure }),
        }
    }

    async fn program(&self, name: &str) -> Result<Reading, CheckFailure> {
        let SurveyContext { survey, grants, .. } = self.scope;
        let known = survey.programs.get(name).zip(grants.get(name));
        let (program, grant) =
            known.ok_or_else(|| CheckFailureKind::Failed.because("no such check here"))?;
        let grant = grant.as_ref().map_err(|why| CheckFailureKind::Failed.because(why))?;
        let run = async {
            match program::run((program, grant), self.target, &survey.logins, &BTreeMap::new())
                .await
            {
                Ok(Ended { is_late: true, .. }) => (Err(program::late(program)), Map::new()),
                Ok(Ended { status, output, errors, .. }) => {
                    program.reads.read(status, &output, &errors)
                }
                Err(failure) => (Err(failure), Map::new()),
            }
        };
        let revision = program.credential.as_ref().map(|name| self.scope.revision(name));
        Ok(self.shared(&READINGS, json!([program, revision]), run).await)
    }
}
