"""`tiebeamd dev --database`, which must leave nothing running."""

import os
import pwd
import shutil
import subprocess

import pytest

from lab.cluster import PATIENCE, PORT, lacking, own_address, program
from lab.databases import postgres_programs, processes_in, shared_folder

PATIENT = "connect_timeout=30"


@pytest.fixture
def folder():
    with shared_folder() as folder:
        yield folder


def dev(folder, statement, executable=None, variables=None, **options):
    psql = f"{postgres_programs()}/psql -At \"$TIEBEAM_DATABASE&{PATIENT}\" -c '{statement}'"
    argv = [executable or program("tiebeamd"), "dev", "--database", "shop", "--nodes", "1"]
    argv += ["--data", folder / "dev", "--listen", f"{own_address()}:{PORT}", "--exec", psql]
    options |= {"env": {"PATH": "/usr/bin:/bin"} | (variables or {}), "cwd": "/"}
    ended = subprocess.run(argv, capture_output=True, text=True, timeout=PATIENCE, **options)
    assert not processes_in(folder)
    return ended


def test_as_root_the_database_is_there_again_at_the_next_start(folder):
    if os.geteuid():
        lacking("root")
    first = dev(folder, "create table kept as select 42")
    assert first.returncode == 0, first.stderr
    assert dev(folder, "select * from kept").stdout.endswith("\n42\n")
    [instance] = folder.glob("dev/disks/n11/DataVolume1/shop-*")
    assert instance.owner() == "postgres"


def test_as_another_user(folder):
    user = pwd.getpwnam("nobody") if os.geteuid() == 0 else pwd.getpwuid(os.geteuid())
    os.chown(folder, user.pw_uid, user.pw_gid)
    executable = shutil.copy(program("tiebeamd"), folder)
    login = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
    ended = dev(folder, "select current_user", executable, **({} if os.geteuid() else login))
    assert ended.stdout.endswith("\nadmin\n"), ended.stderr


def test_without_postgresql_nothing_starts(folder):
    ended = dev(folder, "select 1", variables={"TIEBEAMD_DATABASES_PROGRAMS": "/usr/share"})
    assert ended.returncode == 1 and not list(folder.glob("dev/n*"))
    assert "PostgreSQL 15 or newer is not installed; on Debian: apt install" in ended.stderr
