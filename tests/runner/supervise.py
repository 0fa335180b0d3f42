"""Runs one group of tests under a deadline, measures it, and fails it if it leaves anything behind.

    supervise.py RESULTS GROUP COMMAND…

RESULTS gets the output as GROUP.log, the outcome as GROUP.json, and leftover files in GROUP/.
"""

import contextlib
import ctypes
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36
DEADLINE_S = float(os.environ.get("TIEBEAM_GROUP_SECONDS", 4800))
# A probe may outlive its daemon by ten seconds, to log out of BMCs.
GRACE_S = float(os.environ.get("TIEBEAM_GRACE_SECONDS", 20))
SAMPLE_S = 5
KEPT_FILE_BYTES_MAX = 16 << 20
SCRATCH_VARIABLES = ("TMPDIR", "TIEBEAM_DISK_TMPDIR")
# Installers and compiler caches may leave a server running.
SETUP_GROUPS = ("build", "prepare")


@dataclass
class Outcome:
    group: str
    status: int | None = None
    seconds: float = 0
    cpu_seconds: float = 0
    peak_bytes: int = 0
    problems: list[str] = field(default_factory=list)

    @property
    def passed(self) -> bool:
        return self.status == 0 and not self.problems


class ProcessTree:
    """A command with all its descendants, also those that have detached themselves."""

    def __init__(self, argv: list[str], environment: dict[str, str], log: Path) -> None:
        if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
            raise OSError("this kernel does not let a process adopt orphans")
        self.status: int | None = None
        self.cpu_seconds = 0.0
        self.is_empty = False
        with log.open("wb") as file:
            self.leader = subprocess.Popen(
                argv,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                process_group=0,
            )

    def wait(self, seconds: float, is_done: Callable[[], bool]) -> None:
        """Collects processes as they end, because tests wait for killed orphans to vanish."""
        deadline = time.monotonic() + seconds
        while not is_done() and time.monotonic() < deadline:
            try:
                pid, status, usage = os.wait4(-1, os.WNOHANG)
            except ChildProcessError:
                self.is_empty = True
                return
            if not pid:
                time.sleep(0.02)
                continue
            self.cpu_seconds += usage.ru_utime + usage.ru_stime
            if pid == self.leader.pid and self.status is None:
                self.status = os.waitstatus_to_exitcode(status)

    def kill(self) -> list[str]:
        """Kills the remaining processes, and returns their command lines."""
        killed: dict[str, str] = {}
        deadline = time.monotonic() + 30
        while not self.is_empty and time.monotonic() < deadline:
            for pid in Path("/proc/thread-self/children").read_text().split():
                with contextlib.suppress(OSError):
                    line = Path(f"/proc/{pid}/cmdline").read_text(errors="replace")
                    killed.setdefault(pid, line.replace("\0", " ").strip())
                    os.kill(int(pid), signal.SIGKILL)
            self.wait(0.1, lambda: False)
        return [line for line in killed.values() if line]


def scratch_bytes() -> int:
    """The size of the whole run's temporary data."""
    argv = ["du", "-sxB1", *(os.environ[name] for name in SCRATCH_VARIABLES)]
    # Files vanish while `du` counts, which makes its status useless.
    printed = subprocess.run(argv, capture_output=True, check=False).stdout
    return sum(int(line.split()[0]) for line in printed.splitlines())


def keep_small_files(folder: Path, destination: Path) -> None:
    for parent, folders, names in os.walk(folder):
        folders[:] = [name for name in folders if not Path(parent, name).is_mount()]
        for name in names:
            file = Path(parent, name)
            copy = destination / file.relative_to(folder)
            with contextlib.suppress(OSError):
                if file.is_file() and file.stat().st_size <= KEPT_FILE_BYTES_MAX:
                    copy.parent.mkdir(parents=True, exist_ok=True)
                    shutil.copyfile(file, copy)


def watch(tree: ProcessTree, outcome: Outcome) -> None:
    began = time.monotonic()
    while tree.status is None and time.monotonic() - began < DEADLINE_S:
        tree.wait(min(SAMPLE_S, DEADLINE_S), lambda: tree.status is not None)
        outcome.peak_bytes = max(outcome.peak_bytes, scratch_bytes())
    outcome.status = tree.status
    if tree.status is None:
        outcome.problems.append(f"no end within {DEADLINE_S:.0f} s (TIEBEAM_GROUP_SECONDS)")
    elif outcome.group not in SETUP_GROUPS:
        tree.wait(GRACE_S, lambda: False)
        outcome.problems += [f"left a process: {line}" for line in tree.kill()]
    outcome.seconds = time.monotonic() - began
    outcome.cpu_seconds = tree.cpu_seconds


def supervise(results: Path, group: str, argv: list[str]) -> Outcome:
    folders = {name: Path(os.environ[name], group) for name in SCRATCH_VARIABLES}
    for folder in folders.values():
        folder.mkdir()
        folder.chmod(0o1777)
    environment = os.environ | {name: str(folder) for name, folder in folders.items()}
    outcome = Outcome(group)
    tree = ProcessTree(argv, environment, results / f"{group}.log")
    try:
        watch(tree, outcome)
    finally:
        handle_stop_signals(signal.SIG_IGN)
        if group not in SETUP_GROUPS or tree.status is None:
            tree.kill()
    for folder in folders.values():
        # A failed test leaves its logs on purpose.
        if outcome.status == 0 and group not in SETUP_GROUPS:
            outcome.problems += [f"left a file or folder: {path.name}" for path in folder.iterdir()]
        if not outcome.passed:
            keep_small_files(folder, results / group)
        subprocess.run(["rm", "-rf", "--one-file-system", folder], check=False)
    return outcome


def handle_stop_signals(handler: Callable[..., None] | signal.Handlers) -> None:
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM):
        signal.signal(number, handler)


def main() -> int:
    results = Path(sys.argv[1])
    group = sys.argv[2]
    log = results / f"{group}.log"
    handle_stop_signals(lambda *_: sys.exit(130))
    print(f"{group}: started, output in {os.path.relpath(log)}", flush=True)
    outcome = supervise(results, group, sys.argv[3:])
    (results / f"{group}.json").write_text(json.dumps(asdict(outcome)))
    if not outcome.passed:
        print(log.read_text(errors="replace"))
    print(f"{group}: {'passed' if outcome.passed else 'FAILED'} after {outcome.seconds:.0f} s")
    return 0 if outcome.passed else 1


if __name__ == "__main__":
    sys.exit(main())
