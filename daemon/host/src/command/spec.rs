//! The specification of an OS command, its result, and the request that passes the command to the
//! shim (its supervisor process).
//!
//! Each stage gets only the data that it needs. The agent passes a [`StartRequest`] with its
//! [`SpawnSpec`]. The shim gets a `ShimRequest`. The shim's child, which
//! executes the program, gets only the `LaunchSpec` from that request.
//!
//! This module also defines the frame that is sent to the shim's standard input. Arguments,
//! environment and secrets reach the shim only in that frame, never in a command line, an
//! environment or a file.

use crate::CommandRunnerError;
use crate::plugin::sandbox::SandboxSpec;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    path::PathBuf,
};
pub use tiebeam_executor::command_result::{
    CommandExitDetails, CommandFenceResult, CommandOutcomeKind, NodeCommandProcessState,
    NodeCommandResult,
};
use zeroize::Zeroizing;

/// Default of [`SpawnSpec::output_bytes_max`].
pub const OUTPUT_BYTES_MAX: u64 = 16 << 20;
/// Default time between SIGTERM and SIGKILL, microseconds.
pub const STOP_GRACE_US: u64 = 10_000_000;
/// Size limit of a command's standard input. The input comes from an API request, a stored secret
/// or a part of a file, each of which has at most 1 MiB.
pub const STDIN_BYTES_MAX: usize = 4 << 20;
/// Size limit of the JSON in the request to the shim. The JSON consists mostly of the command's
/// arguments and environment, which come from one API request.
const FRAME_JSON_BYTES_MAX: usize = 4 << 20;

#[derive(Clone)]
pub struct SpawnSpec {
    /// The program (an absolute path, or a name to be found on the search path) and arguments.
    pub argv: Vec<String>,
    /// Environment variables, in addition to PATH, LANG, HOME, USER and LOGNAME.
    pub env: BTreeMap<String, String>,
    /// Working folder; `/` if absent.
    pub cwd: Option<PathBuf>,
    /// The OS user that runs the program. Defaults to the first entry of `exec.users`, or to the
    /// daemon's own user if the job's declaration fixes the program.
    pub user: Option<String>,
    /// Standard input. Secrets belong here.
    pub stdin: Zeroizing<Vec<u8>>,
    /// Timeout in microseconds, after which the process tree is stopped. If absent, only the job's
    /// deadline applies.
    pub timeout_us: Option<u64>,
    /// Time between SIGTERM and SIGKILL, microseconds.
    pub grace_us: u64,
    /// Maximum number of output bytes to store. Further bytes are only counted.
    pub output_bytes_max: u64,
    /// Values that are replaced by `[secret]` before output reaches a file. Each is matched in
    /// full, and so is each of its lines that is a single word of at least 8 bytes.
    pub secrets: Vec<Zeroizing<String>>,
    /// Whether standard input is redacted from the output like `secrets`.
    pub stdin_is_secret: bool,
    /// Whether processes that outlive the program are left running instead of being killed.
    pub leave_running: bool,
    pub sandbox: Option<SandboxSpec>,
}

impl SpawnSpec {
    /// A command without input, environment, timeout or secrets.
    pub fn new(argv: impl IntoIterator<Item = impl Into<String>>) -> SpawnSpec {
        SpawnSpec {
            argv: argv.into_iter().map(Into::into).collect(),
            env: BTreeMap::new(),
            cwd: None,
            user: None,
            stdin: Zeroizing::default(),
            timeout_us: None,
            grace_us: STOP_GRACE_US,
            output_bytes_max: OUTPUT_BYTES_MAX,
            secrets: Vec::new(),
            stdin_is_secret: false,
            leave_running: false,
            sandbox: None,
        }
    }

    /// Checks that the arguments, environment, working directory and input are valid for a process.
    pub(crate) fn validate(&self) -> Result<(), CommandRunnerError> {
        let bad = |reason: &str| Err(CommandRunnerError::BadSpec { reason: reason.to_owned() });
        if self.argv.first().is_none_or(String::is_empty) {
            return bad("argv is empty");
        }
        if self.argv.iter().any(|word| word.contains('\0')) {
            return bad("argv holds a zero byte");
        }
        let is_invalid = |name: &str, value: &str| {
            name.is_empty() || name.contains(['=', '\0']) || value.contains('\0')
        };
        if let Some((name, _)) = self.env.iter().find(|(name, value)| is_invalid(name, value)) {
            return Err(CommandRunnerError::BadSpec {
                reason: format!("env {name:?} is no name and value of an environment"),
            });
        }
        if self.cwd.as_ref().is_some_and(|cwd| !cwd.is_absolute()) {
            return bad("cwd is not an absolute path");
        }
        if self.stdin.len() > STDIN_BYTES_MAX {
            return bad("stdin is larger than 4 MiB");
        }
        Ok(())
    }
}

