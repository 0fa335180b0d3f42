"""The manual's page "Move a database here", with real Patroni, 1 GB and writers."""

import json
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from lab import patroni
from lab.cluster import PASSWORD, program, wait_for
from lab.databases import Database, Writers, postgres_programs
from lab.folders import CHECKOUT
from lab.imports import READY
from lab.neighbour import printed_by
from lab.pages import shape
from lab.replication import AS_POSTGRES, PORT

ROWS = 530_000
# The deadline for anything that copies all data.
COPY_SECONDS = 600
SETTINGS = {"loop_wait": 2, "postgresql": {"parameters": {"max_wal_size": "256MB"}}}


class Page:
    """Runs the page's commands in their order, with this test's address and sizes."""

    def __init__(self, site, primary):
        text = (CHECKOUT / "daemon/docs/database-import.md").read_text()
        text = "".join(re.findall(r"```console\n(.*?)```", text, re.S))
        text = text.replace("old.example.com:5432", f"{primary.host}:{PORT}")
        text = text.replace("16 GiB", "256 MiB")
        text = text.replace("version: 15", f"version: {postgres_programs().parent.name}")
        self.steps = [step.partition("\n")[::2] for step in re.split(r"^\$ ", text, flags=re.M)[1:]]
        self.folder = site.cluster.folder
        self.environment = site.cluster.cli_environment() | {
            "PATH": f"{program('tiebeam').parent}:{os.environ['PATH']}",
            "PATRONICTL_CONFIG_FILE": str(primary.folder / "patroni.yml"),
        }
        (self.folder / "replicator-password").write_text(PASSWORD + "\n")

    def run(self, command):
        options = {"cwd": self.folder, "env": self.environment, "timeout": COPY_SECONDS}
        printed = printed_by("bash", "-c", f"{command} 2>&1", **options)
        print(f"$ {command}\n{printed}", end="")
        return printed

    def follow(self, step):
        """A warning's list differs from source to source, and only a terminal shows progress."""
        command, shown = step
        printed = shape(self.run(command))
        for line in set(shown.splitlines()) - {READY}:
            words = line.rpartition(": ")[0] if line.startswith("warning") else line.split(":")[0]
            assert shape(words) in printed


def run_slow(shop, job, **params):
    job_id = shop.cluster.start(job, params, db_name=shop.name)
    return shop.cluster.result(job_id, COPY_SECONDS).check().output


def wait_for_copies(shop):
    def all_stream():
        return None not in [one["lag_bytes"] for one in shop.info()["instances"]]

    wait_for("all instances stream", all_stream, COPY_SECONDS, pause=1)
    return shop.wait_complete()


def fill(old):
    primary, *_ = old.wait_complete()
    old.sql("create database shop")
    old.uri = old.uri.replace("/postgres?", "/shop?")
    old.sql("create table numbers (n bigint primary key)")
    old.sql("create table ballast (text text); alter table ballast alter text set storage plain")
    old.sql(
        f"insert into ballast select repeat(md5(n::text), 60) from generate_series(1, {ROWS}) n"
    )
    assert old.sql("select pg_database_size('shop')")[0][0] > 1 << 30
    return primary


def switch(page, step, shop, primary):
    """Shuts the source down when the job says so. Returns the time at which that began."""
    [state] = shop.site.disks.glob("*/pg/*/import/state.json")
    earlier = json.loads(state.read_text())["job"]
    with ThreadPoolExecutor() as pool:
        call = pool.submit(page.follow, step)
        job = wait_for("the job", lambda: {json.loads(state.read_text())["job"]} - {earlier}).pop()
        page.run(f"grep -m 1 '{READY}' <(exec tiebeam follow {job} 2>&1)")
        began = time.monotonic()
        stop = [postgres_programs() / "pg_ctl", "stop", "-m", "fast", "-D", "data"]
        printed_by(*stop, cwd=primary.folder, **AS_POSTGRES)
        print(f"the source's shutdown took {time.monotonic() - began:.1f} s")
        call.result()
    return began


def go_back(page, old, source, shop, commits):
    shop.exec("db_stop").check()
    page.run("patronictl resume --wait")
    primary, *_ = old.wait_complete()
    assert commits <= old.numbers()
    call = f"db_name: shop source: {source.host}:{PORT} credential: old"
    page.run(f"tiebeam db import {call} abort: true")
    slots = "select from pg_replication_slots where slot_name = 'tiebeam_import'"
    assert not any(old.sql(slots, node) for node in old.nodes)
    print(f"the way back: {primary.name} leads, with all {len(commits)} earlier commits")


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_the_page_moves_a_database_from_patroni_and_back(make_site, monkeypatch):
    site = make_site()
    site.add_directory_store()
    volume = {"type": "data", "disk": "disk1", "size": "2 GiB", "redundancy": 2}
    site.cluster.output("st_volume_create", volume, name="pg", nodes=[11, 12, 13])
    with patroni.installed() as programs:
        monkeypatch.setenv("PATH", f"{programs}:{os.environ['PATH']}")
        with patroni.open_patroni(SETTINGS) as old:
            primary = fill(old)
            page = Page(site, primary)
            create, *steps, finish = page.steps
            shop = Database(site, "shop", yaml.safe_load(page.run(create[0])))
            shop.uri = shop.uri.replace("@", f"@{primary.host}:{PORT},")
            with Writers(shop) as writers:
                for step in steps:
                    page.follow(step)
                began = switch(page, finish, shop, primary)
                print(f"time without writes: {writers.longest_gap(began):.1f} s")
                first, *_ = wait_for_copies(shop)
                site.kill_node(first)
                print(f"{first.name} died, and {shop.primary(other_than=first).name} took over")
                writers.wait_for_commit()
                site.start_nodes(first)
            wait_for_copies(shop)
            assert not writers.lost()
            print(f"{len(writers.acknowledged)} commits, 0 lost")
            backup = run_slow(shop, "db_backup_start", backup_volume_name="depot", level=0)["id"]
            earlier = {n for n, (_, end) in writers.times_by_number.items() if end < began}
            go_back(page, old, primary, shop, earlier)
    run_slow(shop, "db_restore", backup_id=backup)
    # A restore gives `admin` the password from `db_create`, also if that role was imported.
    shop.exec("db_configure", password=PASSWORD).check()
    wait_for_copies(shop)
    assert not writers.lost() and shop.sql("select count(*) from ballast") == [(ROWS,)]
    print(f"restored {backup}: 0 lost")
