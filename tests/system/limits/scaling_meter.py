"""Measures the CPU time that a one-node cluster spends on single jobs."""

import contextlib
import ctypes
import json
import os
import re
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import tiebeam

from lab.cluster import PASSWORD, Cluster, wait_for

LIBC = ctypes.CDLL(None)
JOB_SECONDS = 600
# The kernel reports the time of ended children in ticks of 10 ms, so such jobs run in a series.
RUNS_WITH_CHILDREN = 5


@dataclass
class Scenario:
    run: Callable
    size: int
    covers: set[str]
    site: Callable


@dataclass
class Sample:
    job: str
    seconds: float
    parameter_bytes: dict[str, int]


def plain_site(folder):
    (folder / "etc").mkdir()
    settings = {"exec.enabled": True, "exec.allow": "/bin/true", "files.allow": folder / "etc"}
    return Cluster(folder, settings=settings)


def parameters(**by_job):
    """`parameters(job="a b")` is `{"job.a", "job.b"}`."""
    return {f"{job}.{name}" for job, names in by_job.items() for name in names.split()}


def scenario(size, site=plain_site, **covers):
    """Declares `run(meter, size)`, its usual size, and by job the parameters that grow with it."""
    return lambda run: Scenario(run, size, parameters(**covers), site)


def names(size, form="k{}"):
    return [form.format(at) for at in range(size)]


class Meter(contextlib.ExitStack):
    """`meter(case, params)` measures the job that is the first word of `case`.

    The daemon and its lasting children, such as the probe, always count. With `children`, so do
    those that end with the job, which is repeated unless `once` is given. `until()` tells when the
    jobs that follow from it have ended.
    """

    def __init__(self, site):
        super().__init__()
        self.site = site
        self.cluster = getattr(site, "cluster", site)
        self.samples = {}
        self.published_file = self.cluster.nodes[0].data / "config/cluster.yaml"
        self.admin = self._log_in("admin")
        self._daemon = Path(f"/proc/{self.cluster.nodes[0].process.pid}")

    def __call__(self, case, params, children=False, once=False, until=lambda: True, **options):
        assert case not in self.samples, f"two cases are called {case}"
        job, runs = case.split()[0].rstrip(","), RUNS_WITH_CHILDREN if children and not once else 1
        before = self.seconds_at_rest(children)
        for _ in range(runs):
            result = self.run(job, params, **options)
        wait_for(f"the work after {case}", until, JOB_SECONDS)
        after = self.seconds_at_rest(children)
        seconds = sum(after[process] - before.get(process, 0) for process in after) / runs
        sizes = {name: len(json.dumps(value)) for name, value in params.items()}
        self.samples[case] = Sample(job, seconds, sizes)
        return result

    def run(self, job, params, by=None, ends="OK", **options):
        """Runs a job without measuring it, and waits until its revision is published."""
        options |= {"check": False, "timeout": JOB_SECONDS, "deadline_s": JOB_SECONDS}
        result = (by or self.admin).exec(job, params, **options)
        assert result.name == ends, f"{job}: {result!r:.500} {result.output!s:.500}"
        if result.revision:
            wait_for("the new file", lambda: self._published() >= result.revision, pause=0.02)
        return result

    def holder(self):
        """Makes the user `holder`, who has no rights, and returns their client."""
        self.cluster.user("holder", "exausers")
        return self._log_in("holder")

    def _log_in(self, user):
        """A token keeps the hashing of passwords out of the figures."""
        token = self.cluster.client.call("user_login", [user, PASSWORD])["token"]
        url, ca = self.cluster.nodes[0].url, self.cluster.ca_file
        client = self.enter_context(tiebeam.Client(url, ca=ca, token=token, timeout=JOB_SECONDS))
        client.exec("right_check", {"job": "config_get"})
        return client

    def _published(self):
        """The revision of `cluster.yaml`. The job `config_wait` would add to the figures."""
        with self.published_file.open() as file:
            return int(re.search(r"# revision: (\d+)", file.read(1000))[1])

    def seconds_at_rest(self, children=False):
        """Work after the answer, such as writing the history, belongs to the job."""
        wait_for("the daemon rests", self._rests, JOB_SECONDS, pause=0)
        ticks = sum(map(int, _status(self._daemon)[13:15])) if children else 0
        return self._seconds_by_process() | {"ended": ticks / os.sysconf("SC_CLK_TCK")}

    def _seconds_by_process(self):
        seconds = {self._daemon.name: _cpu_seconds(self._daemon.name)}
        for task in (self._daemon / "task").iterdir():
            with contextlib.suppress(OSError):
                for pid in (task / "children").read_text().split():
                    seconds[pid] = _cpu_seconds(pid)
        return seconds

    def _rests(self):
        before = _cpu_seconds(self._daemon.name)
        time.sleep(0.03)
        if _cpu_seconds(self._daemon.name) - before > 0.0005:
            return False
        # On a busy machine, a thread with work may not have had a core meanwhile.
        with contextlib.suppress(OSError):
            return all(_status(task)[0] != "R" for task in (self._daemon / "task").iterdir())
        return False


def _cpu_seconds(pid):
    clock = ctypes.c_int()
    if error := LIBC.clock_getcpuclockid(int(pid), ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value)


def _status(process):
    """The fields of `stat` after the program's name."""
    return (process / "stat").read_text().rpartition(")")[2].split()
