//! Checks that all nodes have the same State, configuration and chain at one index, by running
//! `tiebeamd check` on the stopped nodes.

use crate::cluster::TestCluster;
use crate::crash::Failure;
use crate::node::TestNode;
use crate::program::{ProgramOutput, run, tiebeamd_command};
use crate::wire::{Login, Wire};
use std::time::{Duration, Instant};

/// Timeout for idle nodes to reach the same applied index.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of comparing all nodes.
#[derive(Clone, Debug, Default)]
pub struct NodeComparison {
    /// The first node's digest, which the others must match.
    pub digest: String,
    /// Descriptions of the differences and failures.
    pub findings: Vec<String>,
}

/// The index that a running node has applied.
fn applied(node: &TestNode) -> Option<u64> {
    let mut wire = Wire::unix(&node.socket()).ok()?;
    let reply = wire.request("GET", "/health/ready", &Login::None, &[], b"").ok()?;
    reply.json()["applied"].as_u64()
}

/// Waits until all running nodes have applied the same index.
///
/// # Errors
/// The indexes still differ after the timeout.
pub fn wait_for_same_index(nodes: &[TestNode]) -> Result<u64, Failure> {
    let begun = Instant::now();
    loop {
        let all: Vec<Option<u64>> = nodes.iter().map(applied).collect();
        if let Some(Some(first)) = all.first()
            && all.iter().all(|one| *one == Some(*first))
        {
            return Ok(*first);
        }
        if begun.elapsed() > CONVERGE_TIMEOUT {
            return Err(format!("not the same index within {CONVERGE_TIMEOUT:?}: {all:?}").into());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// `tiebeamd check --digest --at INDEX` on a stopped node.
///
/// # Panics
/// It cannot be started.
pub fn digest(node: &TestNode, index: u64) -> ProgramOutput {
    let mut check = tiebeamd_command();
    check.arg("check").arg("--data").arg(&node.data);
    check.args(["--digest", "--at", &index.to_string()]);
    run(&mut check, "")
}

/// Waits for the same index on all nodes, stops them, and compares what they hold.
///
/// # Errors
/// They do not come to the same index.
pub fn stop_and_compare(cluster: &mut TestCluster) -> Result<NodeComparison, Failure> {
    let index = wait_for_same_index(&cluster.nodes)?;
    let mut compared = NodeComparison::default();
    for node in &mut cluster.nodes {
        let code = node.terminate();
        if code != 0 {
            compared.findings.push(format!("{}: SIGTERM, exit status {code}", node.url));
        }
    }
    for node in &cluster.nodes {
        let digest = digest(node, index);
        if compared.digest.is_empty() {
            compared.digest.clone_from(&digest.out);
        }
        if digest.code != 0 || digest.out != compared.digest {
            let ProgramOutput { out, err, .. } = digest;
            let first = &compared.digest;
            compared.findings.push(format!("{} at {index}: {out}{err}\nnot {first}", node.url));
        }
        let check = node.check();
        if check.code != 0 {
            compared.findings.push(format!("{}: {}{}", node.url, check.out, check.err));
        }
    }
    Ok(compared)
}
