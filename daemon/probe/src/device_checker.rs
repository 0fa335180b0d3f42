//! Runs the checks of one device, and derives its state.

use crate::bmc::{self, BmcOperation, BmcOperationReport};
use crate::poll_context::DevicePollContext;
use crate::result_cache::ProbeResultCache;
use crate::ssh::facts::{self, SshFacts};
use crate::subprocess::SubprocessOutput;
use crate::{net, ping, site_program};
use futures_util::future::{FutureExt, join_all};
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::time::Instant;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::check::{self, CheckResult, Failure, FailureKind};
use tiebeam_devices::config::Target;
use tiebeam_devices::liveness::{self, Liveness};
use tiebeam_devices::probe_protocol::{BmcComputerSystem, DeviceCheckReport};
use tiebeam_devices::site_program::SiteProgramCheckResult;

static CELLS: ProbeResultCache<CheckResult> = ProbeResultCache::new();
static LOGINS: ProbeResultCache<SshFacts> = ProbeResultCache::new();
static BMCS: ProbeResultCache<Result<BmcOperationReport, Failure>> = ProbeResultCache::new();
static READINGS: ProbeResultCache<SiteProgramCheckResult> = ProbeResultCache::new();
/// The last known state of each device, and the time at which it was determined. A probe request
/// reports this state if it times out before it can determine the current one.
static STATES: Mutex<BTreeMap<String, (Instant, Liveness)>> = Mutex::new(BTreeMap::new());

/// The time at which a poll last determined the device's state.
pub fn state_last_determined_at(device: &str) -> Option<Instant> {
    STATES.lock().get(device).map(|(when, _)| *when)
}

/// Runs the checks of one probe request on one device.
pub struct SingleDeviceCheckRunner<'a> {
    /// The probe request that the checks belong to.
    pub context: &'a DevicePollContext,
    /// The device to check.
    pub target: &'a Target,
    /// The checks that were asked for.
    pub checks: &'a [CheckKind],
}

