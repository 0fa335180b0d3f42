//! Tests of `Host` with real processes and the real shim.
//!
//! `TIEBEAM_SHIM` names the shim binary. The default is `tiebeamd` in the parent of the test
//! binary's directory.

use super::command::journal::{JournalDir, JournalLine, LockedJournal};
use super::procfs::{ProcessIdentity, read_proc_stat};
use super::{
    CommandFenceResult, CommandOutcomeKind, CommandRunnerError, ExecPolicy, LocalCommandRunner,
    NodeCommandProcessState, NodeCommandResult, ProgramOrigin, RecoveredCommand,
    RecoveredCommandState, SpawnSpec, StartRequest,
};
use rustix::process::Signal;
use sha2::{Digest, Sha256};
use std::{
    fs,
    io::Write,
    path::{Path, PathBuf},
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};
use tiebeam_testkit::eventually_async;
use zeroize::Zeroizing;

mod restart;

/// The job id of all tests. Each test has its own directory, so they can share the id.
const JOB: &str = "11.48213";

/// A temporary data directory that is removed on drop.
struct HostTestDir {
    folder: PathBuf,
}

impl HostTestDir {
    fn new() -> HostTestDir {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("tiebeam-host-{}-{count}", std::process::id());
        let folder = std::env::temp_dir().join(name);
        let _ = fs::remove_dir_all(&folder);
        fs::create_dir_all(&folder).unwrap();
        HostTestDir { folder }
    }

    fn open(&self) -> (LocalCommandRunner, Vec<RecoveredCommand>) {
        let own = nix::unistd::User::from_uid(nix::unistd::Uid::effective()).unwrap().unwrap();
        let policy = ExecPolicy {
            allow: vec!["/bin/sh".into(), "/bin/cat".into()],
            users: vec![own.name, "nobody".into()],
            ..ExecPolicy::default()
        };
        LocalCommandRunner::open(&self.folder, shim_path(), policy).unwrap()
    }

    fn command_dir(&self, key: &str) -> JournalDir {
        JournalDir::new(&self.folder.join("journal"), JOB, key).unwrap()
    }

    fn shim_process(&self, key: &str) -> ProcessIdentity {
        self.command_dir(key).read_summary().unwrap().running.expect("a shim").0
    }
}

impl Drop for HostTestDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
}

fn shim_path() -> PathBuf {
    if let Some(path) = std::env::var_os("TIEBEAM_SHIM") {
        return path.into();
    }
    let own = std::env::current_exe().unwrap();
    let beside = own.parent().and_then(Path::parent).unwrap().join("tiebeamd");
    assert!(beside.exists(), "{} is to be built first", beside.display());
    beside
}

fn shell(key: &str, script: &str) -> StartRequest {
    command(key, SpawnSpec::new(["/bin/sh", "-c", script]))
}

fn command(key: &str, spec: SpawnSpec) -> StartRequest {
    StartRequest {
        job: JOB.into(),
        key: key.into(),
        epoch: 7,
        digest: "d".into(),
        origin: ProgramOrigin::Caller,
        spec,
    }
}

async fn run(host: &LocalCommandRunner, start: StartRequest) -> NodeCommandResult {
    let key = start.key.clone();
    host.start(start).await.unwrap();
    host.wait(JOB, &key).await.unwrap()
}

/// Waits until the file contains a complete line, and parses it as process ids.
async fn wait_for_pids(path: &Path) -> Vec<i32> {
    let text = eventually_async("a line of process ids", async || {
        fs::read_to_string(path).ok().filter(|text| text.ends_with('\n'))
    })
    .await;
    text.split_whitespace().map(|word| word.parse().unwrap()).collect()
}

fn is_running(pid: i32) -> bool {
    read_proc_stat(pid).is_some_and(|stat| stat.is_running())
}