impl std::fmt::Debug for SpawnSpec {
    /// Omits arguments and environment, because they may contain secrets.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("SpawnSpec")
            .field("program", &self.argv.first())
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

/// The source of a command's program, which determines the exec policy rules that apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgramOrigin {
    /// The caller chose the program (`command_run`). `exec.allow` and `exec.users` apply.
    Caller,
    /// The job's declaration specifies the program and its arguments, as in `systemctl start …`. Of
    /// the `exec` settings only `exec.enabled` applies, and the command runs as the daemon's user
    /// by default.
    Declared,
    /// The daemon's own binary, run as the probe process that talks to devices. The `exec` settings
    /// cannot forbid it.
    BuiltIn,
}

/// A command to start.
#[derive(Clone, Debug)]
pub struct StartRequest {
    /// The id of the job that runs the command.
    pub job: String,
    /// The command's key, which identifies it within the job.
    pub key: String,
    /// The raft term in which the master authorized the command's start. The journal stores it for
    /// information only.
    pub epoch: u64,
    /// The digest of the command's arguments, from the raft log entry that requested the command.
    /// Starting the same job and key again with a different digest is an error.
    pub digest: String,
    pub origin: ProgramOrigin,
    pub spec: SpawnSpec,
}

/// The OS user whose rights a program gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OsAccount {
    pub name: String,
    pub uid: u32,
    pub gid: u32,
    pub home: PathBuf,
    /// Whether the process must switch to this user, which only uid 0 can do.
    pub change: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct LaunchSpec {
    pub program: PathBuf,
    pub argv: Vec<String>,
    pub env: BTreeMap<String, String>,
    pub cwd: Option<PathBuf>,
    pub account: OsAccount,
    pub path: String,
    pub cgroup: Option<PathBuf>,
    pub parent: i32,
    /// The program's limit of open files. Defaults to the shim's own limit.
    #[serde(default)]
    pub open_files_max: Option<u64>,
    #[serde(default)]
    pub sandbox: Option<SandboxSpec>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ShimRequest {
    pub launch: LaunchSpec,
    pub timeout_us: Option<u64>,
    pub grace_us: u64,
    pub output_bytes_max: u64,
    pub secrets: Vec<String>,
    /// Whether standard input is redacted from the output. The field may be missing during an
    /// upgrade, when the old daemon is still running but starts the supervisor process from the new
    /// binary on disk.
    #[serde(default)]
    pub stdin_is_secret: bool,
    /// Whether processes that outlive the program are left running. An older daemon may omit this
    /// field.
    #[serde(default)]
    pub leave: bool,
}

/// Writes a frame: the length of the JSON and of the input (8 bytes each, little endian), the
/// JSON, the input.
pub(crate) fn write_shim_frame<T: Serialize>(
    out: &mut impl Write,
    header: &T,
    input: &[u8],
) -> io::Result<()> {
    let json = Zeroizing::new(serde_json::to_vec(header)?);
    out.write_all(&(json.len() as u64).to_le_bytes())?;
    out.write_all(&(input.len() as u64).to_le_bytes())?;
    out.write_all(&json)?;
    out.write_all(input)?;
    out.flush()
}

/// Reads exactly a frame's JSON and the length of the input that follows. The reader must be
/// unbuffered if another process is to read the input.
pub(crate) fn read_shim_frame<T: serde::de::DeserializeOwned>(
    from: &mut impl Read,
) -> io::Result<(T, usize)> {
    let mut length = || {
        let mut bytes = [0; 8];
        from.read_exact(&mut bytes)?;
        usize::try_from(u64::from_le_bytes(bytes)).map_err(io::Error::other)
    };
    let json_bytes = length()?;
    let input_bytes = length()?;
    if json_bytes > FRAME_JSON_BYTES_MAX || input_bytes > STDIN_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a frame beyond its limit"));
    }
    let mut json = Zeroizing::new(vec![0; json_bytes]);
    from.read_exact(&mut json)?;
    Ok((serde_json::from_slice(&json)?, input_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_that_ends_early_is_an_error_at_every_byte() {
        let mut bytes = Vec::new();
        write_shim_frame(&mut bytes, &"order", b"input").unwrap();
        let (order, input): (String, usize) = read_shim_frame(&mut bytes.as_slice()).unwrap();
        assert_eq!((order.as_str(), input), ("order", 5));
        for cut in 0..bytes.len() - 5 {
            let read: io::Result<(String, usize)> = read_shim_frame(&mut &bytes[..cut]);
            assert!(read.is_err(), "{cut}");
        }
    }

    #[test]
    fn a_spec_shows_no_argument_and_no_environment() {
        let mut spec = SpawnSpec::new(["/bin/login", "hunter2"]);
        spec.env.insert("TOKEN".into(), "hunter3".into());
        spec.stdin = Zeroizing::new(b"hunter4".to_vec());
        let text = format!("{spec:?}");
        assert!(text.contains("/bin/login") && !text.contains("hunter"), "{text}");
    }

    #[test]
    fn invalid_specs_fail_validation() {
        assert!(SpawnSpec::new([""; 0]).validate().is_err());
        assert!(SpawnSpec::new(["/bin/ls", "a\0b"]).validate().is_err());
        let mut spec = SpawnSpec::new(["/bin/ls"]);
        spec.env.insert("A=B".into(), "c".into());
        assert!(spec.validate().is_err());
        spec.env.clear();
        spec.cwd = Some("tmp".into());
        assert!(spec.validate().is_err());
    }
}
