"""Fixtures for all system tests."""

import collections
import contextlib
import gc
import os
import subprocess
import sys
from pathlib import Path

import pytest

from lab.cluster import PATIENCE, Cluster, program
from lab.databases import Site
from lab.folders import clear
from lab.groups import file_of, group_of, share_of

# A backup's keys would otherwise fill 256 MiB four times. `e2e::offline` keeps the real cost.
CHEAP_BACKUPS = {"TIEBEAM_CHEAP_BACKUP_KEYS": "1"}

# These files start first, so that no worker ends long after the others. Databases and containers
# take turns with the other files, because they have the most data.
LONGEST_FILES = [
    "whole_site/test_site.py",
    "databases/test_backup_faults.py",
    "install/test_debian.py",
    "databases/test_superuser.py",
    "console/test_work.py",
    "files/test_faults.py",
    "forensics/test_tampering.py",
    "manual/test_demo.py",
    "firmware/test_restarts.py",
    "firmware/fleet/test_vcenter.py",
    "firmware/fleet/test_coming_back.py",
    "databases/test_recovery.py",
    "databases/test_clients.py",
    "firmware/fleet/test_members.py",
    "services/test_used_servers.py",
    "databases/test_failover.py",
    "databases/test_major_upgrade.py",
    "firmware/makers/test_tasks.py",
    "forensics/test_search.py",
    "databases/test_switchover.py",
    "databases/test_divergence.py",
    "databases/test_used_backups.py",
]


def pytest_addoption(parser):
    parser.addoption("--group", help="only the tests of this group of tests/run; needs -m ''")
    parser.addoption("--share", type=int, help="only the files of this share")
    parser.addoption("--count-groups", action="store_true", help="print each group's size")


def pytest_configure():
    os.environ.update(CHEAP_BACKUPS)
    # The variables for this would reach the tests' own Python programs too.
    if folder := os.environ.get("TIEBEAM_BYTECODE"):
        sys.pycache_prefix, sys.dont_write_bytecode = folder, False


def pytest_report_collectionfinish(config, items):
    def place(item):
        group = group_of(item)
        return f"{group} {share_of(item)}" if group == "long-system" else group

    counts = collections.Counter(map(place, items if config.option.count_groups else []))
    return sorted(f"group {name}: {count} tests" for name, count in counts.items() if name)


def pytest_collection_modifyitems(config, items):
    """Orders the files: the longest first, and then those of each folder evenly spread."""
    if config.option.group:
        items[:] = [item for item in items if group_of(item) == config.option.group]
    if config.option.share:
        items[:] = [item for item in items if share_of(item) == config.option.share]
    files = dict.fromkeys(map(file_of, items))
    others = [file for file in files if file not in LONGEST_FILES]
    rank = {file: at - len(LONGEST_FILES) for at, file in enumerate(LONGEST_FILES)}
    for file in others:
        siblings = [other for other in others if Path(other).parent == Path(file).parent]
        rank[file] = siblings.index(file) / len(siblings)
    items.sort(key=lambda item: rank[file_of(item)])


@pytest.fixture(scope="module", autouse=True)
def _record_cpu_time(request):
    """Counts the children that have ended, but no server that has detached itself."""
    before = sum(os.times()[:4])
    yield
    if report := request.config.option.xmlpath:
        with Path(report).with_suffix(".cpu").open("a") as log:
            log.write(f"{sum(os.times()[:4]) - before:.1f} {request.node.nodeid}\n")


@pytest.fixture(scope="module", autouse=True)
def _delete_data_of_passed_file(request, tmp_path_factory):
    folder = tmp_path_factory.getbasetemp()
    older = [entry.name for entry in folder.iterdir()]
    failures = request.session.testsfailed
    yield
    if request.session.testsfailed == failures:
        clear(folder, keep=older)


def _clusters(tmp_path_factory):
    with contextlib.ExitStack() as stack:

        def make(size=1, **options):
            return stack.enter_context(Cluster(tmp_path_factory.mktemp("c"), size, **options))

        yield make


@pytest.fixture
def make_cluster(tmp_path_factory):
    """`make_cluster(size, settings=…, environment=…)` starts a cluster for this test."""
    yield from _clusters(tmp_path_factory)


@pytest.fixture(scope="module")
def make_module_cluster(tmp_path_factory):
    """As `make_cluster`, for a cluster that the tests of one file share."""
    yield from _clusters(tmp_path_factory)


@pytest.fixture(scope="session")
def tiebeamd():
    """`tiebeamd("backup", …)` returns the `CompletedProcess`. `node` adds who a new node is."""

    def run(*arguments, node=None, environment=None, stdin="", check=True):
        argv = [program("tiebeamd"), *arguments]
        if node:
            argv += ["--data", node.data, "--listen", node.address]
            argv += ["--node-id", str(node.id), "--name", node.name]
        variables = {"PATH": os.environ["PATH"]} | CHEAP_BACKUPS | (environment or {})
        options = {"capture_output": True, "errors": "replace", "timeout": PATIENCE}
        ended = subprocess.run(argv, env=variables, input=stdin, **options)
        assert not check or ended.returncode == 0, ended.stderr
        return ended

    return run


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    """Shows the end of every log beside a failure."""
    report = yield
    if report.failed:
        for site in Site.live:
            report.sections += site.log_tails()
        for cluster in Cluster.live:
            report.sections += [(f"log of {node.name}", node.log_tail()) for node in cluster.nodes]
    return report


def pytest_collection_finish():
    """Walking the collected tests again and again took a tenth of the workers' CPU time."""
    gc.freeze()
    gc.set_threshold(20_000)
