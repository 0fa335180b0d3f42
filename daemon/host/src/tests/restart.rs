//! Tests of journal recovery after a crash of the daemon, the shim or the machine.

use super::super::SHIM_ARGUMENT;
use super::*;
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use std::{io::Write, os::fd::AsRawFd};

#[test]
fn a_command_outlives_the_daemon_and_runs_once() {
    let data = HostTestDir::new();
    let marker = data.folder.join("mark");
    let gate = data.folder.join("gate");
    let script = format!(
        "echo ran >> {}; while [ ! -e {} ]; do sleep 0.01; done; echo done",
        marker.display(),
        gate.display()
    );
    let runtime = || tokio::runtime::Runtime::new().unwrap();
    let first = runtime();
    first.block_on(async { data.open().0.start(shell("long", &script)).await.unwrap() });
    // Dropping the runtime ends all tasks of the first daemon, including its shim watcher.
    drop(first);
    let (host, found) = data.open();
    let expected = RecoveredCommand {
        job: JOB.into(),
        key: "long".into(),
        epoch: 7,
        state: RecoveredCommandState::Running,
    };
    assert_eq!(found, [expected]);
    runtime().block_on(async {
        assert_eq!(host.status(JOB, "long").await.unwrap(), NodeCommandProcessState::Running);
        host.start(shell("long", &script)).await.unwrap();
        fs::write(&gate, "").unwrap();
        let end = host.wait(JOB, "long").await.unwrap();
        assert_eq!((end.result, end.output.as_str()), (CommandOutcomeKind::Ok, "done\n"));
    });
    assert_eq!(fs::read_to_string(&marker).unwrap(), "ran\n");
    assert_eq!(data.open().1[0].state, RecoveredCommandState::Ended);
}

#[tokio::test]
async fn a_killed_shim_leaves_an_indeterminate_result_and_no_processes() {
    let data = HostTestDir::new();
    let (host, _) = data.open();
    let path = data.folder.join("pids");
    let script = format!("echo half; setsid sleep 1000 & echo $$ $! > {}; wait", path.display());
    host.start(shell("doubt", &script)).await.unwrap();
    let family = wait_for_pids(&path).await;
    eventually_async("the command prints", async || {
        !host.read_output_from(JOB, "doubt", 0).await.unwrap().bytes.is_empty()
    })
    .await;
    data.shim_process("doubt").signal(Signal::KILL).unwrap();
    let end = host.wait(JOB, "doubt").await.unwrap();
    assert_eq!((end.result, end.status), (CommandOutcomeKind::Indeterminate, None));
    assert_eq!((end.output.as_str(), end.output_sha256), ("half\n", None));
    let evidence = end.evidence.unwrap();
    assert!(evidence.contains("ended without a result"), "{evidence}");
    if evidence.contains("were killed") {
        assert!(!family.iter().any(|pid| is_running(*pid)), "{evidence}");
    }
    for pid in family.into_iter().filter(|pid| is_running(*pid)) {
        let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::SIGKILL);
    }
    // The command is never rerun, and a restarted daemon reports the same state.
    assert!(matches!(
        host.start(shell("doubt", &script)).await,
        Err(CommandRunnerError::Unknown { .. })
    ));
    assert!(matches!(
        host.fence(JOB, "doubt", 8, "x").await.unwrap(),
        CommandFenceResult::Unknown { .. }
    ));
    assert_eq!(data.open().1[0].state, RecoveredCommandState::Unknown { evidence });
}

#[tokio::test]
async fn a_command_fenced_before_its_start_is_refused_permanently() {
    let data = HostTestDir::new();
    let (host, _) = data.open();
    assert_eq!(
        host.fence(JOB, "fenced", 8, "cancelled").await.unwrap(),
        CommandFenceResult::Refused
    );
    for host in [host, data.open().0] {
        let refused = host.start(shell("fenced", "true")).await.unwrap_err();
        assert!(matches!(refused, CommandRunnerError::Refused { .. }), "{refused}");
        assert_eq!(host.wait(JOB, "fenced").await.unwrap().result, CommandOutcomeKind::Refused);
        assert_eq!(
            host.fence(JOB, "fenced", 9, "again").await.unwrap(),
            CommandFenceResult::Refused
        );
    }
    assert_eq!(data.open().1[0].state, RecoveredCommandState::Refused);
    let (host, _) = data.open();
    let end = run(&host, shell("ended", "true")).await;
    assert_eq!(
        host.fence(JOB, "ended", 8, "x").await.unwrap(),
        CommandFenceResult::Ended(end.into())
    );
}