#[tokio::test]
async fn a_command_reports_the_exit_status_and_output_of_its_program() {
    let data = HostTestDir::new();
    let (host, found) = data.open();
    assert!(found.is_empty());
    let end = run(&host, shell("ok", "echo one; echo two >&2; echo three")).await;
    assert_eq!((end.result, end.status), (CommandOutcomeKind::Ok, Some(0)), "{end:?}");
    assert_eq!(end.output, "one\ntwo\nthree\n");
    assert_eq!((end.output_bytes, end.truncated, end.blob), (14, false, false));
    assert!(end.started_us > 0 && end.ended_us >= end.started_us);
    let end = run(&host, shell("failing", "echo no; exit 3")).await;
    assert_eq!((end.result, end.status), (CommandOutcomeKind::Failed, Some(3)));
    let end = run(&host, shell("killed", "kill -9 $$")).await;
    assert_eq!((end.result, end.status, end.signal), (CommandOutcomeKind::Failed, None, Some(9)));
    // Exit status 127 from the program is distinguished from a failure to start it.
    let end = run(&host, shell("own-127", "exit 127")).await;
    assert_eq!((end.status, end.evidence), (Some(127), None));
    let mut spec = SpawnSpec::new(["/bin/cat"]);
    spec.cwd = Some("/no/such/folder".into());
    let end = run(&host, command("no-folder", spec)).await;
    assert_eq!((end.result, end.status), (CommandOutcomeKind::Failed, None));
    assert!(end.evidence.unwrap().contains("/no/such/folder"));
}

#[tokio::test]
async fn a_launch_failure_reports_a_full_disk() {
    let data = HostTestDir::new();
    let (host, _) = data.open();
    let dir = data.command_dir("full");
    dir.create().unwrap();
    std::os::unix::fs::symlink("/dev/full", dir.launch_error_path()).unwrap();
    let mut start = shell("full", "true");
    start.spec.cwd = Some("/no/such/folder".into());
    let end = run(&host, start).await;
    assert_eq!((end.result, end.status), (CommandOutcomeKind::Failed, None), "{end:?}");
    assert!(end.evidence.unwrap().contains("No space left on device"));
}

#[tokio::test]
async fn starting_again_does_nothing_and_other_arguments_are_an_error() {
    let data = HostTestDir::new();
    let (host, _) = data.open();
    let marker = data.folder.join("mark");
    let once = shell("once", &format!("echo ran >> {}", marker.display()));
    run(&host, once.clone()).await;
    run(&host, once.clone()).await;
    assert_eq!(fs::read_to_string(&marker).unwrap(), "ran\n");
    let other = StartRequest { digest: "other".into(), ..once };
    assert!(matches!(host.start(other).await, Err(CommandRunnerError::OtherArguments { .. })));
    assert!(matches!(host.wait(JOB, "never").await, Err(CommandRunnerError::NotStarted { .. })));
}

#[tokio::test]
async fn stdin_and_environment_reach_only_the_program() {
    let data = HostTestDir::new();
    let (host, _) = data.open();
    let gate = data.folder.join("gate");
    let script =
        format!("while [ ! -e {} ]; do sleep 0.01; done; cat; echo $TOKEN", gate.display());
    let mut spec = SpawnSpec::new(["/bin/sh", "-c", script.as_str()]);
    spec.env.insert("TOKEN".into(), "environment-secret".into());
    spec.stdin = Zeroizing::new(b"input-secret ".to_vec());
    spec.secrets = vec![Zeroizing::new("input-secret".into())];
    host.start(command("secrets", spec)).await.unwrap();
    for pid in [data.shim_process("secrets").pid, nix::unistd::getpid().as_raw()] {
        for file in ["cmdline", "environ"] {
            // Only root can read a shim's environment, and it must contain no secrets.
            let Ok(bytes) = fs::read(format!("/proc/{pid}/{file}")) else { continue };
            let text = String::from_utf8_lossy(&bytes);
            assert!(!text.contains("-secret"), "{pid}/{file}: {text}");
        }
    }
    fs::write(&gate, "").unwrap();
    let end = host.wait(JOB, "secrets").await.unwrap();
    assert_eq!(end.output, "[secret] environment-secret\n");
    let mut spec = SpawnSpec::new(["/bin/cat"]);
    spec.stdin = Zeroizing::new(b"another input-secret\n".to_vec());
    spec.stdin_is_secret = true;
    assert_eq!(run(&host, command("input", spec)).await.output, "[secret]\n");
    for key in ["secrets", "input"] {
        for entry in fs::read_dir(data.command_dir(key).folder).unwrap() {
            let bytes = fs::read(entry.unwrap().path()).unwrap();
            assert!(!String::from_utf8_lossy(&bytes).contains("input-secret"));
        }
    }
}

