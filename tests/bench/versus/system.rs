//! One interface to a cluster of either kind, so that both are measured by the same loops.

use crate::etcd::Etcd;
use crate::nodes::BenchCluster;
use crate::process::Process;

/// Three members, indexed 0 to 2.
pub enum System<'a> {
    Tiebeam(&'a mut BenchCluster),
    Etcd(&'a mut Etcd),
}

impl System<'_> {
    pub fn name(&self) -> String {
        match self {
            System::Tiebeam(nodes) => nodes.program().display().to_string(),
            System::Etcd(_) => "etcd".to_owned(),
        }
    }

    /// Waits for a leader and returns its index.
    pub async fn leader(&self) -> usize {
        match self {
            System::Tiebeam(nodes) => nodes.leader().await.0,
            System::Etcd(etcd) => etcd.leader().await,
        }
    }

    /// Whether member `nth` has caught up with a leader.
    pub async fn is_ready(&self, nth: usize) -> bool {
        match self {
            System::Tiebeam(nodes) => nodes.is_ready(nth).await,
            System::Etcd(etcd) => etcd.is_ready(nth).await,
        }
    }

    pub fn process(&mut self, nth: usize) -> &mut Process {
        match self {
            System::Tiebeam(nodes) => nodes.process(nth),
            System::Etcd(etcd) => etcd.process(nth),
        }
    }

    /// Restarts a killed member.
    pub fn restart(&mut self, nth: usize) {
        match self {
            System::Tiebeam(nodes) => nodes.restart(nth),
            System::Etcd(etcd) => etcd.restart(nth),
        }
    }

    /// Total CPU time of all members so far, in milliseconds.
    pub fn cpu_ms(&self) -> f64 {
        match self {
            System::Tiebeam(nodes) => nodes.cpu_ms() as f64,
            System::Etcd(etcd) => etcd.cpu_ms() as f64,
        }
    }
}
