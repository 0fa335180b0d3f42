//! `cert_info`: shows the certificates in use.

use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::job::declaration::Declaration;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "cert_info",
        group: "certificates",
        summary: "Show the certificates in use",
        description: "Returns the subject, names, validity and fingerprint of three certificates: \
            the one that clients see, this node's own, and the cluster's CA certificate. \
            `node_info` reports when another node's certificate expires.",
        ..Declaration::READ
    },
    run: |run| Box::pin(cert_info(run)),
};

async fn cert_info(run: Run) -> Result<Value, JobError> {
    Ok(run.secrets().certificates())
}
