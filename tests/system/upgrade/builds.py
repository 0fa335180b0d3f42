"""The daemon and both clients, of this checkout or of the last release."""

import re
from pathlib import Path
from typing import NamedTuple

from lab.cluster import Cluster, program
from lab.folders import CHECKOUT
from lab.neighbour import printed_by

PYTHON = "client/python/src"


class Build(NamedTuple):
    tiebeamd: Path
    tiebeam: Path
    python_path: Path

    def cluster(self, folder, size, settings=None):
        cluster = Cluster(folder, size, settings)
        for node in cluster.nodes:
            node.program = self.tiebeamd
        return cluster


def old_and_new(older, folder):
    """Takes the Python client from git, at the commit from which the long tier builds `older`."""
    runner = (CHECKOUT / "tests/runner/group").read_text()
    commit = re.search(r"TIEBEAM_OLDER=\$target/(\w+)/", runner)[1]
    printed_by("git", "archive", "-o", folder / "python.tar", commit, PYTHON, cwd=CHECKOUT)
    printed_by("tar", "-xf", "python.tar", cwd=folder)
    return {
        "old": Build(older, older.with_name("tiebeam"), folder / PYTHON),
        "new": Build(program("tiebeamd"), program("tiebeam"), CHECKOUT / PYTHON),
    }
