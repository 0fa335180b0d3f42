"""`db_configure` and `db_restart`: parameters, limits, port and password."""

import time
from pathlib import Path

import psycopg
import pytest

from lab.cluster import PASSWORD, wait_for
from lab.databases import Writers


@pytest.fixture(scope="module")
def database(site):
    return site.create()


def pids(database):
    return {one["name"]: one["pid"] for one in database.info()["instances"]}


def settings(database, name):
    return {database.setting(name, node) for node in database.wait_complete()}


def unstartable():
    """A parameter that PostgreSQL accepts, and with which it cannot get its memory here."""
    if Path("/proc/sys/vm/nr_hugepages").read_text().strip() != "0":
        pytest.skip("this machine has huge pages")
    return "huge_pages=on"


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"params_add": "work_mem=8MB wrok_mem=1MB"}, 'parameter "wrok_mem"'),
        ({"params": "work_mem=lots"}, 'invalid value for parameter "work_mem"'),
        ({"params_add": "fsync=off"}, "`params_add`: fsync cannot be set"),
        ({"params_add": "max_connections=2"}, "must be less than max_connections"),
        ({"params_add": "min_wal_size=2MB"}, '"min_wal_size" must be at least twice'),
        ({"params_add": "shared_buffers=7TB"}, "of shared memory, and the node has"),
        ({"mem_size": "900 TiB"}, "`mem_size` is 900 TiB, and the node has"),
        ({"port": 9000}, "a new `port` needs shop to be stopped"),
        ({"password": ""}, "`password`: it is empty"),
        ({"password": "another", "params_add": "wrok_mem=1MB"}, 'parameter "wrok_mem"'),
    ],
)
def test_a_wrong_parameter_changes_nothing(database, change, words):
    before = database.cluster.output("cluster_info")["revision"]
    assert words in database.refusal("db_configure", **change)
    assert database.cluster.output("cluster_info")["revision"] == before
    database.sql("select 1")


def test_a_parameter_is_loaded_at_once_or_waits_for_a_restart(database):
    before = pids(database)
    result = database.exec("db_configure", params_add="work_mem=9MB -writeTouchInit=1").check()
    assert result.output == {"pending_restart": []} and "is ignored" in result.warnings[0]
    assert settings(database, "work_mem") == {"9MB"}
    result = database.exec("db_configure", params_delete="work_mem", mem_size="128 MiB").check()
    assert result.output == {"pending_restart": ["shared_buffers"]}
    assert settings(database, "work_mem") == {"4MB"} and pids(database) == before
    assert "a restart is pending for shared_buffers: run db_restart" in database.info()["problems"]
    database.exec("db_restart").check()
    assert settings(database, "shared_buffers") == {"32MB"}
    database.wait("no problem", lambda info: not info["problems"])
    assert not set(pids(database).values()) & set(before.values())


@pytest.mark.long
def test_max_connections_goes_up_and_down_under_writers(database):
    with Writers(database) as writers:
        for value in ("200", "50"):
            began = time.monotonic()
            change = {"params_add": f"max_connections={value}", "restart": True}
            assert database.exec("db_configure", **change).check().output == {"pending_restart": []}
            print(f"max_connections={value}: {writers.longest_gap(began):.2f} s without writes")
            assert settings(database, "max_connections") == {value}
    lost = writers.lost()
    print(f"{len(writers.acknowledged)} commits acknowledged, {len(lost)} lost")
    assert not lost


@pytest.mark.long
def test_a_rolling_restart_goes_on_under_a_new_master_and_repeats_no_step(site, database):
    def starts():
        return [database.agent_log(node).count("Start(") for node in site.nodes]

    before = starts()
    change = {"db_name": database.name, "params_add": "max_connections=120", "restart": True}
    job = site.cluster.start("db_configure", change)
    wait_for("the first restart", lambda: starts() != before, pause=0.02)
    site.cluster.master().restart()
    assert site.cluster.result(job).check().output == {"pending_restart": []}
    assert settings(database, "max_connections") == {"120"}
    assert starts() == [count + 1 for count in before]


@pytest.mark.long
@pytest.mark.parametrize("at_once", [True, False])
def test_a_value_that_prevents_a_start_stops_at_the_first_standby(database, at_once):
    before = pids(database)
    primary = database.primary()
    with database.connect() as session:
        result = database.exec("db_configure", params=unstartable(), restart=at_once)
        if not at_once:
            assert result.check().output["pending_restart"].count("huge_pages") == 1
            result = database.exec("db_restart")
        assert result.name == "FAILED" and "were taken back" in result.description
        assert "could not map anonymous shared memory" in result.description
        session.execute("select 1")
    assert settings(database, "huge_pages") == {"try"}
    database.wait("no problem", lambda info: not info["problems"])
    [restarted] = [name for name, pid in pids(database).items() if pid != before[name]]
    assert restarted != primary.name


@pytest.mark.long
def test_a_single_instance_restarts_in_place_and_comes_back_from_a_bad_value(site):
    database = site.create("single", redundancy=1, nodes=site.nodes[:1])
    database.exec("db_configure", params="max_connections=20", restart=True).check()
    result = database.exec("db_configure", params_add=unstartable(), restart=True)
    assert result.name == "FAILED" and "were taken back" in result.description
    assert database.setting("max_connections") == "20"
    assert database.info()["config"]["parameters"] == {"max_connections": "20"}
    assert "`strict` needs 2 active nodes" in database.refusal("db_configure", strict=True)


@pytest.mark.long
def test_with_redundancy_1_a_primary_that_does_not_start_fails_its_switchover_at_once(site):
    database = site.create("lagging", redundancy=1, nodes=site.nodes[:2])
    database.exec("db_configure", params=unstartable()).check()
    result = database.exec("db_switchover")
    assert result.name == "FAILED" and "does not start on n11" in result.description
    database.exec("db_configure", params_delete="huge_pages").check()
    assert database.primary() is site.nodes[1]


@pytest.mark.long
def test_the_password_survives_a_switchover_and_a_reset_and_the_port_changes(site):
    database = site.create("moved", nodes=site.nodes[:2])
    password = "it's a \\ canary"

    def tables(port):
        with psycopg.connect(database.uri, password=password, port=port, connect_timeout=30) as own:
            return own.execute("select tablename from pg_tables where tableowner = user").fetchall()

    changed = database.exec("db_configure", password=password).check()
    database.exec("db_switchover").check()
    assert tables(database.port) == [("numbers",)]
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(database.uri, password=PASSWORD, connect_timeout=30)
    assert "db_reset needs moved to be stopped" in database.refusal("db_reset")
    database.exec("db_stop").check()
    assert "is stopped: use db_start" in database.refusal("db_configure", password="other")
    assert "listens on the port 20003" in database.refusal("db_configure", port=20003)
    database.exec("db_configure", port=8600).check()
    database.exec("db_reset").check()
    database.exec("db_start").check()
    assert tables(8600) == []
    database.wait("a standby", lambda info: info["failover_ready"])
    wait_for("old data", lambda: database.info()["info"].count("is kept for 7 days") == 2)
    texts = [str(site.cluster.client.info(changed.job_id)), str(database.info())]
    files = [*site.cluster.folder.rglob("*"), *site.disks.glob("*/moved/*/log/*")]
    texts += [path.read_text(errors="replace") for path in files if path.is_file()]
    assert not [text for text in texts if "canary" in text]