#[tokio::test]
async fn a_daemon_that_died_before_the_shim_began_has_not_run_the_command() {
    let data = HostTestDir::new();
    let (host, _) = data.open();
    // Simulate a daemon that died right after writing the intent.
    let dir = data.command_dir("half");
    dir.create().unwrap();
    let intent = JournalLine::Intent { nonce: "n1".into(), epoch: 7, digest: "d".into(), at_us: 1 };
    LockedJournal::lock(&dir).unwrap().append(intent.clone()).unwrap();
    assert_eq!(host.status(JOB, "half").await.unwrap(), NodeCommandProcessState::Starting);
    // The shim starts, but no daemon sends it a command.
    let orphan = std::process::Command::new(shim_path())
        .args([SHIM_ARGUMENT, "--nonce", "n1", "--dir"])
        .arg(&dir.folder)
        .stdin(std::process::Stdio::null())
        .output()
        .unwrap();
    assert!(!orphan.status.success());
    assert_eq!(host.status(JOB, "half").await.unwrap(), NodeCommandProcessState::NotStarted);
    // Second case: the next daemon starts before the shim does.
    let intent = JournalLine::Intent { nonce: "n2".into(), epoch: 7, digest: "d".into(), at_us: 2 };
    LockedJournal::lock(&dir).unwrap().append(intent).unwrap();
    let (host, found) = data.open();
    assert_eq!(found[0].state, RecoveredCommandState::NotStarted);
    assert_eq!(run(&host, shell("half", "echo ran")).await.output, "ran\n");
}

/// A daemon that starts on a full disk cannot void a stale intent, and no shim will resolve it
/// either.
#[tokio::test]
async fn a_stale_intent_is_voided_once_disk_space_is_available() {
    let data = HostTestDir::new();
    let dir = data.command_dir("half");
    fs::create_dir_all(&dir.folder).unwrap();
    let intent = JournalLine::Intent { nonce: "n1".into(), epoch: 7, digest: "d".into(), at_us: 1 };
    LockedJournal::lock(&dir).unwrap().append(intent).unwrap();
    let lines = fs::read(dir.journal_path()).unwrap();
    // Replace the journal with a readable file that cannot grow.
    let mut full = fs::File::from(memfd_create("full", MemfdFlags::ALLOW_SEALING).unwrap());
    full.write_all(&lines).unwrap();
    fcntl_add_seals(&full, SealFlags::GROW).unwrap();
    fs::remove_file(dir.journal_path()).unwrap();
    let path = format!("/proc/self/fd/{}", full.as_raw_fd());
    std::os::unix::fs::symlink(path, dir.journal_path()).unwrap();
    let (host, found) = data.open();
    assert!(matches!(found[0].state, RecoveredCommandState::Unknown { .. }), "{found:?}");
    fs::remove_file(dir.journal_path()).unwrap();
    fs::write(dir.journal_path(), lines).unwrap();
    assert_eq!(host.status(JOB, "half").await.unwrap(), NodeCommandProcessState::NotStarted);
}

#[tokio::test]
async fn a_shim_with_another_boot_id_or_start_time_counts_as_dead() {
    let data = HostTestDir::new();
    let (host, _) = data.open();
    let own = ProcessIdentity::current().unwrap();
    let marks = [
        ("boot", ProcessIdentity { boot_id: "another".into(), ..own.clone() }, "started again"),
        ("start", ProcessIdentity { start_ticks: own.start_ticks + 1, ..own }, "without a result"),
    ];
    for (key, shim, words) in marks {
        let dir = data.command_dir(key);
        dir.create().unwrap();
        let mut journal = LockedJournal::lock(&dir).unwrap();
        let nonce = "n".to_owned();
        let epoch = 7;
        let digest = "d".to_owned();
        journal
            .append(JournalLine::Intent { nonce: nonce.clone(), epoch, digest, at_us: 1 })
            .unwrap();
        journal.append(JournalLine::Running { nonce, shim, cgroup: None, at_us: 2 }).unwrap();
        drop(journal);
        host.stop(JOB, key).await.unwrap();
        match host.status(JOB, key).await.unwrap() {
            NodeCommandProcessState::Unknown { evidence } => {
                assert!(evidence.contains(words), "{evidence}")
            }
            other => panic!("{other:?}"),
        }
    }
}
