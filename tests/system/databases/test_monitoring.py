"""A failover as the command line, the history, the metrics and a real HAProxy show it."""

import contextlib
import json
import re
import ssl
from pathlib import Path

import httpx
import psycopg
import pytest

from lab.cluster import PASSWORD, PATIENCE, need, own_address, wait_for
from lab.neighbour import serving

CHECKOUT = Path(__file__).parents[3]


@pytest.fixture(scope="module")
def database(site):
    site.create("orders", redundancy=1, nodes=site.nodes[2:])
    return site.create()


def metrics(cluster, node):
    """The node's metrics of the database `shop`, without their prefix."""
    tls = ssl.create_default_context(cafile=cluster.ca_file)
    with httpx.Client(verify=tls, auth=("admin", PASSWORD), trust_env=False) as http:
        text = http.get(f"{node.url}/metrics", timeout=PATIENCE).text
    found = re.findall(r'^tiebeam_database_(\w+)\{database="shop"\} (\d+)$', text, re.MULTILINE)
    return {name: int(value) for name, value in found}


def table(cluster):
    return [line.split("\t") for line in cluster.cli("databases").stdout.splitlines()]


@contextlib.contextmanager
def haproxy(database, folder):
    """Runs the manual's configuration with this cluster's addresses, and yields its own address."""
    page = (CHECKOUT / "daemon/docs/running-databases.md").read_text()
    text = re.search(r"```haproxy\n(.*?)```", page, re.DOTALL)[1]
    host = own_address()
    text = text.replace("bind :5432", f"bind {host}:5432")
    text = text.replace("/etc/haproxy/tiebeam-ca.crt", str(database.cluster.ca_file))
    for node in database.site.nodes:
        text = text.replace(f"10.10.10.{node.id}:8563", f"{node.host}:{database.port}")
    (folder / "haproxy.cfg").write_text(f"global\n    maxconn 100\n{text}")
    argv = [need("haproxy"), "-db", "-f", "haproxy.cfg"]
    with serving(argv, folder / "haproxy.log", (host, 5432)):
        yield host


def writes_on(database, host):
    """The address of the server on which a write through the proxy succeeds, if it does."""
    login = {"user": "admin", "password": PASSWORD, "channel_binding": "require"}
    with (
        contextlib.suppress(psycopg.Error),
        psycopg.connect(host=host, dbname=database.name, connect_timeout=5, **login) as session,
    ):
        session.execute("insert into numbers select coalesce(max(n), 0) + 1 from numbers")
        return str(session.execute("select inet_server_addr()").fetchone()[0])


def test_the_alert_rules_use_metrics_that_exist(site, database):
    site.add_directory_store()
    database.back_up()
    rules = (CHECKOUT / "etc/monitoring/alerts.yml").read_text()
    used = set(re.findall(r"tiebeam_database_(\w+)", rules))
    assert used and used <= set(metrics(site.cluster, site.cluster.master()))


def test_only_the_primary_answers_200(site, database):
    nodes = database.wait_complete()
    assert [node.status("/db/shop/primary") for node in nodes] == [200, 503, 503]
    assert nodes[0].status("/db/nothing/primary") == 503 and nodes[0].status("/db/shop") == 404


def test_haproxy_table_history_and_metrics_follow_a_failover(site, database, tmp_path):
    cluster = site.cluster
    old, *standbys = database.wait_complete()
    row = ["orders", "running", "n13", "0 of 0", "no", "-", "never", "-", "-"]
    assert table(cluster)[0] == row
    assert table(cluster)[1][:5] == ["shop", "running", old.name, "2 of 2", "ready"]
    before = metrics(cluster, old)
    assert before["up"] == before["primary"] == 1 and before["free_bytes"] > 0
    standby = metrics(cluster, standbys[0])
    assert (standby["up"], standby["primary"]) == (1, 0) and "lag_bytes" in standby
    with haproxy(database, tmp_path) as proxy:
        wait_for("a write", lambda: writes_on(database, proxy) == old.host)
        site.kill_node(old)
        address = wait_for("a write after the failover", lambda: writes_on(database, proxy))
    new = database.primary(other_than=old)
    print(f"HAProxy wrote to {old.name}, and after its death to {new.name}")
    assert address == new.host
    database.wait("the loss is known", lambda info: info["failover_ready"] and info["problems"])
    print(cluster.cli("databases", "-o", "table").stdout)
    first = table(cluster)[0]
    assert first[:5] == ["shop", "running", new.name, "1 of 2", "ready"]
    assert first[7] == f"{old.name} is offline: a standby is missing"
    [row] = json.loads(cluster.cli("--json", "databases", "shop").stdout)
    assert (row["standbys"], row["standbys_wanted"], row["primary"]) == (1, 2, new.name)
    wait_for(
        "a new timeline", lambda: metrics(cluster, new).get("timeline", 0) > before["timeline"]
    )
    wait_for("the metric", lambda: metrics(cluster, cluster.master())["writable"] == 1)
    wait_for("the event", lambda: f"{new.name} takes writes after" in str(database.events()))
    history = cluster.cli("what-happened", "shop").stdout
    print(history)
    assert f"{new.name} takes writes after" in history and "db_create" in history
    assert "orders" not in history and "db_set" not in history


def test_the_events_are_for_exadbadm_and_other_users_jobs_are_not(site, database):
    def seen_by(name, group):
        answer = site.cluster.user(name, group).exec("what_happened", {"about": "database:shop"})
        return str(answer.output)

    for_dba = seen_by("dba", "exadbadm")
    assert "database_primary" in for_dba and "db_create" not in for_dba
    assert "takes writes" not in seen_by("guest", "exausers")
