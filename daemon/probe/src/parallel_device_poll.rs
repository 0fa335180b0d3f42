//! Runs one read-only probe request (survey), with one task per device and a shared deadline.

use crate::bmc::{self, BmcOperation};
use crate::device_checker::{self, SingleDeviceCheckRunner};
use crate::poll_context::DevicePollContext;
use crate::result_cache::{ProbeCacheAgeLimit, ProbeResultCache};
use crate::{net, slurm, ssh, vcenter};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::check::{self, FailureKind};
use tiebeam_devices::config::Target;
use tiebeam_devices::probe_protocol::{
    DeviceCheckReport, DevicePollResult, DeviceProbeOperation, ProbeRequestEnvelope,
};
use tokio::time::Instant;

static SLURM: ProbeResultCache<DevicePollResult> = ProbeResultCache::new();

/// Runs a read-only probe request and returns a report for each device.
pub async fn run_probe_request(
    ProbeRequestEnvelope { mut survey, grants, .. }: ProbeRequestEnvelope,
) -> DevicePollResult {
    let mut targets = std::mem::take(&mut survey.targets);
    let fresh = ProbeCacheAgeLimit {
        began: Instant::now(),
        max_age: Duration::from_secs(survey.max_age_s),
    };
    let scope = Arc::new(DevicePollContext { survey, grants, fresh });
    if scope.survey.question == DeviceProbeOperation::Slurm {
        if scope.survey.reads_power_saving {
            return scope.with_deadline(slurm::query_power_saving()).await;
        }
        if scope.survey.counts_jobs {
            return scope
                .with_deadline(SLURM.get_or_compute("jobs", fresh, slurm::query_nodes_with_jobs()))
                .await;
        }
        return scope.with_deadline(SLURM.get_or_compute("", fresh, slurm::query_nodes())).await;
    }
    // Start with the least recently checked devices. The devices that a timed-out request missed
    // then come first in the next request.
    targets
        .sort_by_cached_key(|(target, _)| device_checker::state_last_determined_at(&target.name));
    let start = |(target, checks): (Target, Vec<CheckKind>)| {
        let scope = scope.clone();
        (
            target.name.clone(),
            tokio::spawn(async move { scope.probe_device(&target, &checks).await }),
        )
    };
    let mut findings = BTreeMap::new();
    for (name, task) in targets.into_iter().map(start).collect::<Vec<_>>() {
        findings.insert(
            name,
            task.await.map_err(|_| FailureKind::Failed.into_failure("the probe failed"))?,
        );
    }
    Ok(findings)
}

impl DevicePollContext {
    async fn probe_device(&self, target: &Target, checks: &[CheckKind]) -> DeviceCheckReport {
        match &self.survey.question {
            DeviceProbeOperation::Checks | DeviceProbeOperation::Slurm => {
                SingleDeviceCheckRunner { context: self, target, checks }.run_checks().await
            }
            DeviceProbeOperation::Machine => {
                let addresses = net::resolve_all_addresses(&target.address.host).await;
                DeviceCheckReport {
                    addresses,
                    ..Box::pin(self.query_bmc(target, BmcOperation::Identify)).await
                }
            }
            DeviceProbeOperation::Firmware(depth) => {
                Box::pin(self.query_bmc(target, BmcOperation::Inventory(depth))).await
            }
            DeviceProbeOperation::EventLog(query) => {
                Box::pin(self.query_bmc(target, BmcOperation::EventLog(query))).await
            }
            DeviceProbeOperation::Hosts(name) => {
                let ask =
                    Box::pin(vcenter::query_hosts(target, &self.survey.logins, name.as_deref()));
                self.with_deadline(ask).await.unwrap_or_else(|failure| {
                    DeviceCheckReport::with_all_checks_failed(checks, &failure)
                })
            }
            DeviceProbeOperation::Trust => Box::pin(self.fetch_keys_to_pin(target)).await,
            DeviceProbeOperation::Discover(credentials) => {
                Box::pin(self.discover_bmc_credential(target, credentials)).await
            }
        }
    }

    /// Queries the device's BMC. The report's entry `bmc` says whether connecting, logging in and
    /// querying succeeded.
    async fn query_bmc(&self, target: &Target, operation: BmcOperation<'_>) -> DeviceCheckReport {
        if target.bmc.is_none() {
            return DeviceCheckReport::default();
        }
        let report =
            self.with_deadline(bmc::run_operation(target, &self.survey.logins, operation)).await;
        let cells = [(CheckKind::Bmc, report.clone().and(check::ok_check_result()))].into();
        let bmc::BmcOperationReport { pins, systems, firmware, event_log, .. } =
            report.unwrap_or_default();
        DeviceCheckReport {
            cells,
            pins,
            systems,
            firmware,
            event_log,
            ..DeviceCheckReport::default()
        }
    }

    async fn fetch_keys_to_pin(&self, target: &Target) -> DeviceCheckReport {
        let host_key = async {
            target.ssh.as_ref()?;
            Some(self.with_deadline(ssh::fetch_host_key(target)).await)
        };
        let (mut finding, host_key) =
            tokio::join!(self.query_bmc(target, BmcOperation::Trust), host_key);
        if let Some(host_key) = host_key {
            finding.pins.ssh = host_key.clone().ok();
            finding.cells.insert(CheckKind::Ssh, host_key.and(check::ok_check_result()));
        }
        finding
    }

    async fn discover_bmc_credential(
        &self,
        target: &Target,
        credentials: &[String],
    ) -> DeviceCheckReport {
        let mut target = target.clone();
        let mut finding = DeviceCheckReport::default();
        for name in credentials {
            let credential = Some(name.clone());
            target.bmc.iter_mut().for_each(|bmc| bmc.credential.clone_from(&credential));
            finding = DeviceCheckReport {
                credential,
                ..self.query_bmc(&target, BmcOperation::Discover).await
            };
            if !finding.failures().any(check::Failure::is_login_denied) {
                break;
            }
        }
        finding
    }
}
