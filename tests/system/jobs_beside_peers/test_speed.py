"""A job beside those of Salt, Nomad and Temporal. It needs root, and downloads the peers.

A job runs /bin/true on every machine and is recorded on disk. Its time ends when the client has all
exit statuses. The systems run one after another, each in a network of its own that has no way out.
The servers' CPU time includes agents, workers and the programs that they start.

TIEBEAM_SYSTEMS picks the systems, such as `tiebeam,salt`.
"""

import contextlib
import multiprocessing
import os
import textwrap

import pytest

from jobs_beside_peers import with_nomad, with_salt, with_temporal, with_tiebeam
from jobs_beside_peers.machines import Machines, measure
from lab.cluster import PATIENCE
from lab.folders import CHECKOUT, disk_folder
from lab.neighbour import printed_by
from lab.network import private_network

pytestmark = [pytest.mark.bench, pytest.mark.timeout(1800)]
SYSTEMS = {
    "Tiebeam": with_tiebeam,
    "Salt": with_salt,
    "Nomad": with_nomad,
    "Temporal": with_temporal,
}


def figures_of(system, folder, size):
    folder.mkdir()
    with private_network(), contextlib.ExitStack() as stack:
        machines = Machines(stack, folder, size)
        try:
            connect = system.start(machines)
            # The peers' libraries change the logging and leave threads, so they get a process.
            with multiprocessing.get_context("fork").Pool(1) as pool:
                return pool.apply_async(measure, (connect, machines.pids)).get(2 * PATIENCE)
        except Exception as error:
            for log in folder.glob("*.log"):
                error.add_note(f"{log.name}:\n{log.read_text()[-2000:]}")
            raise


def print_table(size, columns):
    ours, *peers = columns.values()
    first, *others = columns
    title = f"on {size} machine{'s' * (size > 1)}"
    print(f"\n{title:32}{first:>9}" + "".join(f"{name:>10}{'ratio':>7}" for name in others))
    for row, figure in ours.items():
        cells = (f"{peer[row]:10.1f}{figure / peer[row]:7.3g}" for peer in peers)
        print(f"{row:32}{figure:9.1f}{''.join(cells)}")


def test_jobs_beside_salt_nomad_and_temporal():
    printed_by(CHECKOUT / "tests/prepare", "nomad", "salt", "temporal", timeout=900)
    picked = os.environ.get("TIEBEAM_SYSTEMS", ",".join(SYSTEMS)).lower().split(",")
    systems = {name: system for name, system in SYSTEMS.items() if name.lower() in picked}
    # Deleting one system's files would slow the disk for the next, so all stay until the end.
    with disk_folder() as folder:
        folder.chmod(0o755)
        for size in (1, 3):
            columns = {
                name: figures_of(system, folder / f"{name}{size}", size)
                for name, system in systems.items()
            }
            print_table(size, columns)
    print(
        f"\nA ratio is the first column's figure over the peer's. All share {os.cpu_count()} cores."
    )
    for name, system in systems.items():
        print(
            textwrap.fill(
                system.__doc__, 100, initial_indent=f"{name:10}", subsequent_indent=10 * " "
            )
        )
