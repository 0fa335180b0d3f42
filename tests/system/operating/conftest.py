"""Wrong clocks, and the daemon's commands that need no running node."""

import os
import subprocess
from pathlib import Path

import pytest

from lab.cluster import PATIENCE, lacking, program


@pytest.fixture(scope="session")
def days_ahead():
    """`days_ahead(30)` gives the variables that set a program's wall clock ahead."""
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    preload = {"LD_PRELOAD": str(library or lacking("faketime"))}
    return lambda days: preload | {"FAKETIME": f"+{days}d", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


@pytest.fixture(scope="session")
def tiebeamd():
    """`tiebeamd("backup", …)` returns the `CompletedProcess`. `node` adds who a new node is."""

    def run(*arguments, node=None, environment=None, stdin="", check=True):
        argv = [program("tiebeamd"), *arguments]
        if node:
            argv += ["--data", node.data, "--listen", node.address]
            argv += ["--node-id", str(node.id), "--name", node.name]
        variables = {"PATH": os.environ["PATH"]} | (environment or {})
        options = {"capture_output": True, "errors": "replace", "timeout": PATIENCE}
        ended = subprocess.run(argv, env=variables, input=stdin, **options)
        assert not check or ended.returncode == 0, ended.stderr
        return ended

    return run
