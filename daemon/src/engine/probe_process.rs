//! Manages the probe, the child process that runs this member's read-only requests to devices. The
//! process starts with the first probe request and ends after an idle period. If the process dies,
//! only the running requests fail.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tiebeam_devices::check::FailureKind;
use tiebeam_devices::probe_protocol::{DevicePollResult, ProbeRequestEnvelope};
use tiebeamd_probe::{INHERITED_ENV, PAUSE_AFTER_DENIAL, SUBCOMMAND, SURVEY};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tokio::time::timeout;
use zeroize::Zeroizing;

/// The probe's working directory below the data folder.
const FOLDER: &str = "probe";
/// The limit of concurrent probe requests. Each request holds its devices in memory.
const SURVEYS_MAX: usize = 256;
/// The time that the probe process gets to respond, in addition to the request's own timeout.
pub const TIMEOUT_MARGIN: Duration = Duration::from_secs(4);

/// A pending request: its number, its JSON line and the channel for the response.
type PendingProbeRequest = (u64, Zeroizing<Vec<u8>>, oneshot::Sender<DevicePollResult>);

/// A handle for sending read-only device requests to the probe process.
pub struct DeviceProbeProcessHandle {
    requests: mpsc::Sender<PendingProbeRequest>,
    /// Notified when a probe request exceeds its timeout, so that the hung probe process is
    /// replaced.
    is_stuck: Arc<Notify>,
    permits: Semaphore,
    next_number: AtomicU64,
}

/// The environment variables that a probe inherits from the daemon.
pub fn probe_environment() -> BTreeMap<String, String> {
    INHERITED_ENV
        .iter()
        .filter_map(|name| Some(((*name).into(), std::env::var(name).ok()?)))
        .collect()
}

/// Creates the working directory for the helper processes that perform actions on devices. They
/// cannot share the directory of the process that polls devices (the probe), because that directory
/// is emptied whenever the probe starts.
pub async fn create_device_action_dir(data: &Path) -> PathBuf {
    let folder = data.join(format!("{FOLDER}-acts"));
    // If this fails, the command fails to start and reports the reason.
    let _ = tokio::fs::create_dir_all(&folder).await;
    folder
}

impl DeviceProbeProcessHandle {
    /// Creates the handle without starting a process. `program` is the daemon's executable.
    pub fn new(program: PathBuf, data: &Path) -> DeviceProbeProcessHandle {
        let (requests, receiver) = mpsc::channel(1);
        let is_stuck = Arc::new(Notify::new());
        let task = supervise_probe(program, data.join(FOLDER), receiver, is_stuck.clone());
        tokio::spawn(crate::state::task_supervisor::exit_on_task_panic("probe", task));
        DeviceProbeProcessHandle {
            requests,
            is_stuck,
            permits: Semaphore::new(SURVEYS_MAX),
            next_number: AtomicU64::new(0),
        }
    }

    /// Sends a request to the probe and awaits the result. The request's secrets must be decrypted.
    ///
    /// # Errors
    /// The probe cannot be started, has exited, or does not respond.
    pub async fn request(&self, mut request: ProbeRequestEnvelope) -> DevicePollResult {
        let failed =
            |why: &str| FailureKind::Failed.into_failure(format!("the node's probe process {why}"));
        let _permit = self.permits.try_acquire().map_err(|_| failed("has too many requests"))?;
        request.number = self.next_number.fetch_add(1, Relaxed);
        let line = Zeroizing::new(serde_json::to_vec(&request).unwrap_or_default());
        let (reply, answer) = oneshot::channel();
        let exchange = async {
            self.requests.send((request.number, line, reply)).await.ok()?;
            answer.await.ok()
        };
        let limit = Duration::from_secs(request.survey.timeout_s) + TIMEOUT_MARGIN;
        let answer = timeout(limit, exchange).await.inspect_err(|_| self.is_stuck.notify_waiters());
        let answer = answer.map_err(|_| failed("did not answer and is replaced"))?;
        answer.ok_or_else(|| failed("has ended; the daemon's log says why"))?
    }
}

async fn supervise_probe(
    program: PathBuf,
    folder: PathBuf,
    mut requests: mpsc::Receiver<PendingProbeRequest>,
    is_stuck: Arc<Notify>,
) {
    while let Some(first) = requests.recv().await {
        let served = async {
            relay_probe_requests(
                start_read_only_probe_process(&program, &folder).await?,
                first,
                &mut requests,
            )
            .await
        };
        let ended = tokio::select! {
            ended = served => ended,
            () = is_stuck.notified() => Err(io::ErrorKind::TimedOut.into()),
        };
        if let Err(error) = ended {
            tracing::warn!(%error, "the probe for devices failed");
        }
    }
}

async fn start_read_only_probe_process(program: &Path, folder: &Path) -> io::Result<Child> {
    // Empty the probe process's working directory. If the previous probe process was killed, its
    // temporary files for ssh connections may still be there.
    let _ = tokio::fs::remove_dir_all(folder).await;
    tokio::fs::create_dir_all(folder).await?;
    spawn_probe(program, SURVEY, folder)
}

/// Spawns a probe process with piped stdin and stdout. `work` is the command-line argument that
/// selects the probe's task, such as polling devices. Dropping the `Child` kills the process.
pub fn spawn_probe(program: &Path, work: &str, folder: &Path) -> io::Result<Child> {
    let mut command = Command::new(program);
    command.arg0("tiebeamd").args([SUBCOMMAND, work]).current_dir(folder);
    command.env_clear().envs(probe_environment()).stdin(Stdio::piped()).stdout(Stdio::piped());
    command.kill_on_drop(true).spawn()
}

/// Writes requests and reads responses concurrently, because both pipes may be full at once.
async fn relay_probe_requests(
    mut child: Child,
    first: PendingProbeRequest,
    requests: &mut mpsc::Receiver<PendingProbeRequest>,
) -> io::Result<()> {
    let pipes = child.stdin.take().zip(child.stdout.take());
    let (mut input, output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
    let replies = Mutex::new(BTreeMap::<u64, oneshot::Sender<DevicePollResult>>::new());
    let waiting = || replies.lock();
    let write = async {
        let mut next = Some(first);
        while let Some((number, line, reply)) = next {
            waiting().retain(|_, reply| !reply.is_closed());
            waiting().insert(number, reply);
            input.write_all(&line).await?;
            input.write_all(b"\n").await?;
            // Let the idle probe process exit only after a long timeout. After a BMC has rejected a
            // login, the process waits `PAUSE_AFTER_DENIAL` before it tries that login again. The
            // rejection is kept only in the process's memory, so a new process would retry too
            // early. The timeout must therefore exceed the longest request plus that pause.
            next = timeout(3 * PAUSE_AFTER_DENIAL, requests.recv()).await.ok().flatten();
        }
        Ok(())
    };
    let read = async {
        let mut lines = BufReader::new(output).lines();
        while let Some(line) = lines.next_line().await? {
            let (number, answer): (u64, DevicePollResult) = serde_json::from_str(&line)?;
            let _ = waiting().remove(&number).map(|reply| reply.send(answer));
        }
        Err(io::Error::other(format!("it ended with {}", child.wait().await?)))
    };
    tokio::select! {
        ended = write => ended,
        ended = read => ended,
    }
}
