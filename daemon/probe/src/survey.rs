//! One survey: a task for each device, all within the survey's time.

use crate::bmc::{self, Purpose};
use crate::look::{self, Look};
use crate::memo::{Freshness, Memo};
use crate::scope::Scope;
use crate::{net, slurm, ssh, vcenter};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_devices::cell::{self, Fault};
use tiebeam_devices::check::Check;
use tiebeam_devices::entry::Target;
use tiebeam_devices::order::{Finding, Question, Request, Surveyed};
use tokio::time::Instant;

static SLURM: Memo<Surveyed> = Memo::new();

/// Answers a request.
pub async fn run(Request { mut survey, grants, .. }: Request) -> Surveyed {
    let mut targets = std::mem::take(&mut survey.targets);
    let fresh = Freshness { began: Instant::now(), max_age: Duration::from_secs(survey.max_age_s) };
    let scope = Arc::new(Scope { survey, grants, fresh });
    if scope.survey.question == Question::Slurm {
        if scope.survey.counts_jobs {
            return scope.in_time(SLURM.get("jobs", fresh, slurm::ask_with_jobs())).await;
        }
        return scope.in_time(SLURM.get("", fresh, slurm::ask())).await;
    }
    // If the time does not reach for all, the next survey begins with the others.
    targets.sort_by_cached_key(|(target, _)| look::last_seen(&target.name));
    let start = |(target, checks): (Target, Vec<Check>)| {
        let scope = scope.clone();
        (target.name.clone(), tokio::spawn(async move { scope.finding(&target, &checks).await }))
    };
    let mut findings = BTreeMap::new();
    for (name, task) in targets.into_iter().map(start).collect::<Vec<_>>() {
        findings.insert(name, task.await.map_err(|_| Fault::Failed.because("the probe failed"))?);
    }
    Ok(findings)
}

impl Scope {
    async fn finding(&self, target: &Target, checks: &[Check]) -> Finding {
        match &self.survey.question {
            Question::Checks | Question::Slurm => {
                Look { scope: self, target, checks }.finding().await
            }
            Question::Machine => {
                let addresses = net::addresses(&target.address.host).await;
                Finding { addresses, ..Box::pin(self.ask_bmc(target, Purpose::Identify)).await }
            }
            Question::Firmware(depth) => {
                Box::pin(self.ask_bmc(target, Purpose::Inventory(depth))).await
            }
            Question::Hosts(name) => {
                let ask = Box::pin(vcenter::ask(target, &self.survey.logins, name.as_deref()));
                self.in_time(ask).await.unwrap_or_else(|miss| Finding::missed(checks, &miss))
            }
            Question::Trust => Box::pin(self.trust(target)).await,
            Question::Discover(credentials) => Box::pin(self.discover(target, credentials)).await,
        }
    }

    /// What the BMC says; the cell `bmc` tells how the conversation went.
    async fn ask_bmc(&self, target: &Target, purpose: Purpose<'_>) -> Finding {
        if target.bmc.is_none() {
            return Finding::default();
        }
        let report = self.in_time(bmc::talk(target, &self.survey.logins, purpose)).await;
        let cells = [(Check::Bmc, report.clone().and(cell::ok()))].into();
        let bmc::Report { pins, systems, firmware, .. } = report.unwrap_or_default();
        Finding { cells, pins, systems, firmware, ..Finding::default() }
    }

    async fn trust(&self, target: &Target) -> Finding {
        let host_key = async {
            target.ssh.as_ref()?;
            Some(self.in_time(ssh::host_key(target)).await)
        };
        let (mut finding, host_key) = tokio::join!(self.ask_bmc(target, Purpose::Trust), host_key);
        if let Some(host_key) = host_key {
            finding.pins.ssh = host_key.clone().ok();
            finding.cells.insert(Check::Ssh, host_key.and(cell::ok()));
        }
        finding
    }

    async fn discover(&self, target: &Target, credentials: &[String]) -> Finding {
        let (mut target, mut finding) = (target.clone(), Finding::default());
        for name in credentials {
            let credential = Some(name.clone());
            target.bmc.iter_mut().for_each(|bmc| bmc.credential.clone_from(&credential));
            finding = Finding { credential, ..self.ask_bmc(&target, Purpose::Discover).await };
            if !finding.misses().any(cell::Miss::is_denial) {
                break;
            }
        }
        finding
    }
}