#[tokio::test]
async fn large_stdin_arrives_intact_and_unread_stdin_does_not_block() {
    let data = HostTestDir::new();
    let (host, _) = data.open();
    let input: Vec<u8> = (0..1_000_000_u32).map(|n| b'a' + (n % 26) as u8).collect();
    let mut spec = SpawnSpec::new(["/bin/cat"]);
    spec.stdin = Zeroizing::new(input.clone());
    let end = run(&host, command("echo", spec)).await;
    assert_eq!((end.result, end.output_bytes), (CommandOutcomeKind::Ok, 1_000_000));
    assert!(end.blob && end.truncated);
    let blob = data.folder.join("blobs").join(end.output_sha256.unwrap());
    assert!(fs::read(blob).unwrap() == input);
    let tail = host.read_output_from(JOB, "echo", 999_990).await.unwrap();
    assert_eq!((tail.bytes.as_slice(), tail.offset), (&input[999_990..], 1_000_000));
    assert_eq!(host.latest_output(JOB, "echo", 10).await.unwrap(), tail);
    let mut spec = SpawnSpec::new(["/bin/sh", "-c", "exit 0"]);
    spec.stdin = Zeroizing::new(input);
    assert_eq!(run(&host, command("unread", spec)).await.result, CommandOutcomeKind::Ok);
}

#[tokio::test]
async fn output_beyond_the_limit_is_counted_and_its_end_is_shown() {
    let data = HostTestDir::new();
    let (host, _) = data.open();
    let script = "head -c 3000000 /dev/zero | tr '\\0' x; echo the end";
    let mut spec = SpawnSpec::new(["/bin/sh", "-c", script]);
    spec.output_bytes_max = 100_000;
    let end = run(&host, command("much", spec)).await;
    assert_eq!((end.result, end.output_bytes), (CommandOutcomeKind::Ok, 3_000_008));
    assert!(end.truncated && end.output.ends_with("xthe end\n"));
    let blob = data.folder.join("blobs").join(end.output_sha256.unwrap());
    assert_eq!(fs::metadata(blob).unwrap().len(), 100_000);
}

#[tokio::test]
async fn a_result_is_reported_even_if_its_output_blob_cannot_be_stored() {
    let data = HostTestDir::new();
    let (host, _) = data.open();
    let output = vec![b'x'; 100_000];
    let digest = tiebeam_proto::canonical::hex(&Sha256::digest(&output));
    // Put a directory in place of the blob's `.jobs` file, so that it can be neither read nor
    // written.
    fs::create_dir_all(data.folder.join(format!("blobs/{digest}.jobs/full"))).unwrap();
    let mut spec = SpawnSpec::new(["/bin/cat"]);
    spec.stdin = Zeroizing::new(output.clone());
    let end = run(&host, command("long", spec)).await;
    assert_eq!((end.result, end.status), (CommandOutcomeKind::Ok, Some(0)), "{end:?}");
    assert_eq!((end.output_sha256, end.blob), (Some(digest), false));
    assert!(end.truncated && end.output.ends_with("xxx"));
    assert!(fs::read(data.command_dir("long").output_path()).unwrap() == output);
}

#[tokio::test]
async fn an_unreadable_journal_does_not_prevent_startup() {
    let data = HostTestDir::new();
    fs::create_dir_all(data.command_dir("bad").journal_path()).unwrap();
    let (host, found) = data.open();
    assert!(matches!(found[0].state, RecoveredCommandState::Unknown { .. }), "{found:?}");
    assert_eq!(run(&host, shell("good", "true")).await.result, CommandOutcomeKind::Ok);
}

