"""A real Slurm for each test."""

import contextlib
import os

import pytest

from lab.slurm import open_slurm


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    """The daemon finds the current test's slurm.conf here, and looks here first for programs."""
    return tmp_path_factory.mktemp("shared")


@pytest.fixture(scope="module")
def site_options(shared):
    path = f"{shared}:{os.environ['PATH']}"
    return {"environment": {"SLURM_CONF": shared / "slurm.conf", "PATH": path}}


@pytest.fixture
def compute(fleet, shared, tmp_path_factory):
    """`compute(count)` returns a new Slurm and its machines. `{n}1` in settings is the first."""
    with contextlib.ExitStack() as stack:

        def make(count, settings="", **fields):
            device = {"scheduler": "slurm", "per_day": 8} | fields
            bmcs = fleet.machines(count, ["BIOS"], ssh=True, device=device)
            folder, names = tmp_path_factory.mktemp("slurm"), [bmc.name for bmc in bmcs]
            settings = settings.format(n=f"{fleet.model}-")
            slurm = stack.enter_context(open_slurm(folder, names, settings))
            (shared / "slurm.conf").symlink_to(folder / "slurm.conf")
            stack.callback((shared / "slurm.conf").unlink)
            # This replaces the last response of the previous Slurm, which jobs would share.
            fleet.client.exec("device_reboot", {"devices": names[0]}, dry_run=True)
            return slurm, *bmcs

        yield make