impl SingleDeviceCheckRunner<'_> {
    /// Runs all checks concurrently.
    pub async fn run_checks(&self) -> DeviceCheckReport {
        let readings =
            join_all(self.checks.iter().map(|check| self.run_builtin_or_program_check(check)));
        let state = async {
            if self.checks.contains(&CheckKind::State) {
                Some(self.determine_state().await)
            } else {
                None
            }
        };
        let (readings, state) = tokio::join!(readings, state);
        let mut report = DeviceCheckReport::default();
        for (check, (cell, details)) in self.checks.iter().zip(readings) {
            report.cells.insert(check.clone(), cell);
            report
                .details
                .extend(details.into_iter().map(|(key, v)| (format!("{check}.{key}"), v)));
        }
        let mut states = STATES.lock();
        match state {
            Some(Some(state)) => {
                states.insert(self.target.name.clone(), (Instant::now(), state));
                report.state = Some(state);
            }
            Some(None) => {
                let last = states.get(&self.target.name);
                let age = last.map(|(when, _)| json!(when.elapsed().as_secs()));
                report.details.extend(age.map(|age| ("state_age_s".to_owned(), age)));
                report.state = Some(last.map_or(Liveness::Unknown, |(_, state)| *state));
                report.cells.insert(CheckKind::State, Err(crate::poll_context::deadline_failure()));
            }
            None => {}
        }
        report
    }

    /// Determines the device's state. The remaining checks are skipped as soon as a check proves
    /// that the device is up.
    async fn determine_state(&self) -> Option<Liveness> {
        let ports: Vec<CheckKind> =
            self.target.ports.iter().copied().map(CheckKind::Port).collect();
        let (proofs, hints) = match self.target.ssh {
            Some(_) => (vec![CheckKind::Ssh], [ports, vec![CheckKind::Echo]].concat()),
            None => (ports, vec![CheckKind::Echo]),
        };
        let proofs = join_all(proofs.iter().map(|check| self.run_check(check))).await;
        if proofs.iter().any(Result::is_ok) {
            return Some(Liveness::Up);
        }
        let hints = join_all(hints.iter().map(|check| self.run_check(check)));
        let (hints, power) = tokio::join!(hints, self.run_check(&CheckKind::Power));
        liveness::derive_not_up_device_state(&[proofs, hints].concat(), &power)
    }

    async fn run_builtin_or_program_check(&self, check: &CheckKind) -> SiteProgramCheckResult {
        let CheckKind::Program(name) = check else {
            return (self.run_check(check).await, Map::new());
        };
        let reading = self.context.with_deadline(self.run_check_program(name).boxed()).await;
        reading.unwrap_or_else(|failure| (Err(failure), Map::new()))
    }

    async fn run_check(&self, check: &CheckKind) -> CheckResult {
        let Target { address, bmc, ssh, .. } = self.target;
        // Box the futures, so that thousands of queued polls use little memory.
        let probe = match (check, bmc) {
            (CheckKind::Echo, _) => {
                self.run_cached(&CELLS, json!(check), ping::ping(&address.host)).boxed()
            }
            (CheckKind::Port(port), _) => self
                .run_cached(&CELLS, json!(check), net::probe_tcp_port(&address.host, *port))
                .boxed(),
            (CheckKind::Bmc, Some(bmc)) => {
                self.run_cached(&CELLS, json!(check), bmc::check_reachable(bmc)).boxed()
            }
            (CheckKind::Power | CheckKind::Health, Some(_)) => self.check_via_bmc(check).boxed(),
            _ if check.uses_ssh() && ssh.is_some() => self.check_via_ssh(check).boxed(),
            _ => return Ok(Value::Null),
        };
        self.context.with_deadline(probe).await
    }

    /// Returns the cached result of a check, or runs `compute` and caches its result. A result is
    /// reused only while the device's configuration and credentials are unchanged.
    fn run_cached<'a, T: Clone + Send + Sync>(
        &'a self,
        cache: &'a ProbeResultCache<T>,
        check_key: Value,
        compute: impl Future<Output = T> + Send + 'a,
    ) -> impl Future<Output = T> + Send + 'a {
        let revisions =
            self.target.credential_names().map(|name| self.context.credential_revision(name));
        let key = json!([check_key, self.target, Vec::from_iter(revisions)]).to_string();
        let compute = compute.boxed();
        async move { cache.get_or_compute(&key, self.context.fresh, compute).await }
    }

    async fn check_via_bmc(&self, check: &CheckKind) -> CheckResult {
        let status =
            bmc::run_operation(self.target, &self.context.survey.logins, BmcOperation::ReadStatus);
        let report = self.run_cached(&BMCS, Value::Null, status).await?;
        let BmcComputerSystem { power, health, .. } =
            report.systems.into_iter().next().unwrap_or_default();
        match (check, health.as_deref()) {
            (CheckKind::Power, _) => power
                .map(Value::from)
                .ok_or_else(|| FailureKind::Failed.into_failure("the BMC names no power state")),
            (_, None) => Ok(Value::Null),
            (_, Some("OK")) => check::ok_check_result(),
            (_, Some(word)) => Err(FailureKind::Bad.into_failure(format!("the BMC says {word}"))),
        }
    }

    async fn check_via_ssh(&self, check: &CheckKind) -> CheckResult {
        let mut wanted = vec![&CheckKind::Ssh];
        wanted.extend(
            self.checks.iter().filter(|check| check.uses_ssh() && **check != CheckKind::Ssh),
        );
        let login = facts::collect_facts(self.target, &self.context.survey.logins, &wanted);
        match self.run_cached(&LOGINS, json!(wanted), login).await {
            Ok(mut cells) => cells.remove(check).unwrap_or(Ok(Value::Null)),
            Err(failure) if *check == CheckKind::Ssh => Err(failure),
            Err(failure) => Err(Failure { fault: FailureKind::Skipped, ..failure }),
        }
    }

    async fn run_check_program(&self, name: &str) -> Result<SiteProgramCheckResult, Failure> {
        let DevicePollContext { survey, grants, .. } = self.context;
        let known = survey.programs.get(name).zip(grants.get(name));
        let (program, grant) =
            known.ok_or_else(|| FailureKind::Failed.into_failure("no such check here"))?;
        let grant = grant.as_ref().map_err(|why| FailureKind::Failed.into_failure(why))?;
        let run = async {
            match site_program::run_site_program(
                (program, grant),
                self.target,
                &survey.logins,
                &BTreeMap::new(),
                &[],
            )
            .await
            {
                Ok(SubprocessOutput { timed_out: true, .. }) => {
                    (Err(site_program::timeout_failure(program)), Map::new())
                }
                Ok(SubprocessOutput { status, output, errors, .. }) => {
                    program.reads.parse_output(status, &output, &errors)
                }
                Err(failure) => (Err(failure), Map::new()),
            }
        };
        let revision =
            program.credential.as_ref().map(|name| self.context.credential_revision(name));
        Ok(self.run_cached(&READINGS, json!([program, revision]), run).await)
    }
}
