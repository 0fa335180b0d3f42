"""The operator, who knows the manual's procedures and does what `problems` says."""

import contextlib
import re
import shutil
import subprocess
from pathlib import Path

import tiebeam

from lab.cluster import program
from whole_site.site import DEADLINE, eventually


def back_up(site, node, with_files):
    """operating.md, "Back up". Returns the file."""
    archive = site.cluster.folder / f"{site.unique('backup')}.tar"
    options = [
        "--passphrase-file",
        site.cluster.password_file,
        *["--files=false"] * (not with_files),
    ]
    _tiebeamd("backup", "--data", node.data, "--to", archive, *options)
    return archive


def restore(site, node, archive):
    """operating.md, "Restore"."""
    _empty(site, node)
    node.create("restore", "--from", archive, "--passphrase-file", site.cluster.password_file)
    _grow_from(site, node)


def recover(site, node):
    """troubleshooting.md, "The quorum is lost for good"."""
    _tiebeamd("recover", "--data", node.data, "--only-voter", "--cluster", "test")
    _grow_from(site, node)


def join(site, node):
    """operating.md, "Use the same machine again"."""
    _empty(site, node)
    role = "learner" if node is site.learner else "voter"
    token = site.cluster.output("node_token", role=role)["token"]
    node.create("join", "--master", site.cluster.master().address, "--token", "-", stdin=token)
    node.start()
    site.cluster.output("node_wait_ready", nids=[node.id])


def _grow_from(site, first):
    first.start()
    for node in site.nodes:
        if node is not first:
            join(site, node)
    eventually("three voters", lambda: len(site.cluster.voters()) == 3)


def _empty(site, node):
    """Files that the node has kept for the operator are saved first."""
    _rescue(site, node, node.data / "replaced-files")
    shutil.rmtree(node.data)


def _rescue(site, node, folder):
    if folder.exists():
        (node.folder / "rescued").mkdir(exist_ok=True)
        shutil.move(folder, node.folder / "rescued" / site.unique(folder.name))


def _tiebeamd(*arguments):
    argv = [program("tiebeamd"), *arguments]
    ended = subprocess.run(argv, capture_output=True, text=True, timeout=DEADLINE)
    assert ended.returncode == 0, ended.stderr


def _run(site, job, **params):
    result = site.cluster.result(site.cluster.start(job, params), 2 * DEADLINE)
    site.say(f"    operator: {job} {params}: {result.description}")
    return result


def _apply_template(site, _):
    result = _run(site, "template_apply", name="nginx")
    if "force" in result.description:
        _run(site, "template_apply", name="nginx", force=True)


def _resume_schedules(site, _):
    for schedule in site.read("schedule_list"):
        if schedule["paused"]:
            _run(site, "schedule_resume", name=schedule["name"])


def _release_feeds(site, _):
    for feed in site.read("feed_list"):
        _run(site, "feed_set", name=feed["name"])


def _release_database(site, _):
    result = _run(site, "db_failover", db_name=site.database.name)
    if "db_restore" in result.description:
        _run(site, "db_restore", db_name=site.database.name, time="latest", force=True)


def _back_up_database(site, _):
    _run(site, "db_backup_start", db_name=site.database.name, backup_volume_name="depot", level=0)


def _release_locks(site, _):
    """troubleshooting.md, "A job in doubt". A power cut has left nothing of the job running."""
    for lock in site.read("lock_list"):
        if lock["state"] == "in_doubt":
            # The node's own report may release the lock first.
            with contextlib.suppress(tiebeam.InvalidParameter):
                _run(site, "lock_release", job_id=lock["job"], reason="a power cut")


def _save_copies(site, problem):
    for node in site.nodes:
        folder = node.settings["files.folder"] / "set-aside"
        if str(folder) in problem:
            _rescue(site, node, folder)


def _delete_replaced_data(site, problem):
    for folder in map(Path, re.findall(r"/\S+/obsolete-[\w-]+", problem)):
        assert folder.is_relative_to(site.machines.disks), problem
        shutil.rmtree(folder, ignore_errors=True)


REMEDIES = {
    r"locks in doubt": _release_locks,
    r"template.*nginx": _apply_template,
    r"schedules that a restore has paused": _resume_schedules,
    r"has paused the feed": _release_feeds,
    r"database .*it is held": _release_database,
    r"the WAL archive (ended|has a gap)": _back_up_database,
    r"set-aside": _save_copies,
    r"replaced data is kept": _delete_replaced_data,
}


def tend(site, known):
    """Acts once on each problem that has a remedy. `known` collects the problems for the log."""
    for problem in site.problems():
        if problem not in known:
            known.add(problem)
            site.say(f"    problem: {problem}")
        for pattern, remedy in REMEDIES.items():
            if re.search(pattern, problem):
                remedy(site, problem)