#[tokio::test]
async fn a_command_ends_while_another_process_writes_to_its_output_pipe() {
    let data = HostTestDir::new();
    let (host, _) = data.open();
    let gate = data.folder.join("gate");
    let script = format!("while [ ! -e {} ]; do sleep 0.01; done", gate.display());
    let mut start = shell("pipe", &script);
    start.spec.output_bytes_max = 1000;
    host.start(start).await.unwrap();
    let mut pipe = eventually_async("the program's output can be opened", async || {
        // Other processes cannot open this descriptor until the launcher has executed the program.
        let program = data.command_dir("pipe").read_summary().unwrap().program.unwrap_or_default();
        let printed = format!("/proc/{program}/fd/1");
        fs::OpenOptions::new().write(true).open(printed).ok()
    })
    .await;
    let printing = std::thread::spawn(move || while pipe.write_all(&[b'x'; 64 << 10]).is_ok() {});
    fs::write(&gate, "").unwrap();
    let end = tokio::time::timeout(Duration::from_secs(30), host.wait(JOB, "pipe")).await;
    assert_eq!(end.expect("it ends").unwrap().result, CommandOutcomeKind::Ok);
    printing.join().unwrap();
}

/// Returns a script that starts descendants, some in new sessions, and writes their process ids to
/// `path`.
fn process_tree_script(path: &Path) -> String {
    format!(
        "trap '' TERM; sleep 1000 & a=$!; setsid sleep 1000 & b=$!; \
         setsid sh -c 'sleep 1000 & echo $! > {p}.c; wait' & \
         while [ ! -s {p}.c ]; do sleep 0.01; done; echo $a $b $(cat {p}.c) > {p}; wait; wait",
        p = path.display()
    )
}

#[tokio::test]
async fn a_timeout_ends_the_whole_tree() {
    let data = HostTestDir::new();
    let (host, _) = data.open();
    let path = data.folder.join("pids");
    let mut start = shell("late", &process_tree_script(&path));
    // The timeout is long enough for a busy machine to start all the processes.
    start.spec.timeout_us = Some(5_000_000);
    start.spec.grace_us = 200_000;
    host.start(start).await.unwrap();
    let family = wait_for_pids(&path).await;
    assert!(family.len() == 3 && family.iter().all(|pid| is_running(*pid)));
    let end = host.wait(JOB, "late").await.unwrap();
    assert_eq!((end.result, end.status), (CommandOutcomeKind::Timeout, None), "{end:?}");
    assert!(!family.iter().any(|pid| is_running(*pid)));
}

#[tokio::test]
async fn a_stop_ends_the_whole_tree_and_a_later_one_changes_nothing() {
    let data = HostTestDir::new();
    let (host, _) = data.open();
    let path = data.folder.join("pids");
    let mut start = shell("stopped", &process_tree_script(&path));
    start.spec.grace_us = 200_000;
    host.start(start).await.unwrap();
    let family = wait_for_pids(&path).await;
    host.stop(JOB, "stopped").await.unwrap();
    let end = host.wait(JOB, "stopped").await.unwrap();
    assert_eq!(end.result, CommandOutcomeKind::Cancelled);
    assert!(!family.iter().any(|pid| is_running(*pid)));
    host.stop(JOB, "stopped").await.unwrap();
    assert_eq!(host.wait(JOB, "stopped").await.unwrap(), end);
    let polite = shell("polite", "trap 'echo bye; exit 0' TERM; echo up; sleep 1000 & wait");
    host.start(polite).await.unwrap();
    eventually_async("the command prints", async || {
        !host.read_output_from(JOB, "polite", 0).await.unwrap().bytes.is_empty()
    })
    .await;
    host.stop(JOB, "polite").await.unwrap();
    let end = host.wait(JOB, "polite").await.unwrap();
    assert_eq!((end.result, end.status), (CommandOutcomeKind::Cancelled, Some(0)));
    assert!(end.output.ends_with("bye\n"), "{}", end.output);
}

#[tokio::test]
async fn an_externally_stopped_command_is_not_reported_as_cancelled() {
    let data = HostTestDir::new();
    let (host, _) = data.open();
    let path = data.folder.join("pids");
    let mut start = shell("foreign", &process_tree_script(&path));
    start.spec.grace_us = 200_000;
    host.start(start).await.unwrap();
    let family = wait_for_pids(&path).await;
    data.shim_process("foreign").signal(Signal::TERM).unwrap();
    let end = host.wait(JOB, "foreign").await.unwrap();
    assert_eq!(end.result, CommandOutcomeKind::Failed, "nobody cancelled it: {end:?}");
    assert!(end.evidence.unwrap().contains("from outside"));
    assert!(!family.iter().any(|pid| is_running(*pid)));
}

