"""Rollouts over the machines of a real Slurm."""

import contextlib
import functools

import pytest

from lab.cluster import need
from lab.sshd import write_script

ROLLING = {"drain": True, "resume": True, "batch": 1, "stop_after_failures": 1}
# The reason with which Slurm sets a machine down after `SlurmdTimeout`.
SILENT = "Not responding"
LEAK = "leak, do not power on"


def roll(fleet, **more):
    return fleet.cluster.start("device_reboot", ROLLING | more, devices=fleet.devices)


def update(fleet):
    return fleet.begin(batch=1, stop_after_failures=1)


both_rollouts = pytest.mark.parametrize("rollout", [roll, update])


def lose_slurmd_at_boot(slurm, bmc):
    bmc.host.at_boot = [functools.partial(slurm.kill, bmc.name)]


@contextlib.contextmanager
def rewritten(shared, program, expression):
    """Passes a program's output through sed, to get the words of a later release of Slurm."""
    write_script(shared / program, f"{need(program)} \"$@\" | sed '{expression}'")
    try:
        yield
    finally:
        (shared / program).unlink()


def failures(result):
    """The reasons of a failed reboot or update, by machine."""
    assert result.name == "FAILED", result
    if "held" in result.output:
        return result.output["held"]
    return {name: row["error"] for name, row in result.output.items() if row["result"] == "failed"}
