"""Runs jobs in order, so that anybody can resume the run and no step runs twice.

Each step has a request id that follows from its place in the run. For an id that it knows, the
cluster returns the first job. So a resumed run is simply the same program, started again.

SIGTERM keeps its default action: SIGKILL follows in 10 seconds, which is too soon for an undo.
"""

import hashlib
import json
import re
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import tiebeam

T = TypeVar("T")

# The cluster forgets a request id after 24 hours.
AGE_MAX_S = 23 * 3600


def _sequence(job_id: str) -> int:
    return int(job_id.partition(".")[2])


class Run:
    """Reads the plug-in's call from standard input, and logs in with `app/NAME`."""

    def __init__(self) -> None:
        self._call = json.load(sys.stdin)
        self.params: dict[str, Any] = self._call["params"]
        config = self._call["config"] or {}
        if missing := {"urls", "ca", "token"} - config.keys():
            plugin = self._call["name"].partition("_")[0]
            sys.exit(f"set {', '.join(sorted(missing))} below app/{plugin}")
        ca = Path(tempfile.mkdtemp(), "ca.crt")
        ca.write_text(config["ca"])
        self.client = tiebeam.Client(config["urls"], ca=ca, token=config["token"].strip())
        self.name: str = self.params.get("resume", f"{self._call['job']}-{int(time.time())}")
        self._title = f"{self._call['name']}, run {self.name},"
        self._place: list[str] = []
        self._used: set[str] = set()
        self._has_begun = "resume" in self.params
        self._may_repeat = True
        self._last_step = ""
        if "resume" in self.params:
            if not re.fullmatch(r"\d+\.\d+-\d+", self.name):
                sys.exit("`resume` takes a run's name, which is the first line of its log")
            self._check_age()
            if next(self.client.job_history(text=self._title), None) is None:
                sys.exit(f"`resume`: the history has no step of the run {self.name}")
        print(f"run {self.name}")
        sys.excepthook = self._report

    def _report(self, kind: type[BaseException], error: BaseException, trace: Any) -> None:
        """The last line of the log becomes the job's error."""
        if not isinstance(error, tiebeam.TiebeamError):
            sys.__excepthook__(kind, error, trace)
        text = " ".join(str(error).split())
        remedy = f"to go on, give `resume: {self.name}`"
        if isinstance(error, tiebeam.Conflict):
            text = "a step of this run has had other parameters"
            remedy += " and the parameters of its first start"
        elif isinstance(error, tiebeam.RpcError) and self._last_step:
            text += f"; nothing is undone after the step {self._last_step!r}"
        if not self._has_begun:
            remedy = "no step has run, so start a new run"
        if isinstance(error, tiebeam.Indeterminate):
            remedy = "check that step's target, and start a new run for the rest"
        print(f"{kind.__name__}: {text}; {remedy}")

    def _check_age(self) -> None:
        if time.time() - int(self.name.partition("-")[2]) > AGE_MAX_S:
            sys.exit(f"the run {self.name} is older than 23 hours; start a new one")

    def step(self, name: str, job: str, /, **params: Any) -> Any:
        """Returns the job's output, or raises `tiebeam.JobFailed`. Write `with_` for `with`."""
        self._check_age()
        label = ", ".join([*self._place, name])
        if label in self._used:
            sys.exit(f"two steps are named {label!r}, and the second would never run")
        self._used.add(label)
        job_id = self.client.start(
            job,
            {key.removesuffix("_"): value for key, value in params.items()},
            request_id=hashlib.sha256(f"{self._title} {label}".encode()).hexdigest(),
            reason=f"{self._title} {label}, for {self._call['user']}",
        )
        self._has_begun, self._last_step = True, label
        is_old = _sequence(job_id) < _sequence(self._call["job"])
        had_ended = is_old and bool(self.client.info(job_id).get("outcome"))
        print(f"{label}: job {job_id}{', which ran earlier' if had_ended else ''}")
        self.client.wait(job_id)
        result = self.client.result(job_id)
        try:
            devices = (result.output or {}).values() if job == "device_run" else []
            if any(device.get("may_still_run") for device in devices):
                raise tiebeam.Indeterminate(result)
            return result.check().output
        except tiebeam.JobFailed as error:
            self._may_repeat &= had_ended and not isinstance(error, tiebeam.Indeterminate)
            raise

    def part(self, name: str, function: Callable[..., T], /, *arguments: Any) -> T:
        """Calls the function. If it has failed before this resume, calls it once more."""
        outer, may_repeat_outer = self._place, self._may_repeat
        attempt = 1
        try:
            while True:
                self._place, self._may_repeat = [*outer, name, f"attempt {attempt}"], True
                try:
                    return function(*arguments)
                except tiebeam.JobFailed as error:
                    is_new = _sequence(error.result.job_id) > _sequence(self._call["job"])
                    if is_new or not self._may_repeat:
                        print(f"{name} has failed")
                        raise
                attempt += 1
        finally:
            self._place = outer
            self._may_repeat &= may_repeat_outer