#[tokio::test]
async fn a_stop_ends_the_command_even_if_the_stop_file_cannot_be_written() {
    let data = HostTestDir::new();
    let (host, _) = data.open();
    let path = data.folder.join("pids");
    let mut start = shell("unnoted", &process_tree_script(&path));
    start.spec.grace_us = 200_000;
    host.start(start).await.unwrap();
    let family = wait_for_pids(&path).await;
    // A dangling symlink makes the creation of the stop file fail.
    std::os::unix::fs::symlink("/nowhere/stop", data.command_dir("unnoted").stop_marker_path())
        .unwrap();
    let error = host.stop(JOB, "unnoted").await.unwrap_err();
    assert!(error.to_string().contains("write"), "{error}");
    let end = host.wait(JOB, "unnoted").await.unwrap();
    assert_eq!(end.result, CommandOutcomeKind::Failed, "{end:?}");
    assert!(!family.iter().any(|pid| is_running(*pid)));
}

#[tokio::test]
async fn a_child_that_keeps_the_output_open_does_not_block_completion() {
    let data = HostTestDir::new();
    let (host, _) = data.open();
    let path = data.folder.join("pids");
    let script = format!("setsid sleep 1000 & echo $! > {}; echo done", path.display());
    let end = run(&host, shell("lingering", &script)).await;
    assert_eq!((end.result, end.output.as_str()), (CommandOutcomeKind::Ok, "done\n"));
    assert!(end.evidence.unwrap().contains("1 processes outlived the program"));
    assert!(!is_running(wait_for_pids(&path).await[0]));
}

#[tokio::test]
async fn a_command_runs_as_the_requested_user() {
    if !nix::unistd::Uid::effective().is_root() {
        return;
    }
    let data = HostTestDir::new();
    let (host, _) = data.open();
    let mut start =
        shell("user", "id -un; id -G; umask; ulimit -c; grep NoNewPrivs /proc/self/status");
    start.spec.user = Some("nobody".into());
    let end = run(&host, start).await;
    let lines: Vec<&str> = end.output.lines().collect();
    assert_eq!(lines, ["nobody", "65534", "0022", "0", "NoNewPrivs:\t1"], "{end:?}");
    let mut start = shell("root", "true");
    start.spec.user = Some("daemon".into());
    let refused = host.start(start).await.unwrap_err();
    assert!(refused.to_string().contains("exec.users"), "{refused}");
    assert_eq!(host.status(JOB, "root").await.unwrap(), NodeCommandProcessState::NotStarted);
}

#[tokio::test]
async fn unsafe_names_are_rejected_and_old_journals_are_swept() {
    let data = HostTestDir::new();
    let (host, _) = data.open();
    for (job, key) in [("../x", "k"), (JOB, ".."), (JOB, "a/b")] {
        assert!(matches!(host.status(job, key).await, Err(CommandRunnerError::BadName { .. })));
        assert!(matches!(
            host.fence(job, key, 1, "x").await,
            Err(CommandRunnerError::BadName { .. })
        ));
    }
    run(&host, shell("old", "true")).await;
    // The shim exits shortly after it writes the result to the journal.
    data.shim_process("old").wait_for_exit().await.unwrap();
    assert!(host.last_journal_write_us(JOB) > Some(0));
    let week = super::JOURNAL_RETENTION_US;
    assert_eq!(host.prune_journals(week + 1, |_| None).unwrap(), 0);
    assert_eq!(host.prune_journals(week + 1, |_| Some(1)).unwrap(), 0);
    // Add an unreadable journal that sorts first.
    let bad = JournalDir::new(&data.folder.join("journal"), "11.1", "bad").unwrap();
    fs::create_dir_all(bad.journal_path()).unwrap();
    assert_eq!(host.prune_journals(week + 2, |_| Some(1)).unwrap(), 1);
    assert_eq!(host.last_journal_write_us(JOB), None);
    assert_eq!(host.status(JOB, "old").await.unwrap(), NodeCommandProcessState::NotStarted);
}
