//! The RPC client with which `tiebeamd dev` runs its setup jobs as `admin`.

use crate::local::secret_wrapper::Secret;
use crate::local::wall_clock::wall_now;
use crate::program::join::pinned_https::{
    self, PinnedHttpsError, PinnedHttpsRequest, PinnedHttpsResponse,
};
use crate::service::joining::token::PinnedCaFingerprint;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tiebeam_proto::outcome::UNFINISHED;
use tokio::time::Instant;

/// Timeout for finding a master.
const MASTER_WAIT: Duration = Duration::from_secs(30);
/// Pause between two tries.
const PAUSE: Duration = Duration::from_millis(200);

static CALLS_SENT: AtomicU64 = AtomicU64::new(0);

#[derive(Debug, thiserror::Error)]
pub enum DevAdminCallError {
    /// A file cannot be read.
    #[error("cannot read {}", .0.display())]
    Read(PathBuf, #[source] std::io::Error),
    /// The CA file contains no certificate.
    #[error("{} holds no certificate", .0.display())]
    Authority(PathBuf),
    /// No node answered.
    #[error("no node answers")]
    Dial(#[source] PinnedHttpsError),
    /// No node is the master.
    #[error("there is no master")]
    NoMaster,
    /// The password of admin was changed.
    #[error("admin cannot log in with the password in {}: write the new one there", .0.display())]
    Login(PathBuf),
    /// The job did not succeed.
    #[error("{job}: {text}")]
    Job {
        /// The job's name.
        job: String,
        text: String,
    },
}

/// A client that runs jobs as `admin`.
pub struct DevClusterAdminClient {
    addresses: Vec<String>,
    pin: PinnedCaFingerprint,
    login: Secret<String>,
    password_file: PathBuf,
}

impl DevClusterAdminClient {
    /// Creates a client that calls whichever of these nodes is the master.
    pub fn new(
        addresses: Vec<String>,
        ca: &Path,
        file: &Path,
    ) -> Result<DevClusterAdminClient, DevAdminCallError> {
        let read = |path: &Path| {
            std::fs::read_to_string(path)
                .map_err(|error| DevAdminCallError::Read(path.to_owned(), error))
        };
        let authority = || DevAdminCallError::Authority(ca.to_owned());
        let summaries = crate::local::cert_parsing::summaries_from_pem(&read(ca)?);
        let summaries = summaries.map_err(|_| authority())?;
        let pin = summaries
            .first()
            .and_then(|one| PinnedCaFingerprint::from_fingerprint(&one.fingerprint));
        let password = Secret::new(read(file)?);
        let line = password.expose().lines().next().unwrap_or_default();
        let login = format!("Basic {}", STANDARD.encode(format!("admin:{line}")));
        Ok(DevClusterAdminClient {
            addresses,
            pin: pin.ok_or_else(authority)?,
            login: Secret::new(login),
            password_file: file.to_owned(),
        })
    }

    /// Runs a job, waits for it to finish, and returns its output.
    pub async fn run_job(&self, job: &str, params: Value) -> Result<Value, DevAdminCallError> {
        self.run_job_with_reason(job, params, None).await
    }

    pub async fn run_job_with_reason(
        &self,
        job: &str,
        params: Value,
        reason: Option<&str>,
    ) -> Result<Value, DevAdminCallError> {
        // With a request id, a call that is sent again after an election does not run twice.
        let request_id = format!("dev-{}-{}", wall_now().0, CALLS_SENT.fetch_add(1, Relaxed));
        let options = json!({"params": params, "reason": reason, "request_id": request_id});
        let call =
            json!({"jsonrpc": "2.0", "id": 1, "method": "job_exec", "params": [job, options]});
        let until = Instant::now() + MASTER_WAIT;
        loop {
            let reply = self.send(Method::POST, "/", call.to_string().into()).await?;
            if reply.status == 401 {
                return Err(DevAdminCallError::Login(self.password_file.clone()));
            }
            if !is_unfinished(&reply.body) || Instant::now() > until {
                return parse_job_output(job, &reply.body);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Uploads a file to `path`, which is `BUCKET/PATH`.
    pub async fn upload(&self, path: &str, bytes: Vec<u8>) -> Result<(), DevAdminCallError> {
        let reply = self.send(Method::PUT, &format!("/files/{path}"), bytes.into()).await?;
        match reply.status {
            200 => Ok(()),
            _ => parse_job_output("file_put", &reply.body).map(drop),
        }
    }

    /// Sends the request to each node in turn, until a node responds with something other than a
    /// redirect or a 503.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<PinnedHttpsResponse, DevAdminCallError> {
        let until = Instant::now() + MASTER_WAIT;
        let mut last = None;
        while Instant::now() < until {
            for address in &self.addresses {
                let post = PinnedHttpsRequest {
                    address,
                    pin: &self.pin,
                    method: method.clone(),
                    path,
                    authorization: Some(self.login.expose().clone()),
                    body: body.clone(),
                };
                match pinned_https::post(post).await {
                    // This node is not the master, so try the next one.
                    Ok(reply) if [302, 503].contains(&reply.status) => {}
                    Ok(reply) => return Ok(reply),
                    Err(error) => last = Some(error),
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(last.map_or(DevAdminCallError::NoMaster, DevAdminCallError::Dial))
    }
}

/// Whether the response says that the job has not ended yet. A master responds this way if it loses
/// leadership while the job runs.
fn is_unfinished(body: &[u8]) -> bool {
    let answer: Value = serde_json::from_slice(body).unwrap_or_default();
    answer["result"]["result_code"] == UNFINISHED
}

/// Extracts a job's output from the response to `job_exec`. If the node refused the call, the body
/// is one line of plain text, which becomes the error message.
fn parse_job_output(job: &str, body: &[u8]) -> Result<Value, DevAdminCallError> {
    let answer: Value = serde_json::from_slice(body).unwrap_or_default();
    let line = String::from_utf8_lossy(body);
    let failed = |text: &Value| {
        let text = text.as_str().unwrap_or(line.trim()).to_owned();
        Err(DevAdminCallError::Job { job: job.to_owned(), text })
    };
    match &answer["result"] {
        Value::Null => failed(&answer["error"]["message"]),
        result if result["result_code"] == 0 => Ok(result["result_output"].clone()),
        result => failed(&result["result_desc"]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_call_reports_the_reason() {
        let parse =
            |body: &str| parse_job_output("node_token", body.as_bytes()).map_err(|e| e.to_string());
        let required = "a client certificate is required here (ssl.cert_verify)";
        assert_eq!(parse(&format!("{required}\n")), Err(format!("node_token: {required}")));
        let error = r#"{"error": {"message": "too busy"}}"#;
        assert_eq!(parse(error), Err("node_token: too busy".to_owned()));
        let done = r#"{"result": {"result_code": 0, "result_output": 7}}"#;
        assert_eq!(parse(done), Ok(json!(7)));
    }
}
