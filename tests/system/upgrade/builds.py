"""The daemon and both clients, of this checkout or of a release."""

import re
from pathlib import Path
from typing import NamedTuple

from lab.cluster import Cluster, program
from lab.folders import CHECKOUT
from lab.neighbour import printed_by
from lab.releases import daemon_of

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


def old_and_new(release, folder):
    """`release` is a variable such as TIEBEAM_OLDER. The Python client comes from git, at the
    commit from which the long tier builds that release."""
    older = daemon_of(release)
    runner = (CHECKOUT / "tests/runner/group").read_text()
    commit = re.search(rf"build_release {release} (\w+)", runner)[1]
    printed_by("git", "archive", "-o", folder / "python.tar", commit, PYTHON, cwd=CHECKOUT)
    printed_by("tar", "-xf", "python.tar", cwd=folder)
    return {
        "old": Build(older, older.with_name("tiebeam"), folder / PYTHON),
        "new": Build(program("tiebeamd"), program("tiebeam"), CHECKOUT / PYTHON),
    }
