"""A backup and a restore of 1 GB, beside pgBackRest by hand on the same data and disk.

    tests/system/run databases/test_backup_speed.py -m bench -n 0 -s

Both sides use zstd, bundles and one process for each core. A restore keeps the old data, and
ends when PostgreSQL takes writes. It stops at the backup's end, or replays the WAL of `CHANGE`.
"""

import os
import shutil
import statistics
import subprocess
import time

import pytest

from lab.cluster import lacking, wait_for
from lab.databases import postgres_programs

ROUNDS = 3
FILL = """create table filler as
    select n, md5(n::text) || repeat(md5((-n)::text), 14) as text
    from generate_series(1, 2000000) n"""
# About 500 MB of WAL.
CHANGE = "create table later as select * from filler limit 900000"


def as_postgres(*argv):
    options = {"user": "postgres", "group": "postgres", "cwd": "/", "capture_output": True}
    ended = subprocess.run(list(map(str, argv)), text=True, timeout=600, check=False, **options)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout.strip()


def seconds(action):
    began = time.monotonic()
    action()
    return time.monotonic() - began


class ByHand:
    """A plain PostgreSQL with pgBackRest's documented set-up."""

    def __init__(self, folder):
        self.folder = folder
        self.data = folder / "data"
        folder.mkdir()
        shutil.chown(folder, "postgres")
        (folder / "conf").write_text(
            f"[global]\nrepo1-path={folder}/repo\nrepo1-bundle=y\ncompress-type=zst\n"
            f"process-max={min(4, os.cpu_count())}\nstart-fast=y\nlog-level-file=off\n"
            f"lock-path={folder}/locks\nspool-path={folder}/spool\n"
            f"[hand]\npg1-path={self.data}\npg1-socket-path={folder}\n"
        )
        as_postgres(postgres_programs() / "initdb", "--data-checksums", self.data)
        with (self.data / "postgresql.conf").open("a") as config:
            config.write(f"listen_addresses=''\nunix_socket_directories='{folder}'\n")
        self.pg_ctl("start")
        self.sql(FILL)
        push = f"pgbackrest --config={folder}/conf --stanza=hand archive-push %p"
        self.sql("alter system set archive_mode = on")
        self.sql(f"alter system set archive_command = '{push}'")
        self.pgbackrest("stanza-create")
        self.pg_ctl("restart")

    def pg_ctl(self, verb):
        as_postgres(
            postgres_programs() / "pg_ctl", "-D", self.data, "-l", self.folder / "log", verb
        )

    def sql(self, statement):
        return as_postgres(postgres_programs() / "psql", "-h", self.folder, "-Atc", statement)

    def pgbackrest(self, *argv):
        as_postgres("pgbackrest", f"--config={self.folder}/conf", "--stanza=hand", *argv)

    def restore(self, replays):
        target = [] if replays else ["--type=immediate", "--target-action=promote"]
        self.pgbackrest("restore", *target)
        self.pg_ctl("start")
        # Sessions would take processor time from the replay.
        wait_for("the replay", lambda: not (self.data / "recovery.signal").exists(), pause=0.01)
        wait_for("writes", lambda: self.sql("select pg_is_in_recovery()") == "f", pause=0.01)

    def time_round(self, replays):
        backup = seconds(lambda: self.pgbackrest("backup", "--type=full"))
        if replays:
            self.sql(CHANGE)
        self.pg_ctl("stop")
        old = self.data.rename(self.folder / "old")
        restore = seconds(lambda: self.restore(replays))
        if replays:
            self.sql("drop table later")
        shutil.rmtree(old)
        return backup, restore


def time_round(shop, node, replays):
    if not shop.info()["config"].get("backups"):
        shop.pause_backups()
    # Each backup follows a restore, so it also begins a new archive.
    backup = seconds(shop.back_up)
    target = {"time": "latest"} if replays else {"backup_id": shop.backups()[-1]["id"]}
    if replays:
        shop.sql(CHANGE)
        shop.wait_until_archived(node)
    shop.exec("db_stop").check()
    restore = seconds(lambda: shop.exec("db_restore", **target).check())
    if replays:
        shop.sql("drop table later")
    for old in shop.folder(node).glob("obsolete-*"):
        shutil.rmtree(old)
    return backup, restore


@pytest.mark.bench
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("replays", [False, True], ids=["backup_id", "latest"])
def test_backup_and_restore_beside_pgbackrest_by_hand(make_site, replays):
    if os.geteuid():
        lacking("root, who may run PostgreSQL as its user")
    site = make_site(1)
    site.add_directory_store()
    shop = site.create(redundancy=1)
    shop.sql(FILL)
    hand = ByHand(site.disks / "hand")
    size = int(shop.sql("select pg_database_size('shop')")[0][0])
    rounds = [
        (*time_round(shop, site.nodes[0], replays), *hand.time_round(replays))
        for _ in range(ROUNDS)
    ]
    backup, restore, hand_backup, hand_restore = map(statistics.median, zip(*rounds, strict=True))
    assert shop.sql("select count(*) from filler") == [(2_000_000,)]
    assert hand.sql("select count(*) from filler") == "2000000"
    print(f"\n{size / 1e9:.2f} GB, medians of {ROUNDS} rounds")
    for name, own, other in [
        ("backup", backup, hand_backup),
        ("restore with WAL" if replays else "restore", restore, hand_restore),
    ]:
        print(f"{name}: {own:.2f} s, by hand {other:.2f} s, ratio {own / other:.2f}")
