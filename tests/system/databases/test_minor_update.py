"""A package replaces PostgreSQL's files while a database runs."""

import signal
import time

import pytest

from lab.cluster import wait_for
from lab.databases import NEWEST, Writers, conda_postgres, send
from lab.postgres_packages import (
    install_over,
    older_minor,
    private_postgres,
    replace_file,
    version_of,
)

TRIGGER = """
    create table audit (n bigint);
    create function note() returns trigger language plpgsql
        as 'begin insert into audit values (new.n); return new; end';
    create trigger note after insert on numbers for each row execute function note()"""


@pytest.fixture
def programs():
    with private_postgres() as directory:
        yield directory


@pytest.fixture
def older_postgres():
    with older_minor() as directory:
        yield directory


@pytest.fixture(scope="module")
def newer():
    with conda_postgres(NEWEST) as [directory]:
        yield directory


def create_on(make_site, programs, size):
    shop = make_site(size, prepare=lambda site, _: site.use_programs([programs])).create()
    shop.wait_complete()
    return shop


def of_instances(shop, field):
    return {instance[field] for instance in shop.info()["instances"]}


def copies(shop):
    return [shop.agent_log(node).count("Rebuild") for node in shop.site.nodes]


def test_a_replaced_program_is_a_problem_until_a_restart(programs, make_site):
    shop = create_on(make_site, programs, 2)
    assert of_instances(shop, "version") == {version_of(programs)}
    pids, copied = of_instances(shop, "pid"), copies(shop)
    replace_file(programs / "postgres")
    assert "db_restart" in shop.wait_for_problem("was replaced")
    wait_for("the cluster's problem", lambda: "was replaced" in shop.site.problems())
    assert of_instances(shop, "pid") == pids
    shop.exec("db_restart").check()
    shop.wait("no problem", lambda info: info["failover_ready"] and not info["problems"])
    assert not of_instances(shop, "pid") & pids
    assert copies(shop) == copied


@pytest.mark.long
def test_a_stalled_standby_is_restarted_before_it_is_copied(programs, make_site):
    shop = create_on(make_site, programs, 2)
    _, standby = shop.wait_complete()
    pid, copied = shop.postmaster(standby), copies(shop)
    library = programs.parent / "lib/libpqwalreceiver.so"
    library.chmod(0)
    send(shop.titled(standby, "walreceiver"), signal.SIGTERM)
    shop.wait("a restart", lambda _: shop.instance(standby)["pid"] not in (None, pid))
    library.chmod(0o644)
    shop.wait_complete()
    assert copies(shop) == copied


@pytest.mark.long
@pytest.mark.parametrize("crashes", [False, True], ids=["by the manual", "with a failover"])
def test_a_minor_update_loses_no_commit_and_copies_no_standby(
    older_postgres, newer, make_site, crashes
):
    old, new = version_of(older_postgres), version_of(newer)
    assert old != new
    shop = create_on(make_site, older_postgres, 3)
    shop.sql(TRIGGER)
    primary, copied = shop.primary(), copies(shop)
    with Writers(shop) as writers:
        began = time.monotonic()
        install_over(older_postgres, newer)
        shop.wait_for_problem("was replaced")
        assert of_instances(shop, "version") == {old}
        if crashes:
            send(shop.processes(primary), signal.SIGKILL)
            shop.primary(other_than=primary)
            shop.wait_complete()
        shop.exec("db_restart").check()
        shop.wait("no problem", lambda info: info["failover_ready"] and not info["problems"])
        pause = writers.longest_gap(began)
    assert not writers.lost()
    assert {n for (n,) in shop.sql("select n from audit")} == shop.numbers()
    assert of_instances(shop, "version") == {new}
    assert {shop.setting("server_version", node) for node in shop.site.nodes} == {new}
    assert copies(shop) == copied
    print(f"{old} to {new}: {len(writers.acknowledged)} commits, no writes for {pause:.1f} s")
